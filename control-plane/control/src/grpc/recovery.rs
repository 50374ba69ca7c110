//! The `Recovery` service, which broker nodes call when they find a new epoch.

use revoq_operations::NodeOperations;
use revoq_proto::v1;
use revoq_proto::v1::recovery_server::Recovery;
use revoq_replica::peers::caller;
use tonic::{Request, Response, Status, async_trait};

pub(super) struct RecoveryService(pub(super) NodeOperations);

#[async_trait]
impl Recovery for RecoveryService {
    async fn report(
        &self,
        request: Request<v1::ReportDenialsRequest>,
    ) -> Result<Response<v1::ReportDenialsResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        Ok(Response::new(self.0.report_denials(&caller, request).await?))
    }
}
