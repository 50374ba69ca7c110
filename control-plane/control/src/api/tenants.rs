//! Tenants.

use revoq_proto::v1;
use revoq_proto::v1::tenants_server::Tenants;
use tonic::{Request, Response, Status, async_trait};

use super::{GrpcApi, changed, respond, unpack_request};

#[async_trait]
impl Tenants for GrpcApi {
    async fn create(
        &self,
        request: Request<v1::CreateTenantRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async { Ok(changed(self.operations.create_tenant(&caller, request.name.parse()?).await?)) })
            .await
    }

    async fn list(
        &self,
        request: Request<v1::ListTenantsRequest>,
    ) -> Result<Response<v1::ListTenantsResponse>, Status> {
        let (caller, _) = unpack_request(request);
        respond(async {
            let listed = self.operations.list_tenants(&caller).await?;
            let tenants = listed.items.iter().map(Into::into).collect();
            Ok(v1::ListTenantsResponse { tenants, revision: listed.revision.0 })
        })
        .await
    }
}
