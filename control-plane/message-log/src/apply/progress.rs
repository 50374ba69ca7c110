//! The delivery progress and in-flight messages of persistent sessions.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use revoq_rows::ReadError;

use super::{copies, formats, handovers, offline_counts, queues};
use crate::command::{InFlightMessage, Session};
use crate::keys;
use crate::records::{ConsumerActivity, DeliveryProgressRow, QueueMembership, SessionTally};
use crate::transaction::LogEntryTransaction;
use crate::{Outcome, Position, SessionRef};

/// Whether the session is persistent and this claim is still current.
pub(super) fn is_current(
    transaction: &LogEntryTransaction<'_>,
    session: &Session<'_>,
) -> Result<bool, ReadError> {
    let key = keys::progress(session.tenant, session.number);
    Ok(transaction.read(&key, |bytes| DeliveryProgressRow::decode_claim(&key, bytes))? == Some(session.claim))
}

/// Returns the progress of a session, if this claim is current or its connection was just taken over.
pub(super) fn reported_by(
    transaction: &LogEntryTransaction<'_>,
    session: &Session<'_>,
) -> Result<Option<DeliveryProgressRow>, ReadError> {
    let row = transaction.row::<DeliveryProgressRow>(&keys::progress(session.tenant, session.number))?;
    Ok(row.filter(|row| row.claim == session.claim || row.previous_claim == Some(session.claim)))
}

/// Assigns a new or resumed session to a claim. Returns the session's shared subscriptions.
pub(super) fn claim(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    taken_over: Option<Position>,
) -> Result<Vec<(u64, Position)>, ReadError> {
    let key = keys::progress(session.tenant, session.number);
    let tally = (!formats::lacks_session_counts(transaction)?).then(SessionTally::default);
    let new = DeliveryProgressRow { floor: session.claim, tally, ..DeliveryProgressRow::default() };
    let mut row = if session.number == session.claim { new } else { transaction.row(&key)?.unwrap_or(new) };
    row.claim = session.claim;
    row.previous_claim = taken_over;
    row.activity = transaction.activity();
    offline_counts::set_offline(transaction, session.tenant, &mut row, false)?;
    transaction.put(key, &row);
    Ok(row.groups)
}

/// Deletes the progress of a session that has ended.
pub(super) fn delete(
    transaction: &mut LogEntryTransaction<'_>,
    session: SessionRef<'_>,
) -> Result<(), ReadError> {
    let key = keys::progress(session.tenant, session.number);
    if let Some(mut row) = transaction.row::<DeliveryProgressRow>(&key)? {
        offline_counts::set_offline(transaction, session.tenant, &mut row, false)?;
        row.exchanges.clear();
        transaction.step_rows += row.copies.as_ref().map_or(0, Vec::len);
        copies::release(transaction, session, &mut row)?;
    }
    transaction.delete(key);
    Ok(())
}

/// Records that a session's client has connected or gone offline. Returns the session's shared subscriptions.
pub(super) fn set_connected(
    transaction: &mut LogEntryTransaction<'_>,
    session: SessionRef<'_>,
    is_connected: bool,
) -> Result<Vec<(u64, Position)>, ReadError> {
    let key = keys::progress(session.tenant, session.number);
    let Some(mut row) = transaction.row::<DeliveryProgressRow>(&key)? else { return Ok(Vec::new()) };
    if let Some(now) = transaction.activity() {
        row.activity = Some(if is_connected { now } else { ConsumerActivity::Offline });
    }
    if transaction.has_quotas() || row.tally.is_some() {
        offline_counts::set_offline(transaction, session.tenant, &mut row, !is_connected)?;
        transaction.put(key, &row);
    }
    Ok(row.groups)
}

