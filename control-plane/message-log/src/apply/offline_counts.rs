//! Keeps each tenant's counts of offline sessions and of their subscriptions.
//!
//! A session contributes once its progress row has a [`SessionTally`](crate::records::SessionTally).

use revoq_rows::ReadError;

use crate::records::DeliveryProgressRow;
use crate::transaction::LogEntryTransaction;
use crate::{Session, keys};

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
