//! Tenants.

use revoq_api::AuthenticatedCaller;
use revoq_proto::v1;
use revoq_replica::Error;

use super::{Handlers, changed};

impl Handlers {
    pub(super) async fn create_tenant(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::CreateTenantRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        Ok(changed(self.operations.create_tenant(caller, request.name.parse()?).await?))
    }

    pub(super) async fn list_tenants(
        &self,
        caller: &AuthenticatedCaller,
        _: v1::ListTenantsRequest,
    ) -> Result<v1::ListTenantsResponse, Error> {
        let listed = self.operations.list_tenants(caller).await?;
        let tenants = listed.items.iter().map(Into::into).collect();
        Ok(v1::ListTenantsResponse { tenants, revision: listed.revision.0 })
    }
}
