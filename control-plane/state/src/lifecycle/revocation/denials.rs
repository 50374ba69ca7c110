//! Derives the denied set from credential states, and prunes it.

use revoq_credentials::{Change, Denial, Feature, Fingerprint, Millis, State, Status};
use revoq_rows::{ReadError, Reader, decode_row};

use super::transitions;
use crate::certificates::query::{effective_state, renewals};
use crate::format::format_3;
use crate::formats::format_4::aliases;
use crate::keys::table;
use crate::limits::{DENIED_AFTER_EXPIRY_MS, REPAIR_MAX};
use crate::transaction::CommandTransaction;
use crate::{certificates, lifecycle, revocation, tenants};

/// The expiry time of a credential that never expires.
pub(crate) const NEVER_EXPIRES: Millis = Millis(u64::MAX);

/// The denial, if any, that follows from the statuses of a credential and its device.
pub(crate) fn denial(
    fingerprint: Fingerprint,
    own: Status,
    device: Status,
    not_after: Millis,
) -> Option<Denial> {
    let state = effective_state(own.state, device.state);
    let reason = own.reason.or(device.reason);
    state.is_denied().then_some(Denial { fingerprint, state, reason, not_after })
}

/// Adds a credential to the denied set or removes it, and returns whether the set changed. Broker nodes are
/// notified only of changes.
pub(crate) fn set(
    transaction: &mut CommandTransaction<'_>,
    fingerprint: Fingerprint,
    new: Option<Denial>,
) -> Result<bool, ReadError> {
    debug_assert!(
        new.is_none_or(|new| new.fingerprint == fingerprint),
        "rows and events name one credential"
    );
    let old = revocation::query::denied(transaction, &fingerprint)?;
    if old == new {
        return Ok(false);
    }
    record_registered_again(transaction, old, new)?;
    if let Some(old) = old {
        transaction.delete(revocation::keys::denied_expiry(old.not_after, &fingerprint));
        transaction.count(|counts| counts.denied -= 1)?;
    }
    match new {
        Some(denial) => {
            transaction.put(revocation::keys::denied(&fingerprint), &denial);
            transaction.put_index_entry(revocation::keys::denied_expiry(denial.not_after, &fingerprint));
            transaction.count(|counts| counts.denied += 1)?;
            transaction.changes.push(Change::Denied(denial));
        }
        None => {
            transaction.delete(revocation::keys::denied(&fingerprint));
            transaction.changes.push(Change::Allowed(fingerprint));
        }
    }
    Ok(true)
}

/// Maintains the rows of [`revocation::query::registered_again`].
fn record_registered_again(
    transaction: &mut CommandTransaction<'_>,
    old: Option<Denial>,
    new: Option<Denial>,
) -> Result<(), ReadError> {
    let is_deletion = |denial: &Denial| denial.state == State::Deleted;
    let Some(deletion) = new.filter(is_deletion).or(old.filter(is_deletion)) else { return Ok(()) };
    if !transaction.uses(Feature::Format7)? {
        return Ok(());
    }
    let key = revocation::keys::registered_again(&deletion.fingerprint);
    let is_pruned = deletion.not_after < transaction.time.minus(DENIED_AFTER_EXPIRY_MS);
    if new != Some(deletion) && !is_pruned {
        transaction.put(key, &(deletion.fingerprint, transaction.revision));
    } else if transaction.exists(&key)? {
        transaction.delete(key);
    }
    Ok(())
}

/// Removes the denials of at most `limit` credentials that expired long ago, and the rows of the deleted
/// certificates among them.
///
/// Pruning relies on the command's time, which may be wrong. The horizon therefore rejects pruned credentials
/// regardless of any clock, and the denials are archived so that [`unprune`] can undo the step.
pub(crate) fn prune(transaction: &mut CommandTransaction<'_>, limit: usize) -> Result<(), ReadError> {
    let from = revocation::keys::denied_until(Millis(0));
    let to = revocation::keys::denied_until(transaction.time.minus(DENIED_AFTER_EXPIRY_MS));
    let mut pruned = Vec::new();
    for (key, _) in transaction.scan(&from, &to, limit)? {
        let fingerprint = key
            .last_chunk()
            .map(|bytes| Fingerprint(*bytes))
            .ok_or_else(|| ReadError(format!("key {} has no fingerprint", key.escape_ascii())))?;
        pruned.extend(revocation::query::denied(transaction, &fingerprint)?);
    }
    if let Some(last) = pruned.last()
        && format_3::has_horizon(transaction)?
    {
        // The horizon comes first, because the event may reach a broker node in parts.
        let horizon = revocation::query::horizon(transaction)?.max(last.not_after.plus(1));
        set_horizon(transaction, horizon);
        for denial in &pruned {
            transaction.put(revocation::keys::pruned(denial.not_after, &denial.fingerprint), denial);
        }
    }
    for Denial { fingerprint, .. } in pruned {
        set(transaction, fingerprint, None)?;
        aliases::remove_unused(transaction, &fingerprint)?;
        let certificate = certificates::query::row_by_fingerprint(transaction, &fingerprint)?;
        if let Some(certificate) = certificate
            && !renewals::is_deniable(transaction, &certificate)?
        {
            lifecycle::certificates::remove_rows(transaction, &certificate)?;
        }
    }
    Ok(())
}

/// If the horizon is in the future, restores some of the denials that were pruned too early. After restoring
/// the last of these denials, moves the horizon back, so that valid credentials that expire before the old
/// horizon are accepted again.
pub(crate) fn unprune(transaction: &mut CommandTransaction<'_>) -> Result<(), ReadError> {
    if revocation::query::horizon(transaction)? <= transaction.time {
        return Ok(());
    }
    let horizon = transaction.time.minus(DENIED_AFTER_EXPIRY_MS);
    let (_, end) = revoq_rows::prefix(table(revocation::keys::PRUNED));
    let archived = transaction.scan(&revocation::keys::pruned_until(horizon), &end, REPAIR_MAX)?;
    let is_last = archived.len() < REPAIR_MAX;
    for (key, bytes) in archived {
        let denial: Denial = decode_row(&key, &bytes)?;
        transaction.delete(key);
        // The credential may have changed since it was pruned, so its row takes precedence.
        match revocation::query::credential_by_fingerprint(transaction, &denial.fingerprint)? {
            Some(credential) => {
                let device =
                    tenants::query::device_status(transaction, credential.tenant(), credential.device())?;
                transitions::deny(transaction, &credential, device)?
            }
            None if revocation::query::denied(transaction, &denial.fingerprint)?.is_some() => false,
            None => set(transaction, denial.fingerprint, Some(denial))?,
        };
    }
    if is_last {
        set_horizon(transaction, horizon);
    }
    Ok(())
}

fn set_horizon(transaction: &mut CommandTransaction<'_>, horizon: Millis) {
    transaction.put(revocation::keys::horizon(), &horizon);
    transaction.changes.push(Change::Horizon(horizon));
}
