//! Keeps each tenant's counts of offline sessions and of their subscriptions.
//!
//! A session contributes once its progress row has a [`SessionTally`]. Under
//! [`UpgradeRule::IncrementalMaintenance`](crate::UpgradeRule::IncrementalMaintenance), a new session has one from
//! the start, and [`count_existing`] adds it to earlier sessions.

use revoq_rows::{ReadError, Reader as _, decode_row};

use crate::records::{DeliveryProgressRow, SessionRow, SessionTally};
use crate::transaction::{LogEntryTransaction, STEP_ROWS};
use crate::{Outcome, Session, keys};

/// Records whether a session is offline. The caller must store or delete `row`.
pub(super) fn set_offline(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    row: &mut DeliveryProgressRow,
    is_offline: bool,
) -> Result<(), ReadError> {
    let Some(tally) = row.tally.as_mut().filter(|tally| tally.is_offline != is_offline) else {
        return Ok(());
    };
    tally.is_offline = is_offline;
    let counts = transaction.usage(tenant)?.offline.get_or_insert_default();
    let change = if is_offline { u64::saturating_add } else { u64::saturating_sub };
    counts.sessions = change(counts.sessions, 1);
    counts.subscriptions = change(counts.subscriptions, tally.subscriptions);
    Ok(())
}

/// Changes the number of a session's subscriptions. The session is offline if its process counts as lost.
pub(super) fn add_subscriptions(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    added: i64,
) -> Result<(), ReadError> {
    let key = keys::progress(session.tenant, session.number);
    let Some(mut row) = transaction.row::<DeliveryProgressRow>(&key)? else { return Ok(()) };
    let Some(tally) = &mut row.tally else { return Ok(()) };
    tally.subscriptions = tally.subscriptions.saturating_add_signed(added);
    if tally.is_offline {
        let counts = transaction.usage(session.tenant)?.offline.get_or_insert_default();
        counts.subscriptions = counts.subscriptions.saturating_add_signed(added);
    }
    transaction.put(key, &row);
    Ok(())
}

/// Runs one step of [`crate::LogCommand::CountSessions`].
pub(super) fn count_existing(transaction: &mut LogEntryTransaction<'_>) -> Result<Outcome, ReadError> {
    // Start after the rows that belong to no tenant.
    let (mut from, mut rows) = (transaction.get(&keys::count_cursor())?.unwrap_or_else(|| vec![1]), 0);
    while rows < STEP_ROWS {
        let Some((key, bytes)) = transaction.scan(&from, keys::END, 1)?.pop() else {
            transaction.put_bytes(keys::count_cursor(), keys::END.to_vec());
            return Ok(Outcome::Done);
        };
        let tenant = keys::tenant(&key)?;
        let sessions = keys::sessions(tenant);
        rows += 1;
        from = if key.starts_with(&sessions) {
            rows += count(transaction, tenant, &decode_row(&key, &bytes)?)?;
            [&key[..], &[0]].concat()
        } else if key < sessions {
            sessions
        } else {
            [tenant.as_bytes(), &[1]].concat()
        };
    }
    transaction.put_bytes(keys::count_cursor(), from);
    Ok(Outcome::More)
}

/// Gives a session its tally, unless it has one. Returns the number of subscriptions that were read.
fn count(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    session: &SessionRow,
) -> Result<usize, ReadError> {
    let key = keys::progress(tenant, session.number);
    let row = transaction.row::<DeliveryProgressRow>(&key)?;
    let Some(mut row) = row.filter(|row| row.tally.is_none()) else { return Ok(0) };
    let subscriptions =
        transaction.scan_prefix(keys::subscriptions(tenant, session.number), usize::MAX)?.len();
    row.tally = Some(SessionTally { subscriptions: subscriptions as u64, is_offline: false });
    set_offline(transaction, tenant, &mut row, session.holder.is_none())?;
    transaction.put(key, &row);
    Ok(subscriptions)
}
