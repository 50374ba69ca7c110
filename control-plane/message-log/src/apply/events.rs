//! Publishes events.
//!
//! A client's presence events wait in a row until its [handover](super::handovers) has no step left, so they
//! follow the previous connection's messages and will. Each is then a step itself, so CONNACK follows them.
//! The row holds the end of one connection and the start of the next: a connection that ends while its own
//! start is still waiting was never served, and has no events.

use revoq_rows::ReadError;

use super::{formats, wills};
use crate::events::{
    AuditCursor, ConnectionOrigin, EVENTS_MAX, EventBatch, EventBody, Presence, TenantEvent,
};
use crate::records::SessionRow;
use crate::transaction::LogEntryTransaction;
use crate::{ClaimCommand, Client, ClientKey, Effect, Outcome, Position, keys};

/// Returns the origin to store with a session.
pub(super) fn origin(
    transaction: &mut LogEntryTransaction<'_>,
    claim: &ClaimCommand<'_>,
) -> Result<Option<ConnectionOrigin>, ReadError> {
    let is_needed = transaction.has_events(claim.client.tenant)? && !formats::omits_origins(transaction)?;
    Ok(claim.origin.as_ref().filter(|_| is_needed).cloned())
}

/// Records the start of a connection. `client` is its session key, as in the functions below.
pub(super) fn connected(
    transaction: &mut LogEntryTransaction<'_>,
    client: &[u8],
    session: &SessionRow,
    reason: &str,
) -> Result<(), ReadError> {
    record(transaction, client, session, reason, EventBody::Connected)
}

/// Records the end of a connection.
pub(super) fn disconnected(
    transaction: &mut LogEntryTransaction<'_>,
    client: &[u8],
    session: &SessionRow,
    reason: &str,
) -> Result<(), ReadError> {
    record(transaction, client, session, reason, EventBody::Disconnected)
}

fn record(
    transaction: &mut LogEntryTransaction<'_>,
    client: &[u8],
    session: &SessionRow,
    reason: &str,
    body: fn(Presence) -> EventBody,
) -> Result<(), ReadError> {
    if !transaction.has_events(keys::tenant(client)?)? {
        return Ok(());
    }
    let key = keys::presence(client)?;
    let Client { tenant, device, id } = keys::client(client)?;
    let mut waiting: Vec<TenantEvent> = transaction.row(&key)?.unwrap_or_default();
    let connection = session.claim.0;
    let origin = session.origin.clone();
    let is_own_start = |last: &mut TenantEvent| matches!(&last.body, EventBody::Connected(of) if of.connection == connection);
    if waiting.pop_if(is_own_start).is_none() {
        let device = (!device.is_empty()).then(|| device.to_owned());
        let body = body(Presence {
            device,
            client_id: id.to_owned(),
            connection,
            reason: reason.to_owned(),
            origin,
        });
        waiting.push(TenantEvent { tenant: tenant.to_owned(), time: transaction.time, body });
    }
    transaction.put(key, &waiting);
    transaction.presence_due.push(client.to_vec());
    Ok(())
}

/// Sets the reason that a node reports after a takeover. Its client may have disconnected just before.
pub(super) fn correct_reason(
    transaction: &mut LogEntryTransaction<'_>,
    client: &[u8],
    claim: Position,
    reason: &str,
) -> Result<(), ReadError> {
    let key = keys::presence(client)?;
    if let Some(mut waiting) = transaction.row::<Vec<TenantEvent>>(&key)?
        && let Some(TenantEvent { body: EventBody::Disconnected(ended), .. }) = waiting.first_mut()
        && ended.connection == claim.0
    {
        reason.clone_into(&mut ended.reason);
        transaction.put(key, &waiting);
    }
    Ok(())
}

/// Resumes the presence events for which an earlier entry had no positions left.
pub(super) fn handle_timer(transaction: &mut LogEntryTransaction<'_>, key: &[u8]) -> Result<(), ReadError> {
    transaction.presence_due.push(keys::session(&keys::client(key)?));
    Ok(())
}

/// Publishes the presence events that nothing precedes any longer. This runs after an entry's commands, so
/// that it takes none of their positions, and the leader already knows which node each client connects to.
pub(super) fn publish_presence(transaction: &mut LogEntryTransaction<'_>) -> Result<(), ReadError> {
    for client in std::mem::take(&mut transaction.presence_due) {
        let key = keys::presence(&client)?;
        let handover = keys::handover(&client)?;
        if transaction.exists(&handover)? {
            continue;
        }
        let Some(waiting) = transaction.row::<Vec<TenantEvent>>(&key)? else { continue };
        if transaction.positions_left() < waiting.len() as u64 {
            transaction.mark(keys::timer(transaction.time, &key));
            continue;
        }
        transaction.delete(key);
        waiting.iter().try_for_each(|event| publish(transaction, event, Some(&client)))?;
        if !transaction.exists(&handover)? {
            transaction.effects.push(Effect::HandoverEnded(ClientKey(client)));
        }
    }
    Ok(())
}

/// See [`LogCommand::PublishEvents`](crate::LogCommand::PublishEvents).
pub(super) fn publish_batch(
    transaction: &mut LogEntryTransaction<'_>,
    EventBatch { from, to, events }: &EventBatch,
) -> Result<Outcome, ReadError> {
    let (cursor, _): (AuditCursor, Position) = transaction.row(&keys::audit_cursor())?.unwrap_or_default();
    if cursor != *from
        || events.len() > EVENTS_MAX
        || !events.iter().all(|event| keys::is_tenant(&event.tenant))
    {
        return Ok(Outcome::Unknown);
    }
    events.iter().try_for_each(|event| publish(transaction, event, None))?;
    let last = transaction.last();
    transaction.put(keys::audit_cursor(), &(*to, last));
    Ok(Outcome::Done)
}

/// See [`LogCommand::PublishFindings`](crate::LogCommand::PublishFindings).
pub(super) fn publish_findings(
    transaction: &mut LogEntryTransaction<'_>,
    findings: &[TenantEvent],
) -> Result<Outcome, ReadError> {
    if findings.len() > EVENTS_MAX {
        return Ok(Outcome::Unknown);
    }
    for finding in findings {
        if keys::is_tenant(&finding.tenant) && transaction.has_events(&finding.tenant)? {
            publish(transaction, finding, None)?;
        }
    }
    Ok(Outcome::Done)
}

fn publish(
    transaction: &mut LogEntryTransaction<'_>,
    event: &TenantEvent,
    client: Option<&[u8]>,
) -> Result<(), ReadError> {
    let position = transaction.advance();
    let Some(message) = event.to_message(position) else { return Ok(()) };
    wills::publish_at(transaction, &event.tenant, client, position, &message)
}
