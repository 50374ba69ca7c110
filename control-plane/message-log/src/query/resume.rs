//! Reads the state that a broker node needs to resume a persistent session.

use std::collections::BTreeSet;

use revoq_rows::{ReadError, Reader, decode_row, prefix};

use super::pages::{ROWS_PER_SCAN, queue};
use super::{SessionResumeState, Subscription, each_with_prefix, row};
use crate::records::{DeliveryProgressRow, SubscriptionRow};
use crate::{InFlightMessage, Position, QueueRef, SessionRef, keys};

/// Returns the whole state of a session.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn resume_state(
    reader: &dyn Reader,
    tenant: &str,
    session: Position,
) -> Result<SessionResumeState, ReadError> {
    let (subscriptions, _) = subscriptions(reader, SessionRef { tenant, number: session }, "", usize::MAX)?;
    Ok(SessionResumeState { subscriptions, ..in_flight(reader, tenant, session)? })
}

/// Returns the state of a session without its subscriptions. The range of packet identifiers bounds its size.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn in_flight(
    reader: &dyn Reader,
    tenant: &str,
    session: Position,
) -> Result<SessionResumeState, ReadError> {
    let mut resumed = SessionResumeState::default();
    each_with_prefix(reader, keys::all_received(tenant, session), |key, _| {
        resumed.received.extend(key.last_chunk().map(|bytes| u16::from_be_bytes(*bytes)));
        Ok(true)
    })?;
    if let Some(progress) = row::<DeliveryProgressRow>(reader, &keys::progress(tenant, session))? {
        resumed.exchanges = progress.exchanges;
        resumed.floor = progress.floor;
    }
    assign_identifiers(&mut resumed.exchanges);
    Ok(resumed)
}

/// Gives a free identifier to each exchange that has none. If all are in use, the rest stay stored for a later
/// connection.
fn assign_identifiers(exchanges: &mut Vec<InFlightMessage>) {
    if exchanges.iter().all(InFlightMessage::is_numbered) {
        return;
    }
    let used: BTreeSet<u16> = exchanges.iter().map(|exchange| exchange.packet_id).collect();
    let free = (1..=u16::MAX).filter(|packet_id| !used.contains(packet_id));
    for (exchange, packet_id) in exchanges.iter_mut().filter(|exchange| !exchange.is_numbered()).zip(free) {
        exchange.packet_id = packet_id;
    }
    exchanges.retain(InFlightMessage::is_numbered);
}

/// Returns the copy of an in-flight message, as a delivery in the `revoq-message` wire format. A message
/// without a copy is still queued, or was evicted.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn in_flight_copy(
    reader: &dyn Reader,
    session: SessionRef<'_>,
    message: Position,
) -> Result<Option<Vec<u8>>, ReadError> {
    reader.get(&keys::in_flight_copy(session.tenant, session.number, message))
}

/// Returns a session's subscriptions after the filter `after`, stopping once their total size reaches
/// `bytes_max`. Also returns whether that limit was reached.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn subscriptions(
    reader: &dyn Reader,
    session: SessionRef<'_>,
    after: &str,
    bytes_max: usize,
) -> Result<(Vec<Subscription>, bool), ReadError> {
    let (below, to) = prefix(keys::subscriptions(session.tenant, session.number));
    let mut found = Vec::<Subscription>::new();
    let mut bytes = 0;
    loop {
        let after = found.last().map_or(after, |last| last.filter.as_str());
        let from = [&below[..], after.as_bytes(), &[0]].concat();
        let rows = reader.scan(&from, &to, ROWS_PER_SCAN)?;
        let is_last = rows.len() < ROWS_PER_SCAN;
        for (key, row) in rows {
            let SubscriptionRow { terms, filter: number, reads_after, fetched, .. } = decode_row(&key, &row)?;
            let filter = String::from_utf8_lossy(&key[below.len()..]).into_owned();
            found.push(Subscription { filter, number, terms, reads_after, fetched });
            bytes += key.len() + row.len();
            if bytes >= bytes_max {
                return Ok((found, true));
            }
        }
        if is_last {
            return Ok((found, false));
        }
    }
}

/// Returns the numbers of the queues from which these subscriptions are served.
#[must_use]
pub fn queues_of(subscriptions: &[Subscription]) -> Vec<Position> {
    subscriptions
        .iter()
        .flat_map(|subscription| [subscription.number, subscription.fetched])
        .flatten()
        .collect()
}

/// Whether none of these queues has a message after `floor`.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn are_drained(
    reader: &dyn Reader,
    tenant: &str,
    queues: &[Position],
    floor: Position,
) -> Result<bool, ReadError> {
    queues.iter().try_fold(true, |so_far, &number| {
        Ok(so_far && queue(reader, QueueRef { tenant, number }, floor, 1)?.is_empty())
    })
}
