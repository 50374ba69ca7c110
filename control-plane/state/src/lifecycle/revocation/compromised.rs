//! Compromised keys: a tenant cannot certify, register or trust one again.

use revoq_credentials::x509::key_id;
use revoq_credentials::{Refusal, RevocationReason, Status, TenantName};
use revoq_rows::ReadError;

use crate::error::Error;
use crate::format::format_3;
use crate::revocation;
use crate::transaction::CommandTransaction;

/// Whether a status indicates a compromised private key.
pub(crate) fn is_compromised(status: Status, is_authority: bool) -> bool {
    match status.reason {
        Some(RevocationReason::KeyCompromise) => true,
        // For a device certificate, this reason is about its issuer's key.
        Some(RevocationReason::CaCompromise) => is_authority,
        _ => false,
    }
}

/// Records the key of a DER certificate as compromised.
pub(crate) fn record_key(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    der: &[u8],
) -> Result<(), ReadError> {
    if format_3::tracks_compromises(transaction)?
        && let Some(key) = key_id(der)
    {
        transaction.put_index_entry(revocation::keys::compromised_key(tenant, &key));
    }
    Ok(())
}

/// Refuses a DER certificate whose key is compromised.
pub(crate) fn check(
    transaction: &CommandTransaction<'_>,
    tenant: &TenantName,
    der: &[u8],
) -> Result<(), Error> {
    match key_id(der) {
        Some(key) if transaction.exists(&revocation::keys::compromised_key(tenant, &key))? => {
            let problem = format!("was revoked as compromised in tenant {tenant}");
            Err(Refusal::precondition("this key", problem, "generate a new key pair").into())
        }
        _ => Ok(()),
    }
}
