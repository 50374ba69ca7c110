//! Compromised keys: a tenant's certificates for one are revoked, and it cannot certify, register or trust it again.
//!
//! Anyone can certify another's public key, so a key is compromised only within one tenant. Other tenants refuse only the
//! certificates that were revoked for it.

use revoq_credentials::audit::CONTROL_PLANE_ACTOR;
use revoq_credentials::x509::{self, key_id};
use revoq_credentials::{
    Certificate, Feature, Fingerprint, Refusal, RevocationReason, Selector, State, Status, TenantName,
    Transition,
};
use revoq_rows::{ReadError, Reader as _, decode_row};

use super::transitions;
use crate::certificates::query::{SELECTOR_MATCH_MAX, certificate_der, rows_of_index, unindexed_by_key};
use crate::command::{Command, Operation};
use crate::error::Error;
use crate::format::format_3;
use crate::limits::REPAIR_MAX;
use crate::read::{KeyRange, successor};
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{certificates, revocation};

/// The audit log's comment on a revocation that follows from another.
const COMMENT: &str = "its key is compromised";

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
        let row = revocation::keys::compromised_key(tenant, &key);
        if transaction.uses(Feature::Format8)? && !transaction.exists(&row)? {
            transaction.compromised_keys.push((tenant.clone(), key));
        }
        transaction.put_index_entry(row);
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

/// Refuses to register a DER certificate that any tenant has revoked as compromised, and then deleted.
pub(crate) fn check_deleted(transaction: &CommandTransaction<'_>, der: &[u8]) -> Result<(), Error> {
    if !transaction.uses(Feature::Format8)? {
        return Ok(());
    }
    for spelling in [Some(der), x509::twin(der).as_deref()].into_iter().flatten() {
        if is_denied_as_compromised(transaction, &Fingerprint::of(spelling))? {
            let remedy = "generate a new key pair";
            return Err(
                Refusal::precondition("this certificate", "was revoked as compromised", remedy).into()
            );
        }
    }
    Ok(())
}

fn is_denied_as_compromised(
    transaction: &CommandTransaction<'_>,
    fingerprint: &Fingerprint,
) -> Result<bool, ReadError> {
    let denial = revocation::query::denied(transaction, fingerprint)?;
    Ok(denial.is_some_and(|denial| denial.reason == Some(RevocationReason::KeyCompromise)))
}

/// Adds a certificate to the index by key. A recovery or a migration may add one whose key is compromised.
pub(crate) fn index(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
    der: &[u8],
) -> Result<(), ReadError> {
    let Certificate { id, tenant, .. } = certificate;
    if transaction.uses(Feature::Format8)?
        && let Some(key) = key_id(der)
    {
        transaction
            .put_index_entry(certificates::keys::with_id(certificates::keys::of_key(tenant, &key), id));
        if transaction.exists(&revocation::keys::compromised_key(tenant, &key))? {
            transaction.compromised_keys.push((tenant.clone(), key));
        }
    }
    Ok(())
}

pub(crate) fn unindex(
    transaction: &mut CommandTransaction<'_>,
    certificate: &Certificate,
) -> Result<(), ReadError> {
    let Certificate { id, tenant, .. } = certificate;
    if transaction.uses(Feature::Format8)?
        && let Some(key) = key_id(&certificate_der(transaction, id)?)
    {
        transaction.delete(certificates::keys::with_id(certificates::keys::of_key(tenant, &key), id));
    }
    Ok(())
}

/// Indexes the next certificates of earlier releases.
pub(crate) fn build_index(transaction: &mut CommandTransaction<'_>) -> Result<OperationResult, Error> {
    let KeyRange { from, to } = unindexed_by_key(transaction)?;
    if from < to {
        let rows = transaction.scan(&from, &to, REPAIR_MAX)?;
        for (key, bytes) in &rows {
            let certificate: Certificate = decode_row(key, bytes)?;
            if certificate.status.state != State::Deleted {
                let der = certificate_der(transaction, &certificate.id)?;
                index(transaction, &certificate, &der)?;
            }
        }
        let next = rows.get(REPAIR_MAX - 1).map_or(to, |(last, _)| successor(last));
        transaction.put_bytes(certificates::keys::key_index_progress(), next);
    }
    Ok(OperationResult::default())
}

/// Revokes the other certificates for the keys that an operation has found compromised, each with an audit entry of its
/// own. Returns how many credentials that changes.
pub(crate) fn revoke_certificates(transaction: &mut CommandTransaction<'_>) -> Result<u64, Error> {
    let mut changed = 0;
    let mut visited = std::collections::BTreeSet::new();
    // Successors inherit the revocation, so their keys can join the list.
    while let Some((tenant, key)) = transaction.compromised_keys.pop() {
        let entries = KeyRange::prefix(certificates::keys::of_key(&tenant, &key));
        if !visited.insert((tenant, key)) {
            continue;
        }
        for certificate in rows_of_index(transaction, &entries, usize::MAX)? {
            // Any other reason has already revoked its successors.
            let is_final =
                certificate.status.reason.is_some_and(|reason| reason != RevocationReason::Superseded);
            if is_final || is_denied_as_compromised(transaction, &certificate.fingerprint)? {
                continue;
            }
            if changed >= SELECTOR_MATCH_MAX as u64 {
                let remedy = "too many certificates have this key; first revoke them for another reason, such as by \
                              --issued-before";
                return Err(Refusal::limit("certificates_per_key_max", changed, remedy).into());
            }
            changed += revoke(transaction, &certificate)?;
        }
    }
    Ok(changed)
}

fn revoke(transaction: &mut CommandTransaction<'_>, certificate: &Certificate) -> Result<u64, Error> {
    let selector = Selector::Id(certificate.id);
    let transition = Transition::Revoke(RevocationReason::KeyCompromise);
    let cause = std::mem::take(&mut transaction.entries);
    let done = transitions::change(transaction, &selector, transition, COMMENT)?;
    let entries = std::mem::replace(&mut transaction.entries, cause);
    let operation = Operation::Transition { selector, transition, comment: COMMENT.to_owned() };
    transaction.consequences.push((Command::new(CONTROL_PLANE_ACTOR, transaction.time, operation), entries));
    Ok(done.changed)
}
