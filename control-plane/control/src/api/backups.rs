//! Backups.

use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_proto::v1::backups_server::Backups as Service;
use tonic::{Request, Response, Status};

use super::{GrpcApi, respond, unpack_request};
use crate::access::{AuthenticatedCaller, check_proof};
use crate::backup::BackupStream;
use crate::error::Error;
use crate::operations::{AuditReplayOptions, UnfinishedReplayEntry};

/// The maximum number of audit entries in one response.
const AUDIT_PAGE_SIZE: u32 = 1_000;

/// The `Backups` service. Without the replicas' secret, only `Replay` is available.
pub(crate) struct BackupService {
    api: GrpcApi,
    secret: Option<Secret>,
}

impl BackupService {
    pub(crate) fn new(api: GrpcApi, secret: Option<Secret>) -> BackupService {
        BackupService { api, secret }
    }

    fn check(&self, proof: &[u8]) -> Result<(), Status> {
        check_proof(self.secret.as_ref(), proof, "replicas")
    }
}

#[tonic::async_trait]
impl Service for BackupService {
    type TakeStream = BackupStream;
    type TakeBySecretStream = BackupStream;

    async fn take(&self, request: Request<v1::TakeBackupRequest>) -> Result<Response<BackupStream>, Status> {
        let (caller, v1::TakeBackupRequest { includes_messages, .. }) = unpack_request(request);
        respond(self.api.operations.take_backup(&caller, self.secret.as_ref(), includes_messages)).await
    }

    async fn take_by_secret(
        &self,
        request: Request<v1::TakeBackupRequest>,
    ) -> Result<Response<BackupStream>, Status> {
        let v1::TakeBackupRequest { proof, includes_messages } = request.into_inner();
        self.check(&proof)?;
        respond(self.api.operations.take_backup(
            &AuthenticatedCaller::Local,
            self.secret.as_ref(),
            includes_messages,
        ))
        .await
    }

    async fn audit_by_secret(
        &self,
        request: Request<v1::AuditBySecretRequest>,
    ) -> Result<Response<v1::ListAuditResponse>, Status> {
        let v1::AuditBySecretRequest { proof, after } = request.into_inner();
        self.check(&proof)?;
        let request = v1::ListAuditRequest { after, page_size: AUDIT_PAGE_SIZE, tenant: String::new() };
        respond(self.api.list_audit(&AuthenticatedCaller::Local, request)).await
    }

    async fn replay(
        &self,
        request: Request<v1::ReplayRequest>,
    ) -> Result<Response<v1::ReplayResponse>, Status> {
        let (caller, v1::ReplayRequest { entries, skips_missing, is_complete }) = unpack_request(request);
        respond(async {
            let entries = entries.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
            let options = AuditReplayOptions { skips_missing, is_complete };
            let replayed = self.api.operations.replay(&caller, entries, options).await?;
            let unfinished = replayed.unfinished.into_iter().map(|left| {
                let UnfinishedReplayEntry { number, action, subject, reason } = left;
                v1::replay_response::Unfinished { number, action, subject, reason }
            });
            Ok::<_, Error>(v1::ReplayResponse {
                until: replayed.until,
                unfinished: unfinished.collect(),
                unfinished_total: replayed.progress.unfinished,
                submitted: replayed.progress.submitted,
            })
        })
        .await
    }
}
