//! Tenants.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_credentials::{Operation, Revision, Tenant, TenantName, query};
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};

use super::{AdminOperations, RevisionedList};
use crate::access::AccessTarget;

impl AdminOperations {
    pub(crate) async fn create_tenant(
        &self,
        caller: &AuthenticatedCaller,
        name: TenantName,
    ) -> Result<Revision, Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::CreateTenant, AccessTarget::TenantItself(&name))?;
        Ok(self.change_idempotently(permit, Operation::CreateTenant { name }).await?.revision)
    }

    pub(crate) async fn list_tenants(
        &self,
        caller: &AuthenticatedCaller,
    ) -> Result<RevisionedList<Tenant>, Error> {
        let permit = self.access.permit(caller, AdminAction::ListTenants)?;
        let reader = self.read(permit).await?;
        let items = match permit.tenant() {
            Some(own) => query::tenant(&reader, own)?.into_iter().collect(),
            None => all(&reader)?,
        };
        Ok(RevisionedList { items, revision: Revision(reader.applied()) })
    }
}

/// Returns every tenant, sorted by name.
pub(super) fn all(reader: &dyn Reader) -> Result<Vec<Tenant>, ReadError> {
    let (mut tenants, mut token) = (Vec::new(), None);
    loop {
        let page = query::list_tenants(reader, PAGE_SIZE_MAX, token.as_ref())?;
        tenants.extend(page.items);
        token = page.next;
        if token.is_none() {
            return Ok(tenants);
        }
    }
}
