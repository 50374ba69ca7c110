//! Adds messages to the queues of matching filters, and stores retained messages.

use bytes::Bytes;
use revoq_message::{Age, Epoch, Message, Tick};
use revoq_mqtt::{QoS, Topic};
use revoq_rows::{ReadError, Reader as _, decode_row};

use super::{groups, progress, queues};
use crate::command::{GROUPS_MAX, Publish, Session};
use crate::keys;
use crate::records::{FilterRow, MessageRow, Queued, RetainedRow};
use crate::topics::Levels;
use crate::transaction::Transaction;
use crate::{Effect, Outcome, Position};

pub(super) fn publish(
    transaction: &mut Transaction<'_>,
    entry: &Bytes,
    position: Position,
    publish: &Publish<'_>,
) -> Result<Outcome, ReadError> {
    let Publish { tenant, session, packet_id, message, groups } = publish;
    if !keys::is_tenant(tenant) || session.is_some_and(|session| session.tenant != *tenant) {
        return Ok(Outcome::Unknown);
    }
    let message = entry.slice_ref(message);
    let Some(session) = session else {
        return store_and_share(transaction, tenant, (position, Position::START), &message, groups);
    };
    if progress::of(transaction, session)?.is_none() {
        return Ok(Outcome::TakenOver);
    }
    let received = (*packet_id > 0).then(|| keys::received(tenant, session.number, *packet_id));
    if let Some(received) = &received
        && transaction.exists(received)?
    {
        return Ok(Outcome::Published(true));
    }
    let outcome = store_and_share(transaction, tenant, (position, session.number), &message, groups)?;
    // Record the identifier in the same entry as the message, so that it is published once whatever crashes.
    // A rejected message ends its exchange.
    if let (Some(received), Outcome::Published(_)) = (received, outcome) {
        transaction.mark(received);
    }
    Ok(outcome)
}

fn store_and_share(
    transaction: &mut Transaction<'_>,
    tenant: &str,
    (position, publisher): (Position, Position),
    message: &Bytes,
    groups: &[u64],
) -> Result<Outcome, ReadError> {
    match store(transaction, tenant, position, publisher, message)? {
        Outcome::Published(is_wanted) if !groups.is_empty() => {
            let shared = share(transaction, tenant, publisher, message, groups)?;
            Ok(if is_wanted { Outcome::Published(true) } else { shared })
        }
        outcome => Ok(outcome),
    }
}

/// Stores a message once for each of these shared subscriptions, for one of its members.
pub(super) fn share(
    transaction: &mut Transaction<'_>,
    tenant: &str,
    publisher: Position,
    message: &Bytes,
    groups: &[u64],
) -> Result<Outcome, ReadError> {
    let parsed = Message::decode(&mut message.clone(), Epoch(0));
    let Some(parsed) = parsed.ok().filter(|parsed| parsed.qos() > QoS::AtMostOnce && keys::is_tenant(tenant))
    else {
        return Ok(Outcome::Unknown);
    };
    let (mut outcome, expires) = (Outcome::Published(false), expires(transaction, &parsed));
    for group in groups.iter().take(GROUPS_MAX) {
        let Some(member) = groups::choose(transaction, tenant, *group)? else { continue };
        let position = transaction.advance();
        outcome = wait(transaction, tenant, (position, publisher), vec![member], message, expires)?;
    }
    Ok(outcome)
}

/// Returns when a message expires.
fn expires(transaction: &Transaction<'_>, message: &Message) -> Option<u64> {
    let left_s = match message.age(Tick(transaction.time)) {
        Age::Fresh => message.properties().expiry_s?,
        Age::Waited { expiry_s } => expiry_s,
        Age::Expired => 0,
    };
    Some(transaction.time.saturating_add(u64::from(left_s) * 1000))
}

/// Queues a message for matching persistent sessions, and retains it if RETAIN is set.
pub(super) fn store(
    transaction: &mut Transaction<'_>,
    tenant: &str,
    position: Position,
    publisher: Position,
    message: &Bytes,
) -> Result<Outcome, ReadError> {
    let Ok(parsed) = Message::decode(&mut message.clone(), Epoch(0)) else { return Ok(Outcome::Unknown) };
    if parsed.retain() {
        retain(transaction, tenant, position, &parsed, message)?;
    }
    if parsed.qos() == QoS::AtMostOnce {
        return Ok(Outcome::Published(false));
    }
    let wanted = matching(transaction, tenant, parsed.topic())?;
    if wanted.is_empty() {
        return Ok(Outcome::Published(false));
    }
    let expires = expires(transaction, &parsed);
    wait(transaction, tenant, (position, publisher), wanted, message, expires)
}

