//! Counts the disk space of each tenant's sessions, and keeps a tenant within its share of the room that is left.
//!
//! Each session and subscription stores its charge, so a row from before the rule releases nothing.

use revoq_limits::Pool;
use revoq_rows::ReadError;

use super::formats;
use crate::command::ClaimCommand;
use crate::records::SessionRow;
use crate::transaction::LogEntryTransaction;

/// A tenant beyond its share can still store wills of this size, so that its clients can connect.
const SMALL_WILL_BYTES: usize = 1024;
/// The charge for a session's fixed fields and its index entries, besides the keys.
const SESSION_OVERHEAD: usize = 1024;
const SUBSCRIPTION_OVERHEAD: usize = 256;
/// How many bytes of room a charged byte counts as. Sessions cannot be evicted, so one tenant's must leave about half
/// of the room to messages and to other tenants.
const WEIGHT: u64 = 8;

/// The charge for a session, whose key is also in three indexes.
pub(super) fn of_session(key: &[u8], claim: &ClaimCommand<'_>) -> usize {
    SESSION_OVERHEAD + 4 * key.len() + will_bytes(claim)
}

/// The charge for a subscription, whose filter is also the key of its queue.
pub(super) fn of_subscription(filter: &str) -> usize {
    SUBSCRIPTION_OVERHEAD + 2 * filter.len()
}

/// Whether a claim has a large will, and the stored session is not already charged for one of that size.
pub(super) fn adds_large_will(key: &[u8], claim: &ClaimCommand<'_>, stored: Option<&SessionRow>) -> bool {
    let charged = stored.and_then(|stored| stored.charge).unwrap_or(0);
    will_bytes(claim) > SMALL_WILL_BYTES && of_session(key, claim) as u64 > charged
}

fn will_bytes(claim: &ClaimCommand<'_>) -> usize {
    claim.denied_will.or(claim.will).map_or(0, |will| will.message.len())
}

/// Whether a tenant has used its share, and may not add sessions, subscriptions or large wills.
pub(super) fn is_used_up(transaction: &mut LogEntryTransaction<'_>, tenant: &str) -> Result<bool, ReadError> {
    let Some(room) = transaction.shared_disk_room() else { return Ok(false) };
    let held = transaction.usage(tenant)?.session_bytes.unwrap_or(0).saturating_mul(WEIGHT);
    Ok(!Pool { capacity: held.saturating_add(room), used: held, is_shared: true }.admits(held, 1))
}

/// Returns the charge that the caller must store, and later [`release`].
pub(super) fn charge(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    bytes: usize,
) -> Result<Option<u64>, ReadError> {
    if formats::ignores_session_space(transaction)? {
        return Ok(None);
    }
    *transaction.usage(tenant)?.session_bytes.get_or_insert(0) += bytes as u64;
    Ok(Some(bytes as u64))
}

pub(super) fn release(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    charge: Option<u64>,
) -> Result<(), ReadError> {
    if let Some(charge) = charge
        && let Some(held) = &mut transaction.usage(tenant)?.session_bytes
    {
        *held = held.saturating_sub(charge);
    }
    Ok(())
}
