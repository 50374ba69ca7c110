//! A tenant's choice to follow the CRL distribution points in its certificates.

use revoq_credentials::TenantName;

use crate::error::Error;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{read, revocation, tenants};

pub(crate) fn set(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    enabled: bool,
) -> Result<OperationResult, Error> {
    read::expect_found(tenants::query::tenant(transaction, tenant)?, "tenant", tenant.as_str())?;
    let key = revocation::keys::crl_discovery(tenant);
    let before = transaction.exists(&key)?;
    if enabled {
        transaction.put_index_entry(key);
    } else {
        transaction.delete(key);
    }
    let text = |enabled| if enabled { "on" } else { "off" }.to_owned();
    transaction.audit(format!("tenant {tenant}")).before(text(before)).after(text(enabled));
    Ok(OperationResult::one_if(before != enabled))
}