/// Stores a message and adds it to `queues`.
pub(super) fn wait(
    transaction: &mut Transaction<'_>,
    tenant: &str,
    (position, publisher): (Position, Position),
    queues: Vec<(Vec<u8>, FilterRow)>,
    message: &Bytes,
    expires: Option<u64>,
) -> Result<Outcome, ReadError> {
    if !make_room(transaction, tenant, message.len())? {
        return Ok(Outcome::Full);
    }
    let filters = enqueue(transaction, tenant, position, queues)?;
    let numbers = filters.iter().map(|queued| queued.filter).collect();
    put(
        transaction,
        tenant,
        position,
        &MessageRow { publisher, filters, message, expires, retained_for: None },
    );
    let message = message.clone();
    transaction.effects.push(Effect::Stored { position, publisher, filters: numbers, message });
    Ok(Outcome::Published(true))
}

/// Charges a message to the tenant's queue quota. Returns `false` if it does not fit.
fn make_room(transaction: &mut Transaction<'_>, tenant: &str, len: usize) -> Result<bool, ReadError> {
    let (limits, bytes) = (transaction.limits, len as u64);
    let sums = transaction.sums(tenant)?;
    let has_room = sums.queued_bytes + bytes <= limits.queue_bytes;
    if has_room {
        (sums.queued, sums.queued_bytes) = (sums.queued + 1, sums.queued_bytes + bytes);
    } else {
        sums.dropped += 1;
    }
    Ok(has_room)
}

fn put(transaction: &mut Transaction<'_>, tenant: &str, position: Position, row: &MessageRow<'_>) {
    let key = keys::message(tenant, position);
    if let Some(expires) = row.expires {
        transaction.mark(keys::due(expires, &key));
    }
    transaction.put(key, row);
}

/// Queues a topic's retained message for one session, if it is still the message that was read. The session
/// subscribes to `filter`, and reads the message from `queue`.
pub(super) fn fetch(
    transaction: &mut Transaction<'_>,
    session: &Session<'_>,
    (queue, filter): (Position, Position),
    topic: &str,
    read: Position,
) -> Result<(), ReadError> {
    let key = keys::retained(session.tenant, topic.as_bytes());
    let Some(bytes) = transaction.get(&key)? else { return Ok(()) };
    let RetainedRow { position, message, expires } = decode_row(&key, &bytes)?;
    if position != read || !make_room(transaction, session.tenant, message.len())? {
        return Ok(());
    }
    let (position, publisher) = (transaction.advance(), Position::START);
    transaction.put(keys::queued(session.tenant, queue, position), &0_u64);
    let filters = vec![Queued { filter: queue, only: Some(session.number) }];
    let row = MessageRow { publisher, filters, message, expires, retained_for: Some(filter) };
    put(transaction, session.tenant, position, &row);
    Ok(())
}

/// Puts a message into the queues of filters.
fn enqueue(
    transaction: &mut Transaction<'_>,
    tenant: &str,
    position: Position,
    filters: Vec<(Vec<u8>, FilterRow)>,
) -> Result<Vec<Queued>, ReadError> {
    let mut queued = Vec::with_capacity(filters.len());
    for (key, mut row) in filters {
        transaction.put(keys::queued(tenant, row.number, position), &row.count);
        row.count += 1;
        queued.push(Queued { filter: row.number, only: row.only });
        if row.count - row.before > transaction.limits.queue_messages {
            queues::make_room(transaction, tenant, &mut row)?;
        }
        transaction.put(key, &row);
    }
    Ok(queued)
}

