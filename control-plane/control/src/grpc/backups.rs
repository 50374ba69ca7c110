//! The `Backups` and `Segments` services, for administrators and for callers that know the replicas' secret.

use revoq_api::{Api, AuthenticatedCaller};
use revoq_operations::check_proof;
use revoq_pki::AcceptedSecrets;
use revoq_proto::v1;
use revoq_proto::v1::backups_server::Backups;
use revoq_proto::v1::segments_server::Segments;
use revoq_replica::peers::caller;
use tonic::{Request, Response, Status};

use super::admin::{GrpcStream, stream};

/// The maximum number of audit entries in one response.
const AUDIT_PAGE_SIZE: u32 = 1_000;

type BackupStream = GrpcStream<v1::BackupPart>;
type SegmentStream = GrpcStream<v1::SegmentPart>;

pub(super) struct BackupService {
    pub(super) api: Api,
    pub(super) secret: Option<AcceptedSecrets>,
}

#[tonic::async_trait]
impl Backups for BackupService {
    type TakeStream = BackupStream;
    type TakeBySecretStream = BackupStream;

    async fn take(&self, request: Request<v1::TakeBackupRequest>) -> Result<Response<BackupStream>, Status> {
        Ok(stream(self.api.take_backup(caller(&request), request.into_inner()).await?))
    }

    async fn take_by_secret(
        &self,
        request: Request<v1::TakeBackupRequest>,
    ) -> Result<Response<BackupStream>, Status> {
        check_proof(self.secret.as_ref(), &request.get_ref().proof, "replicas")?;
        Ok(stream(self.api.take_backup(AuthenticatedCaller::Local, request.into_inner()).await?))
    }

    async fn audit_by_secret(
        &self,
        request: Request<v1::AuditBySecretRequest>,
    ) -> Result<Response<v1::ListAuditResponse>, Status> {
        let v1::AuditBySecretRequest { proof, after } = request.into_inner();
        check_proof(self.secret.as_ref(), &proof, "replicas")?;
        let request = v1::ListAuditRequest { after, page_size: AUDIT_PAGE_SIZE, tenant: String::new() };
        Ok(Response::new(self.api.list_audit(AuthenticatedCaller::Local, request).await?))
    }

    async fn replay(
        &self,
        request: Request<v1::ReplayRequest>,
    ) -> Result<Response<v1::ReplayResponse>, Status> {
        Ok(Response::new(self.api.replay(caller(&request), request.into_inner()).await?))
    }
}

#[tonic::async_trait]
impl Segments for BackupService {
    type TakeStream = SegmentStream;
    type TakeBySecretStream = SegmentStream;

    async fn take(
        &self,
        request: Request<v1::TakeSegmentsRequest>,
    ) -> Result<Response<SegmentStream>, Status> {
        Ok(stream(self.api.take_segments(caller(&request), request.into_inner()).await?))
    }

    async fn take_by_secret(
        &self,
        request: Request<v1::TakeSegmentsRequest>,
    ) -> Result<Response<SegmentStream>, Status> {
        check_proof(self.secret.as_ref(), &request.get_ref().proof, "replicas")?;
        Ok(stream(self.api.take_segments(AuthenticatedCaller::Local, request.into_inner()).await?))
    }
}
