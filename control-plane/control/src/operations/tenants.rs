//! Tenants.

use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_credentials::{Operation, Revision, Tenant, TenantName, query};
use revoq_rows::{ReadError, Reader};

use super::{Listed, Operations};
use crate::access::{Action, Caller, Reach};
use crate::error::Error;

impl Operations {
    pub(crate) async fn create_tenant(&self, caller: &Caller, name: TenantName) -> Result<Revision, Error> {
        let permit = self.access.permit(caller, Action::CreateTenant, Reach::TenantItself(&name))?;
        Ok(self.fulfil(permit, Operation::CreateTenant { name }).await?.revision)
    }

    pub(crate) async fn list_tenants(&self, caller: &Caller) -> Result<Listed<Tenant>, Error> {
        let permit = self.access.permit(caller, Action::ListTenants, Reach::Visible)?;
        let reader = self.read(permit).await?;
        let items = match permit.tenant() {
            Some(own) => query::tenant(&reader, own)?.into_iter().collect(),
            None => all(&reader)?,
        };
        Ok(Listed { items, revision: Revision(reader.applied()) })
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
