//! Copies of the in-flight messages that no queue of their session holds: retained messages, and the
//! messages of subscriptions that have ended.

use std::collections::BTreeSet;

use revoq_rows::ReadError;

use super::{progress, subscriptions};
use crate::quota::cost;
use crate::records::DeliveryProgressRow;
use crate::transaction::LogEntryTransaction;
use crate::{CopyInFlightCommand, InFlightCopy, Outcome, Position, SessionRef, keys};

/// Stores all copies and advances the cursors, or does neither if the copies exceed a quota.
pub(super) fn store(
    transaction: &mut LogEntryTransaction<'_>,
    CopyInFlightCommand { session, copies, cursors }: &CopyInFlightCommand<'_>,
) -> Result<Outcome, ReadError> {
    let Some(mut row) = progress::reported_by(transaction, session)? else { return Ok(Outcome::TakenOver) };
    let tenant = session.tenant;
    let mut uncopied = in_flight(&row);
    row.copies.iter().flatten().for_each(|(position, _)| _ = uncopied.remove(position));
    let copies: Vec<_> = copies.iter().filter(|copy| uncopied.remove(&copy.position)).collect();
    let total: u64 = copies.iter().map(|copy| cost(copy.delivery.len())).sum();
    let limit = transaction.quota(tenant)?.map_or(u64::MAX, |quota| quota.threshold());
    let fits =
        transaction.usage(tenant)?.queue_usage() + total <= limit && transaction.fits_on_disk(total, 0);
    if !fits && !copies.is_empty() {
        copies.iter().try_for_each(|_| transaction.count_rejected(tenant))?;
        return Ok(Outcome::Full);
    }
    transaction.charge_disk(total);
    for InFlightCopy { position, delivery } in copies {
        let usage = transaction.usage(tenant)?;
        let len = delivery.len() as u64;
        usage.queued += 1;
        usage.queued_bytes += len;
        transaction.put_bytes(keys::in_flight_copy(tenant, session.number, *position), delivery.to_vec());
        row.copies.get_or_insert_default().push((*position, len));
    }
    transaction.put(keys::progress(tenant, session.number), &row);
    cursors.iter().try_for_each(|cursor| subscriptions::advance_cursor(transaction, session, cursor))?;
    Ok(Outcome::Done)
}

/// Deletes the copies of the messages that are no longer in flight.
pub(super) fn release(
    transaction: &mut LogEntryTransaction<'_>,
    session: SessionRef<'_>,
    row: &mut DeliveryProgressRow,
) -> Result<(), ReadError> {
    let Some(copies) = row.copies.take() else { return Ok(()) };
    let in_flight = in_flight(row);
    for (position, len) in copies {
        if in_flight.contains(&position) {
            row.copies.get_or_insert_default().push((position, len));
            continue;
        }
        let usage = transaction.usage(session.tenant)?;
        usage.queued -= 1;
        usage.queued_bytes -= len;
        transaction.release_disk(cost(usize::try_from(len).unwrap_or(usize::MAX)));
        transaction.delete(keys::in_flight_copy(session.tenant, session.number, position));
    }
    Ok(())
}

fn in_flight(row: &DeliveryProgressRow) -> BTreeSet<Position> {
    row.exchanges.iter().filter_map(|exchange| exchange.message).collect()
}
