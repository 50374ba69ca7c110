//! Removes the subscriptions and packet identifiers of sessions that have ended.
//!
//! One entry can end a thousand sessions, each with thousands of rows. It removes only some of those rows, and a timer of the
//! tenant removes the rest in steps. Until then, a remaining subscription is like that of an offline session. Shared
//! subscriptions never remain, because they would take messages from other members.

use revoq_rows::{ReadError, Reader as _};

use super::{formats, groups, progress, subscriptions};
use crate::transaction::{LogEntryTransaction, REMOVED_ROWS_MAX};
use crate::{SessionRef, keys};

/// The rows that a session loses at once even if the entry has no room left. Most sessions have fewer.
const REMOVED_ROWS_MIN: usize = 16;
/// How the filters of shared subscriptions begin.
const SHARED_PREFIXES: [&str; 2] = ["$share/", "$queue/"];

/// Removes the rows that are keyed by the number of a session that ends, or schedules their removal.
pub(super) fn remove(
    transaction: &mut LogEntryTransaction<'_>,
    session: SessionRef<'_>,
) -> Result<(), ReadError> {
    if formats::has_unbounded_steps(transaction)? {
        remove_rows(transaction, session, usize::MAX)?;
        return progress::delete(transaction, session);
    }
    // Otherwise the session would read and rewrite its progress for each group that it leaves.
    groups::release_in_flight(transaction, session)?;
    progress::delete(transaction, session)?;
    let room = transaction.removal_room.max(REMOVED_ROWS_MIN);
    let removed = remove_rows(transaction, session, room)?;
    transaction.removal_room = transaction.removal_room.saturating_sub(removed);
    if removed < room {
        return Ok(());
    }
    for prefix in SHARED_PREFIXES {
        remove_subscriptions(transaction, session, prefix, usize::MAX)?;
    }
    if !have_rows(transaction, session.tenant)? {
        transaction.mark(keys::timer(transaction.time, &keys::ended_sessions(session.tenant)));
    }
    transaction.mark(keys::ended_session(session.tenant, session.number));
    Ok(())
}

/// Whether a tenant has ended sessions that may still have rows. If so, it also has a timer.
pub(super) fn have_rows(transaction: &LogEntryTransaction<'_>, tenant: &str) -> Result<bool, ReadError> {
    Ok(!transaction.scan_prefix(keys::ended_sessions(tenant), 1)?.is_empty())
}

/// Runs one step for a tenant. Its next step follows the timers that are due already, so tenants take turns.
pub(super) fn handle_timer(transaction: &mut LogEntryTransaction<'_>, key: &[u8]) -> Result<(), ReadError> {
    if step(transaction, keys::tenant(key)?)? {
        transaction.mark(keys::timer(transaction.time, key));
    }
    Ok(())
}

/// Removes some of the rows that a tenant's ended sessions have left. Returns whether more may remain.
pub(super) fn step(transaction: &mut LogEntryTransaction<'_>, tenant: &str) -> Result<bool, ReadError> {
    let mut room = REMOVED_ROWS_MAX;
    for (key, _) in transaction.scan_prefix(keys::ended_sessions(tenant), room + 1)? {
        let session = SessionRef { tenant, number: keys::last_number(&key)? };
        room -= remove_rows(transaction, session, room)?;
        if room == 0 {
            return Ok(true);
        }
        transaction.delete(key);
        transaction.step_rows += 1;
        room -= 1;
    }
    Ok(false)
}

/// Removes at most `room` rows, and returns their number.
fn remove_rows(
    transaction: &mut LogEntryTransaction<'_>,
    session: SessionRef<'_>,
    room: usize,
) -> Result<usize, ReadError> {
    let removed = remove_subscriptions(transaction, session, "", room)?;
    if removed == room {
        return Ok(room);
    }
    let received =
        transaction.scan_prefix(keys::all_received(session.tenant, session.number), room - removed)?;
    let count = received.len();
    transaction.step_rows += count;
    for (key, _) in received {
        transaction.delete(key);
    }
    Ok(removed + count)
}

/// Removes at most `room` subscriptions whose filters begin with `prefix`, and returns their number.
fn remove_subscriptions(
    transaction: &mut LogEntryTransaction<'_>,
    SessionRef { tenant, number }: SessionRef<'_>,
    prefix: &str,
    room: usize,
) -> Result<usize, ReadError> {
    let rows = transaction.scan_prefix(keys::subscription(tenant, number, prefix), room)?;
    let count = rows.len();
    transaction.step_rows += count;
    for (key, _) in rows {
        subscriptions::remove(transaction, tenant, number, key)?;
    }
    Ok(count)
}
