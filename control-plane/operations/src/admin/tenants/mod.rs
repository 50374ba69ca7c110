//! Tenants.

pub(super) mod conflicts;
mod devices;
mod usage;

use revoq_api::AdminAction;
use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_credentials::policy::built_in;
use revoq_credentials::{Feature, Tenant};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::{Operation, query};

use super::{AdminOperations, changed};
use crate::access::AccessTarget;

impl AdminOperations {
    pub(super) async fn create_tenant(
        &self,
        request: v1::CreateTenantRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let name = request.name.parse()?;
        let permit = self.permit_on(AdminAction::CreateTenant, AccessTarget::TenantItself(&name))?;
        let operation = match self.state.is_in_use(Feature::Format8) {
            true => Operation::CreateTenantWithPolicies { name, policies: built_in::initial() },
            false => Operation::CreateTenant { name },
        };
        self.change_idempotently(permit, operation).await.map(changed)
    }

    pub(super) async fn list_tenants(
        &self,
        _: v1::ListTenantsRequest,
    ) -> Result<v1::ListTenantsResponse, Error> {
        let permit = self.permit(AdminAction::ListTenants)?;
        let reader = self.read(permit).await?;
        let items = match permit.tenant() {
            Some(own) => query::tenant(&reader, own)?.into_iter().collect(),
            None => all(&reader)?,
        };
        Ok(v1::ListTenantsResponse {
            tenants: items.iter().map(Into::into).collect(),
            revision: reader.applied(),
        })
    }
}

/// Returns every tenant, sorted by name.
pub(super) fn all(reader: &dyn Reader) -> Result<Vec<Tenant>, ReadError> {
    let mut tenants = Vec::new();
    let mut token = None;
    loop {
        let page = query::list_tenants(reader, PAGE_SIZE_MAX, token.as_ref())?;
        tenants.extend(page.items);
        token = page.next;
        if token.is_none() {
            return Ok(tenants);
        }
    }
}
