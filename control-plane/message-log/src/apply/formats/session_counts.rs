//! Adds the sessions of earlier releases to the [offline counts](crate::apply::offline_counts).

use revoq_rows::{ReadError, Reader as _, decode_row};

use crate::apply::offline_counts::set_offline;
use crate::records::{DeliveryProgressRow, SessionRow, SessionTally};
use crate::transaction::{LogEntryTransaction, STEP_ROWS};
use crate::{Outcome, keys};

/// Runs one step of [`crate::LogCommand::CountSessions`].
pub(in crate::apply) fn count_existing(
    transaction: &mut LogEntryTransaction<'_>,
) -> Result<Outcome, ReadError> {
    // Start after the rows that belong to no tenant.
    let mut from = transaction.get(&keys::count_cursor())?.unwrap_or_else(|| vec![1]);
    let mut rows = 0;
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