/// Returns the filters of persistent sessions that match a topic.
fn matching(
    transaction: &mut Transaction<'_>,
    tenant: &str,
    topic: &Topic,
) -> Result<Vec<(Vec<u8>, FilterRow)>, ReadError> {
    let levels = Levels::of(topic);
    let shapes = transaction.shapes(tenant)?.iter().filter(|(shape, _)| levels.fit(shape));
    let key = |(shape, _): &(String, u64)| {
        let mut key = keys::filters(tenant);
        key.reserve(topic.len() + shape.len());
        levels.put_filter(shape, &mut key);
        key
    };
    let keys: Vec<_> = shapes.map(key).collect();
    let mut matching = Vec::new();
    for key in keys {
        if let Some(row) = transaction.row::<FilterRow>(&key)? {
            matching.push((key, row));
        }
    }
    Ok(matching)
}

/// Replaces the retained message of a topic. An empty payload only deletes the previous message. So does a
/// message that exceeds the quota, so that an outdated message is never retained.
fn retain(
    transaction: &mut Transaction<'_>,
    tenant: &str,
    position: Position,
    parsed: &Message,
    message: &Bytes,
) -> Result<(), ReadError> {
    let key = keys::retained(tenant, parsed.topic().as_bytes());
    remove(transaction, tenant, &key)?;
    if parsed.payload().is_empty() {
        return Ok(());
    }
    let (limits, bytes) = (transaction.limits, message.len() as u64);
    let sums = transaction.sums(tenant)?;
    if sums.retained >= limits.retained_messages || sums.retained_bytes + bytes > limits.retained_bytes {
        sums.dropped += 1;
        return Ok(());
    }
    (sums.retained, sums.retained_bytes) = (sums.retained + 1, sums.retained_bytes + bytes);
    let expires = expires(transaction, parsed);
    if let Some(expires) = expires {
        transaction.mark(keys::due(expires, &key));
    }
    transaction.put(key, &RetainedRow { position, message, expires });
    Ok(())
}

/// Deletes a retained message, if there is one, along with its timer and its share of the counters.
fn remove(transaction: &mut Transaction<'_>, tenant: &str, key: &[u8]) -> Result<(), ReadError> {
    let Some(row) = transaction.get(key)? else { return Ok(()) };
    let RetainedRow { message, expires, .. } = decode_row(key, &row)?;
    let sums = transaction.sums(tenant)?;
    (sums.retained, sums.retained_bytes) = (sums.retained - 1, sums.retained_bytes - message.len() as u64);
    if let Some(expires) = expires {
        transaction.delete(keys::due(expires, key));
    }
    transaction.delete(key.to_vec());
    Ok(())
}

/// Deletes the retained message of a topic, unless it was published after `until`.
pub(super) fn discard(
    transaction: &mut Transaction<'_>,
    tenant: &str,
    topic: &str,
    until: Position,
) -> Result<(), ReadError> {
    discard_row(transaction, tenant, &keys::retained(tenant, topic.as_bytes()), until).map(drop)
}

/// Like [`discard`], but by key. Returns `false` if the message is not deleted.
pub(super) fn discard_row(
    transaction: &mut Transaction<'_>,
    tenant: &str,
    key: &[u8],
    until: Position,
) -> Result<bool, ReadError> {
    let Some(row) = transaction.get(key)? else { return Ok(true) };
    if decode_row::<RetainedRow<'_>>(key, &row)?.position > until {
        return Ok(false);
    }
    remove(transaction, tenant, key)?;
    Ok(true)
}

/// Deletes an expired retained message, unless it has been replaced.
pub(super) fn expire(transaction: &mut Transaction<'_>, key: &[u8], at: u64) -> Result<(), ReadError> {
    let Some(row) = transaction.get(key)? else { return Ok(()) };
    if decode_row::<RetainedRow<'_>>(key, &row)?.expires == Some(at) {
        remove(transaction, keys::tenant(key)?, key)?;
    }
    Ok(())
}

/// Returns the position of a message that was already published. If it is no longer retained, returns
/// [`Position::START`], which shows only that it was superseded.
pub(super) fn recall(
    transaction: &Transaction<'_>,
    entry: &Bytes,
    publish: &Publish<'_>,
) -> Result<Position, ReadError> {
    let parsed = Message::decode(&mut entry.slice_ref(publish.message), Epoch(0));
    let Ok(parsed) = parsed else { return Ok(Position::START) };
    let key = keys::retained(publish.tenant, parsed.topic().as_bytes());
    let Some(bytes) = transaction.get(&key)? else { return Ok(Position::START) };
    let row: RetainedRow<'_> = decode_row(&key, &bytes)?;
    Ok(if row.message == publish.message { row.position } else { Position::START })
}
