//! Backups.

use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_proto::v1::backups_server::Backups as Service;
use tonic::{Request, Response, Status};

use super::{Api, answer, call};
use crate::access::{Caller, check_proof};
use crate::backup::Parts;
use crate::error::Error;
use crate::operations::{Replay, Unfinished};

/// The maximum number of audit entries in one response.
const AUDIT_PAGE: u32 = 1_000;

/// The `Backups` service. Without the replicas' secret, only `Replay` is available.
pub(crate) struct Backups {
    api: Api,
    secret: Option<Secret>,
}

impl Backups {
    pub(crate) fn new(api: Api, secret: Option<Secret>) -> Backups {
        Backups { api, secret }
    }

    fn check(&self, proof: &[u8]) -> Result<(), Status> {
        check_proof(self.secret.as_ref(), proof, "replicas")
    }
}

#[tonic::async_trait]
impl Service for Backups {
    type TakeStream = Parts;
    type TakeBySecretStream = Parts;

    async fn take(&self, request: Request<v1::TakeBackupRequest>) -> Result<Response<Parts>, Status> {
        let (caller, v1::TakeBackupRequest { includes_messages, .. }) = call(request);
        answer(self.api.operations.take_backup(&caller, self.secret.as_ref(), includes_messages)).await
    }

    async fn take_by_secret(
        &self,
        request: Request<v1::TakeBackupRequest>,
    ) -> Result<Response<Parts>, Status> {
        let v1::TakeBackupRequest { proof, includes_messages } = request.into_inner();
        self.check(&proof)?;
        answer(self.api.operations.take_backup(&Caller::Local, self.secret.as_ref(), includes_messages)).await
    }

    async fn audit_by_secret(
        &self,
        request: Request<v1::AuditBySecretRequest>,
    ) -> Result<Response<v1::ListAuditResponse>, Status> {
        let v1::AuditBySecretRequest { proof, after } = request.into_inner();
        self.check(&proof)?;
        let request = v1::ListAuditRequest { after, page_size: AUDIT_PAGE, tenant: String::new() };
        answer(self.api.list_audit(&Caller::Local, request)).await
    }

    async fn replay(
        &self,
        request: Request<v1::ReplayRequest>,
    ) -> Result<Response<v1::ReplayResponse>, Status> {
        let (caller, v1::ReplayRequest { entries, skips_missing, is_complete }) = call(request);
        answer(async {
            let entries = entries.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
            let how = Replay { skips_missing, is_complete };
            let replayed = self.api.operations.replay(&caller, entries, how).await?;
            let unfinished = replayed.unfinished.into_iter().map(|left| {
                let Unfinished { number, action, subject, reason } = left;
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