/// Updates the progress of a session. If `is_final_report` is set, a final report from the connection that
/// was just taken over is also accepted.
fn change(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    is_final_report: bool,
    change: impl FnOnce(&mut LogEntryTransaction<'_>, &mut DeliveryProgressRow) -> Result<(), ReadError>,
) -> Result<Outcome, ReadError> {
    let key = keys::progress(session.tenant, session.number);
    let Some(mut row) = transaction.row::<DeliveryProgressRow>(&key)? else { return Ok(Outcome::TakenOver) };
    if row.claim == session.claim {
        row.previous_claim = None;
    } else if !is_final_report || row.previous_claim != Some(session.claim) {
        return Ok(Outcome::TakenOver);
    }
    change(transaction, &mut row)?;
    copies::release(transaction, session.to_ref(), &mut row)?;
    transaction.put(key, &row);
    Ok(Outcome::Done)
}

pub(super) fn release_packet_id(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    packet_id: u16,
) -> Result<Outcome, ReadError> {
    if !is_current(transaction, session)? {
        return Ok(Outcome::TakenOver);
    }
    transaction.delete(keys::received(session.tenant, session.number, packet_id));
    Ok(Outcome::Done)
}

/// Records exchanges. A connection does not know the identifiers in a late final report, and may reuse them.
/// Forgetting the displaced exchange would delete its copy, and let later ones be resent ahead of its message,
/// so it stays without an identifier.
pub(super) fn sent(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    exchanges: &[InFlightMessage],
) -> Result<Outcome, ReadError> {
    // A connection that was taken over may not send any more QoS 2 messages.
    let is_final_report = exchanges.iter().all(|exchange| exchange.is_at_least_once);
    change(transaction, session, is_final_report, |transaction, row| {
        let resent = possibly_resent(transaction, session, row)?;
        let resent: BTreeSet<u16> = resent.iter().map(|known| known.packet_id).collect();
        let known: BTreeMap<_, _> = row.exchanges.iter().map(|known| (known.packet_id, *known)).collect();
        let mut added = exchanges.to_vec();
        let mut accepted = BTreeMap::new();
        for new in &mut added {
            if resent.contains(&new.packet_id) {
                new.packet_id = InFlightMessage::UNNUMBERED;
                continue;
            }
            accepted.insert(new.packet_id, *new);
            // Every connection reports the whole window again, which must not cost a read for each message.
            if let Some(message) = new.message
                && (known.get(&new.packet_id) != Some(&*new)
                    || formats::repeats_expiry_cancellation(transaction)?)
            {
                queues::cancel_expiry(transaction, session.tenant, message)?;
            }
        }
        displace(transaction, session, row, &accepted)?;
        row.exchanges.extend(added);
        if !row.exchanges.iter().all(InFlightMessage::is_numbered) {
            let is_kept = !formats::drops_displaced_exchanges(transaction)?;
            let numbered = row.exchanges.iter().filter(|exchange| exchange.is_numbered());
            let mut messages: BTreeSet<_> = numbered.map(|exchange| exchange.message).collect();
            row.exchanges
                .retain(|exchange| exchange.is_numbered() || (is_kept && messages.insert(exchange.message)));
        }
        Ok(())
    })
}

/// Takes the identifiers of the `accepted` exchanges from the known ones. An exchange without an identifier
/// remains only if it has QoS 1, and its message is unfinished and still stored.
fn displace(
    transaction: &LogEntryTransaction<'_>,
    session: &Session<'_>,
    row: &mut DeliveryProgressRow,
    accepted: &BTreeMap<u16, InFlightMessage>,
) -> Result<(), ReadError> {
    let copied: BTreeSet<Position> = row.copies.iter().flatten().map(|(position, _)| *position).collect();
    for known in std::mem::take(&mut row.exchanges) {
        let new = accepted.get(&known.packet_id);
        if new.is_none() && known.is_numbered() {
            row.exchanges.push(known);
        } else if let Some(position) = known.message.filter(|_| known.is_at_least_once && new != Some(&known))
            && (copied.contains(&position)
                || (position > row.floor && transaction.exists(&keys::message(session.tenant, position))?))
        {
            row.exchanges.push(InFlightMessage { packet_id: InFlightMessage::UNNUMBERED, ..known });
        }
    }
    Ok(())
}

/// Records that the client has received these messages. Only their packet identifiers remain.
pub(super) fn received(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    packet_ids: &[u16],
) -> Result<Outcome, ReadError> {
    change(transaction, session, false, |transaction, row| {
        let packet_ids = packet_ids.iter().collect::<BTreeSet<_>>();
        let mut messages = Vec::new();
        for exchange in row.exchanges.iter_mut().filter(|known| packet_ids.contains(&known.packet_id)) {
            messages.extend(exchange.message.take());
        }
        finish(transaction, session, row, row.floor, &messages)
    })
}

pub(super) fn advance(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    floor: Position,
    finished: &[Position],
    completed: &[u16],
) -> Result<Outcome, ReadError> {
    change(transaction, session, true, |transaction, row| {
        let resent = possibly_resent(transaction, session, row)?;
        let mut finished = Cow::from(finished);
        if !resent.is_empty() {
            let messages: BTreeSet<Position> = resent.iter().filter_map(|known| known.message).collect();
            finished.to_mut().retain(|position| !messages.contains(position));
        }
        let mut sorted = if row.exchanges.is_empty() { Vec::new() } else { finished.to_vec() };
        sorted.sort_unstable();
        // A late final report may have reused an identifier for which this connection resent PUBREL.
        let spares_qos_1 = !completed.is_empty() && !formats::drops_displaced_exchanges(transaction)?;
        let completed: BTreeSet<_> = completed.iter().collect();
        row.exchanges.retain(|exchange| {
            (!resent.is_empty() && is_open(exchange))
                || (!completed.contains(&exchange.packet_id) || (spares_qos_1 && exchange.is_at_least_once))
                    && exchange.message.is_none_or(|message| sorted.binary_search(&message).is_err())
        });
        finish(transaction, session, row, floor, &finished)
    })
}

/// During the previous node's final report, returns the QoS 2 messages that the current connection may have
/// resent under the same identifiers. The previous node does not know their current state.
/// Nothing has been resent while the handover is still waiting for that report.
fn possibly_resent(
    transaction: &LogEntryTransaction<'_>,
    session: &Session<'_>,
    row: &DeliveryProgressRow,
) -> Result<Vec<InFlightMessage>, ReadError> {
    if row.previous_claim.is_none() || handovers::is_in_progress(transaction, session.tenant, session.claim)?
    {
        return Ok(Vec::new());
    }
    Ok(row.exchanges.iter().copied().filter(is_open).collect())
}

/// Whether this is a QoS 2 exchange that awaits PUBREC.
fn is_open(exchange: &InFlightMessage) -> bool {
    !exchange.is_at_least_once && exchange.message.is_some()
}

/// Marks messages as finished for a session, and immediately deletes those that no other session needs.
fn finish(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    row: &mut DeliveryProgressRow,
    floor: Position,
    finished: &[Position],
) -> Result<(), ReadError> {
    if (floor > row.floor || !finished.is_empty()) && row.activity != Some(ConsumerActivity::Offline) {
        row.activity = transaction.activity();
    }
    let floor = row.floor.max(floor);
    for position in finished {
        let is_own = |queued: &QueueMembership| queued.only == Some(session.number);
        let is_gone = queues::release(transaction, session.tenant, *position, is_own)?;
        if !is_gone {
            row.finished.push(*position);
        }
    }
    row.floor = floor;
    row.finished.retain(|position| *position > floor);
    row.finished.sort_unstable();
    row.finished.dedup();
    Ok(())
}
