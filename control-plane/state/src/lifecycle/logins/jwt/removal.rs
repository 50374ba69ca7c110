//! Removes the JWT rows of a deleted tenant, in batches that the repair continues. The remaining rows are
//! unreachable meanwhile, because the tenant has no issuer and its name is never reused.

use revoq_credentials::{Feature, State, Tenant, TenantName};
use revoq_rows::{ReadError, Reader, decode_row};

use super::withdraw;
use crate::logins;
use crate::logins::query::jwt;
use crate::transaction::CommandTransaction;

const TABLES: [[u8; 2]; 7] = [
    logins::keys::JWT_ISSUERS,
    logins::keys::JWT_ISSUERS_CREATED,
    logins::keys::JWT_IDENTITIES,
    logins::keys::JWT_KEY_HISTORIES,
    logins::keys::REVOKED_JWTS,
    logins::keys::REVOKED_JWT_BYTES,
    logins::keys::REVOKED_JWT_FILTER,
];
/// The rows that one command removes from each table. The first batch includes all issuers.
const BATCH_ROWS: usize = 1_000;
/// The size of the only batch before format 4. The migration finds the remaining rows.
const FORMAT_3_ROWS: usize = 100_000;

/// Starts to remove the rows of a tenant that has no devices left.
pub(crate) fn remove_all_of_tenant(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
) -> Result<(), ReadError> {
    for issuer in jwt::issuers(transaction, tenant)? {
        withdraw(transaction, issuer.fingerprint(), State::Deleted, None)?;
    }
    remove_batch(transaction, tenant)
}

/// Removes the next batch, if there is one.
pub(crate) fn resume(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    let Some(tenant) = jwt::next_removal(transaction)? else { return Ok(()) };
    transaction.delete(logins::keys::jwt_rows(logins::keys::JWT_REMOVALS, &tenant));
    remove_batch(transaction, &tenant)
}

/// A pass of the migration to format 4.
pub(crate) fn migrate_tenant(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    bytes: &[u8],
) -> Result<(), ReadError> {
    let tenant: Tenant = decode_row(key, bytes)?;
    if tenant.status.state == State::Deleted { schedule_rest(transaction, &tenant.name) } else { Ok(()) }
}

fn remove_batch(transaction: &mut CommandTransaction<'_>, tenant: &TenantName) -> Result<(), ReadError> {
    let can_resume = transaction.uses(Feature::DerivedDenials)?;
    let limit = if can_resume { BATCH_ROWS } else { FORMAT_3_ROWS };
    for table in TABLES {
        for (key, _) in transaction.scan_prefix(logins::keys::jwt_rows(table, tenant), limit)? {
            transaction.delete(key);
        }
    }
    if can_resume { schedule_rest(transaction, tenant) } else { Ok(()) }
}

fn schedule_rest(transaction: &mut CommandTransaction<'_>, tenant: &TenantName) -> Result<(), ReadError> {
    for table in TABLES {
        if !transaction.scan_prefix(logins::keys::jwt_rows(table, tenant), 1)?.is_empty() {
            transaction.put(logins::keys::jwt_rows(logins::keys::JWT_REMOVALS, tenant), tenant);
        }
    }
    Ok(())
}
