//! A tenant's choice to follow the CRL distribution points in its certificates.

use crate::keys;
use crate::names::TenantName;
use crate::outcome::Error;
use crate::query;
use crate::transaction::CommandTransaction;

use super::OperationResult;

pub(super) fn set(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    enabled: bool,
) -> Result<OperationResult, Error> {
    query::expect_found(query::tenant(transaction, tenant)?, "tenant", tenant.as_str())?;
    let key = keys::crl_discovery(tenant);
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
