//! Passes of the migration to format 4. They recover from the audit log what earlier releases did not store:
//! the devices that were deleted while their tenant had no issuer, and the keys that issuers no longer have.

use revoq_credentials::login::jwt::{JwtIssuer, JwtKey};
use revoq_credentials::{AuditEntry, JwtIssuerName, Selector, TenantName};
use revoq_rows::{ReadError, decode_row};

use crate::command::Operation;
use crate::formats::keys;
use crate::lifecycle::logins::jwt::{identities, issuers};
use crate::logins::JwtStep;
use crate::logins::query::jwt;
use crate::recovery::replay;
use crate::transaction::CommandTransaction;
use crate::{read, tenants};

pub(super) fn audit_entry(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    bytes: &[u8],
) -> Result<(), ReadError> {
    let entry: AuditEntry = decode_row(key, bytes)?;
    if entry.action == "delete"
        && entry.outcome == "ok"
        && let Some(Selector::Device { tenant, name }) = replay::denial_from_text(&entry)
        && tenants::query::tenant(transaction, &tenant)?.is_some()
    {
        identities::record_past_deletion(transaction, &tenant, &name, replay::original_time(&entry))?;
    }
    if entry.subject.starts_with("jwt-issuer ")
        && let Some(record) = &entry.record
        && let Operation::Jwt { tenant, issuer, step } = decode_row(key, record)?
        && tenants::query::tenant(transaction, &tenant)?.is_some()
    {
        past_step(transaction, &tenant, &issuer, &step)?;
    }
    Ok(())
}

fn past_step(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    name: &JwtIssuerName,
    step: &JwtStep,
) -> Result<(), ReadError> {
    let key = keys::jwt_past_issuer(tenant, name.as_str());
    if let JwtStep::Create { config, .. } | JwtStep::Update { config, .. } = step {
        transaction.put(key.clone(), &config.issuer);
    }
    let (listed, removed): (&[JwtKey], _) = match step {
        JwtStep::Create { keys, .. }
        | JwtStep::Update { keys: Some(keys), .. }
        | JwtStep::Fetched { keys, .. } => (keys, None),
        JwtStep::RemoveKey { thumbprint } => (&[], Some(*thumbprint)),
        _ => return Ok(()),
    };
    // The entry that set `iss` may have been pruned.
    let current = jwt::issuer(transaction, tenant, name)?.map(|issuer| issuer.config.issuer);
    let Some(iss) = read::row::<String>(transaction, &key)?.or(current) else { return Ok(()) };
    issuers::extend_history(transaction, tenant, &iss, listed, removed.as_slice())
}

/// Deletes a row that only [`audit_entry`] needed.
pub(super) fn past_issuer(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    _: &[u8],
) -> Result<(), ReadError> {
    transaction.delete(key.to_vec());
    Ok(())
}

pub(super) fn issuer(
    transaction: &mut CommandTransaction<'_>,
    key: &[u8],
    bytes: &[u8],
) -> Result<(), ReadError> {
    let old: JwtIssuer = decode_row(key, bytes)?;
    let mut new = old.clone();
    issuers::inherit_removals(transaction, &mut new)?;
    if new == old {
        issuers::record_keys(transaction, &old)
    } else {
        issuers::replace(transaction, &old, new)
    }
}
