//! Adds messages to the queues of matching filters, and stores retained messages.

use std::borrow::Cow;

use bytes::Bytes;
use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message::{ClockEpoch, ExpiryState, Message, MonotonicMillis};
use revoq_mqtt::QoS;
use revoq_rows::{ReadError, Reader as _, decode_row};

use super::{QueueRejectionHandling, formats, groups, handovers, progress, quotas};
use crate::bridge::{self, LoopMark};
use crate::command::{GROUPS_MAX, PublishCommand, Session, SharedPublishCommand};
use crate::quota::cost;
use crate::records::{MessageRow, QueueMembership, QueueRow, RetainedRow, SessionRow, WillRow};
use crate::topics::TopicLevels;
use crate::transaction::{LogEntryTransaction, STEP_ROWS};
use crate::{Client, Effect, Outcome, Position};
use crate::{keys, webhook};

/// The maximum number of shared subscriptions for one message. Each gets a copy with its own position, and all
/// copies are written by one entry.
const GROUP_COPIES_MAX: usize = STEP_ROWS;
/// The maximum total size of the copies of one message for more than 16 shared subscriptions with persistent
/// members. Beyond it, or beyond 1,000 copies, the message is refused as for a quota.
const GROUP_COPY_BYTES_MAX: usize = 128 * 1024 * 1024; // limit: storage

/// An encoded message and its origin.
#[derive(Clone, Copy)]
pub(super) struct Publication<'a> {
    pub(super) tenant: &'a str,
    /// The persistent session that published it, or [`Position::START`].
    pub(super) publisher: Position,
    pub(super) message: &'a Bytes,
}

/// `verified` is a session whose claim is known to be current. A publish changes no claim, so consecutive
/// publishes of one session need only one check.
pub(super) fn publish<'b>(
    transaction: &mut LogEntryTransaction<'_>,
    entry: &Bytes,
    position: Position,
    publish: &PublishCommand<'b>,
    verified: &mut Option<Session<'b>>,
) -> Result<Outcome, ReadError> {
    let PublishCommand { tenant, session, packet_id, message, claimant, .. } = publish;
    if !keys::is_tenant(tenant) || session.is_some_and(|session| session.tenant != *tenant) {
        return Ok(Outcome::Unknown);
    }
    let message = entry.slice_ref(message);
    if let Some((client, claim)) = claimant
        && is_superseded(transaction, client, *claim)?
    {
        return Ok(Outcome::TakenOver);
    }
    let Some(session) = session else {
        return store_and_share(transaction, publish, position, Position::START, &message);
    };
    if *verified == Some(*session) || progress::is_current(transaction, session)? {
        *verified = Some(*session);
    } else {
        if !handovers::is_in_progress(transaction, tenant, session.claim)? {
            return Ok(Outcome::TakenOver);
        }
        if !transaction.exists(&keys::progress(tenant, session.number))? {
            // A later connection has ended the session, so a QoS 2 message must be known to be new.
            let received = transaction
                .row::<WillRow>(&keys::takeover_will(tenant, session.claim))?
                .and_then(|takeover| takeover.received);
            if *packet_id > 0 && received.is_none_or(|received| received.contains(packet_id)) {
                return Ok(Outcome::TakenOver);
            }
            return store_and_share(transaction, publish, position, session.number, &message);
        }
    }
    let received = (*packet_id > 0).then(|| keys::received(tenant, session.number, *packet_id));
    if let Some(received) = &received
        && transaction.exists(received)?
    {
        return Ok(Outcome::Published(true));
    }
    let outcome = store_and_share(transaction, publish, position, session.number, &message)?;
    // Record the identifier in the same entry as the message, so that it is published only once, even after a
    // crash. A rejected message ends its exchange.
    if let (Some(received), Outcome::Published(_)) = (received, outcome) {
        transaction.mark(received);
    }
    Ok(outcome)
}

/// Whether the will of the connection with this claim, or a later connection of its client, may already have
/// published.
fn is_superseded(
    transaction: &LogEntryTransaction<'_>,
    client: &Client<'_>,
    claim: Position,
) -> Result<bool, ReadError> {
    Ok(transaction.row::<SessionRow>(&keys::session(client))?.is_none_or(|session| session.claim > claim)
        && !formats::lacks_handovers(transaction)?
        && !handovers::is_in_progress(transaction, client.tenant, claim)?)
}

/// Returns the shared subscriptions that get a copy of a message. If the copies would exceed a limit, counts
/// the rejection and returns `None`.
fn select_groups<'a>(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    message: &Bytes,
    listed: &'a [u64],
    routed: Option<&[u64]>,
) -> Result<Option<Cow<'a, [u64]>>, ReadError> {
    if (listed.len() <= GROUPS_MAX && routed.is_none()) || formats::truncates_groups(transaction)? {
        return Ok(Some(Cow::Borrowed(&listed[..listed.len().min(GROUPS_MAX)])));
    }
    let selected: Cow<'a, [u64]> = match routed.zip(parse(message)) {
        Some((routed, parsed)) => Cow::Owned(groups::matching(transaction, tenant, parsed.topic(), routed)?),
        None => Cow::Borrowed(listed),
    };
    if selected.len() > (GROUP_COPY_BYTES_MAX / message.len().max(1)).clamp(GROUPS_MAX, GROUP_COPIES_MAX) {
        transaction.count_rejected(tenant)?;
        return Ok(None);
    }
    Ok(Some(selected))
}

fn store_and_share(
    transaction: &mut LogEntryTransaction<'_>,
    PublishCommand { tenant, groups, routed_groups, must_retain, .. }: &PublishCommand<'_>,
    position: Position,
    publisher: Position,
    message: &Bytes,
) -> Result<Outcome, ReadError> {
    let selected = select_groups(transaction, tenant, message, groups.as_slice(), routed_groups.as_deref())?;
    let Some(groups) = selected.as_deref() else { return Ok(Outcome::Full) };
    if member_rejects(transaction, tenant, groups, message.len())? {
        return Ok(Outcome::Full);
    }
    let Some(parsed) = parse(message) else { return Ok(Outcome::Unknown) };
    if *must_retain == Some(true) && exceeds_retained_quota(transaction, tenant, &parsed, message.len())? {
        return Ok(Outcome::Full);
    }
    let publication = Publication { tenant, publisher, message };
    match store(transaction, publication, position, &parsed, QueueRejectionHandling::AllOrNone)? {
        Outcome::Published(is_wanted) if !groups.is_empty() => {
            let shared = share(transaction, publication, &parsed, groups, QueueRejectionHandling::AllOrNone)?;
            Ok(if is_wanted { Outcome::Published(true) } else { shared })
        }
        outcome => Ok(outcome),
    }
}

/// Whether the next member of one of these shared subscriptions rejects a message. That member loses its
/// turn, so that it does not block the others.
fn member_rejects(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    groups: &[u64],
    len: usize,
) -> Result<bool, ReadError> {
    let cost = cost(len);
    for group in groups {
        let Some(quota) = transaction.quota(tenant)? else { break };
        if quota.overflow == QueueOverflowPolicy::DropOldest
            && cost <= quota.threshold()
            && transaction.fits_on_disk(cost, 0)
        {
            break;
        }
        let Some((_, queue)) = groups::next_member(transaction, tenant, *group)? else { continue };
        let member = (keys::member(tenant, *group, queue.number), queue);
        if quotas::rejects(transaction, tenant, &mut [member], cost)? {
            groups::choose(transaction, tenant, *group)?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Decodes a message without copying it. Returns `None` if it is invalid.
pub(super) fn parse(message: &Bytes) -> Option<Message> {
    Message::decode_verbatim(&mut message.clone(), ClockEpoch(0)).ok()
}

/// See [`LogCommand::PublishShared`](crate::LogCommand::PublishShared).
pub(super) fn publish_shared(
    transaction: &mut LogEntryTransaction<'_>,
    entry: &Bytes,
    SharedPublishCommand { tenant, message, groups, routed_groups }: &SharedPublishCommand<'_>,
) -> Result<Outcome, ReadError> {
    let message = entry.slice_ref(message);
    let admission = QueueRejectionHandling::BestEffort;
    let Some(parsed) = parse(&message).filter(|_| keys::is_tenant(tenant)) else {
        return Ok(Outcome::Unknown);
    };
    let selected = select_groups(transaction, tenant, &message, groups.as_slice(), routed_groups.as_deref())?;
    let Some(groups) = selected.as_deref() else { return Ok(Outcome::Full) };
    let publication = Publication { tenant, publisher: Position::START, message: &message };
    share(transaction, publication, &parsed, groups, admission)
}

/// Stores a message once for each of these shared subscriptions, for one of its members.
fn share(
    transaction: &mut LogEntryTransaction<'_>,
    publication: Publication<'_>,
    parsed: &Message,
    groups: &[u64],
    admission: QueueRejectionHandling,
) -> Result<Outcome, ReadError> {
    if parsed.qos() == QoS::AtMostOnce {
        return Ok(Outcome::Unknown);
    }
    let mut outcome = Outcome::Published(false);
    let expires = expires(transaction, parsed);
    for group in groups {
        let Some(member) = groups::choose(transaction, publication.tenant, *group)? else { continue };
        let position = transaction.advance();
        transaction.count_copy(publication.message.len());
        outcome = enqueue_message(transaction, publication, position, expires, vec![member], admission)?;
    }
    Ok(outcome)
}

/// Returns when a message expires.
fn expires(transaction: &LogEntryTransaction<'_>, message: &Message) -> Option<u64> {
    let left_s = match message.expiry_state(MonotonicMillis(transaction.time)) {
        ExpiryState::Fresh => message.properties().expiry_s?,
        ExpiryState::Remaining { expiry_s } => expiry_s,
        ExpiryState::Expired => 0,
    };
    Some(transaction.time.saturating_add(u64::from(left_s) * 1000))
}

/// Queues a message for matching persistent sessions, and retains it if RETAIN is set.
pub(super) fn store(
    transaction: &mut LogEntryTransaction<'_>,
    publication: Publication<'_>,
    position: Position,
    parsed: &Message,
    admission: QueueRejectionHandling,
) -> Result<Outcome, ReadError> {
    let Publication { tenant, message, .. } = publication;
    let mut wanted = match parsed.qos() {
        // Matching rewrites the tenant's usage, which earlier releases do not do for QoS 0.
        QoS::AtMostOnce if !transaction.exists(&keys::webhooks_confirmed())? => Vec::new(),
        _ => matching(transaction, tenant, parsed)?,
    };
    let is_best_effort = parsed.qos() == QoS::AtMostOnce;
    if admission == QueueRejectionHandling::AllOrNone
        && ((!is_best_effort && quotas::rejects(transaction, tenant, &mut wanted, cost(message.len()))?)
            || lacks_disk_to_retain(transaction, tenant, parsed, message.len())?)
    {
        return Ok(Outcome::Full);
    }
    if parsed.retain() {
        retain(transaction, tenant, position, parsed, message)?;
    }
    if wanted.is_empty() {
        return Ok(Outcome::Published(false));
    }
    let expires = expires(transaction, parsed);
    let admission = if is_best_effort { QueueRejectionHandling::BestEffort } else { admission };
    let outcome = enqueue_message(transaction, publication, position, expires, wanted, admission)?;
    Ok(if is_best_effort { Outcome::Published(true) } else { outcome })
}

/// Stores a message and adds it to `queues`.
pub(super) fn enqueue_message(
    transaction: &mut LogEntryTransaction<'_>,
    Publication { tenant, publisher, message }: Publication<'_>,
    position: Position,
    expires: Option<u64>,
    queues: Vec<(Vec<u8>, QueueRow)>,
    admission: QueueRejectionHandling,
) -> Result<Outcome, ReadError> {
    let filters = if transaction.has_quotas() {
        quotas::enqueue(transaction, tenant, position, queues, cost(message.len()), admission)?
    } else {
        formats::limits::enqueue(transaction, tenant, position, queues, message.len())?
    };
    if filters.is_empty() {
        return Ok(Outcome::Full);
    }
    let numbers = filters.iter().map(|queued| queued.filter).collect();
    let row = MessageRow { publisher, filters, message, expires, retained_for: None };
    put(transaction, tenant, position, &row)?;
    let message = message.clone();
    transaction.effects.push(Effect::Stored { position, publisher, filters: numbers, message });
    Ok(Outcome::Published(true))
}

/// Stores a queued message, and charges it to its tenant.
fn put(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    position: Position,
    row: &MessageRow<'_>,
) -> Result<(), ReadError> {
    debug_assert!(!row.filters.is_empty(), "a stored message has a queue that will delete it");
    let key = keys::message(tenant, position);
    if let Some(expires) = row.expires {
        transaction.mark(keys::timer(expires, &key));
    }
    transaction.put_large(key, row);
    transaction.charge_disk(cost(row.message.len()));
    let usage = transaction.usage(tenant)?;
    usage.queued += 1;
    usage.queued_bytes += row.message.len() as u64;
    Ok(())
}

/// Queues a topic's retained message for one session, if it is still the message that was read. The session
/// subscribes to `filter`, which has this `number`, and reads the message from `queue`.
pub(super) fn fetch(
    transaction: &mut LogEntryTransaction<'_>,
    session: &Session<'_>,
    queue: Position,
    number: Position,
    filter: &str,
    topic: &str,
    read: Position,
) -> Result<(), ReadError> {
    let tenant = session.tenant;
    let has_quotas = transaction.has_quotas();
    let key = keys::retained(tenant, topic.as_bytes());
    let Some(bytes) = transaction.get(&key)? else { return Ok(()) };
    let RetainedRow { position, message, expires } = decode_row(&key, &bytes)?;
    if position != read || !(has_quotas || formats::limits::may_queue(transaction, tenant, message.len())?) {
        return Ok(());
    }
    let position = transaction.advance();
    transaction.count_copy(message.len());
    let filters = if has_quotas {
        let key = keys::fetched(tenant, session.number, filter);
        let row = transaction.row(&key)?.unwrap_or_else(|| QueueRow::new(queue, session.number));
        let cost = cost(message.len());
        quotas::enqueue(
            transaction,
            tenant,
            position,
            vec![(key, row)],
            cost,
            QueueRejectionHandling::BestEffort,
        )?
    } else {
        transaction.put(keys::queued(tenant, queue, position), &0_u64);
        vec![QueueMembership { filter: queue, only: Some(session.number) }]
    };
    if filters.is_empty() {
        return Ok(());
    }
    let row =
        MessageRow { publisher: Position::START, filters, message, expires, retained_for: Some(number) };
    put(transaction, tenant, position, &row)
}

/// Returns the queues that want a message. Only webhooks and bridges queue QoS 0.
pub(super) fn matching(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    message: &Message,
) -> Result<Vec<(Vec<u8>, QueueRow)>, ReadError> {
    let shapes = transaction.shapes(tenant)?.len();
    let mut matching = Vec::<(Vec<u8>, _)>::new();
    if shapes == 0 {
        return Ok(matching);
    }
    let topic = message.topic();
    let qos = message.qos();
    let levels = TopicLevels::of(topic);
    for index in 0..shapes {
        let (shape, _) = &transaction.shapes(tenant)?[index];
        let (prefix, shape) = webhook::split_prefix(shape);
        if !levels.fit(shape) || (qos == QoS::AtMostOnce && prefix.is_empty()) {
            continue;
        }
        let mut key = keys::filters_with_capacity(tenant, prefix.len() + topic.len() + shape.len());
        let start = key.len();
        key.extend_from_slice(prefix.as_bytes());
        levels.put_filter(shape, &mut key);
        // A client can publish to a topic that spells the prefix of a webhook.
        if prefix.is_empty() && webhook::is_webhook_filter(&key[start..]) {
            continue;
        }
        if prefix.starts_with(bridge::SHARE_PREFIX) {
            let queue = [&key[..start + prefix.len()], bridge::QUEUE_FILTER.as_bytes()].concat();
            if matching.iter().any(|(known, _)| *known == queue)
                || LoopMark::of(prefix).is_on(&message.properties().forwarded, message.payload())
                || !transaction.exists(&key)?
            {
                continue;
            }
            key = queue;
        }
        if let Some(row) = transaction.queue(&key)? {
            matching.push((key, row));
        }
    }
    Ok(matching)
}

/// Whether retaining a message needs disk space that a replica lacks. If so, counts the rejection.
fn lacks_disk_to_retain(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    parsed: &Message,
    len: usize,
) -> Result<bool, ReadError> {
    if !parsed.retain() || parsed.payload().is_empty() || transaction.fits_on_disk(cost(len), 0) {
        return Ok(false);
    }
    let key = keys::retained(tenant, parsed.topic().as_bytes());
    if let Some(row) = transaction.get(&key)?
        && decode_row::<RetainedRow<'_>>(&key, &row)?.message.len() >= len
    {
        return Ok(false);
    }
    transaction.count_rejected(tenant)?;
    Ok(true)
}

/// Whether [`retain`] would find no room for a message. If so, counts the rejection.
fn exceeds_retained_quota(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    parsed: &Message,
    len: usize,
) -> Result<bool, ReadError> {
    if !parsed.retain() || parsed.payload().is_empty() {
        return Ok(false);
    }
    let Some(quota) = transaction.quota(tenant)? else { return Ok(false) };
    let usage = *transaction.usage(tenant)?;
    let fits = |freed_messages: u64, freed_bytes: u64| {
        usage.retained - freed_messages < quota.retained_messages
            && usage.retained_usage() - freed_bytes + cost(len) <= quota.retained_bytes
    };
    if fits(0, 0) || formats::loses_replaced_retained(transaction)? {
        return Ok(false);
    }
    let key = keys::retained(tenant, parsed.topic().as_bytes());
    let replaced = transaction
        .read(&key, |bytes| decode_row(&key, bytes).map(|row: RetainedRow<'_>| row.message.len()))?;
    if replaced.is_some_and(|replaced| len <= replaced || fits(1, cost(replaced))) {
        return Ok(false);
    }
    transaction.count_rejected(tenant)?;
    Ok(true)
}

/// Replaces the retained message of a topic. An empty payload only deletes the previous message. A message
/// that exceeds the quota also deletes the previous message, so that an outdated message is never retained.
fn retain(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    position: Position,
    parsed: &Message,
    message: &Bytes,
) -> Result<(), ReadError> {
    let key = keys::retained(tenant, parsed.topic().as_bytes());
    let replaced = remove(transaction, tenant, &key)?;
    if parsed.payload().is_empty() || !may_retain(transaction, tenant, message.len(), replaced)? {
        return Ok(());
    }
    transaction.charge_disk(cost(message.len()));
    let usage = transaction.usage(tenant)?;
    let bytes = message.len() as u64;
    usage.retained += 1;
    usage.retained_bytes += bytes;
    let expires = expires(transaction, parsed);
    if let Some(expires) = expires {
        transaction.mark(keys::timer(expires, &key));
    }
    transaction.put_large(key, &RetainedRow { position, message, expires });
    Ok(())
}

/// Checks a retained message against the limits, and counts the message as dropped if it does not fit.
/// `replaced` is the length of the topic's previous message. A tenant above a lowered quota may still replace
/// a retained message with a message that is no larger.
fn may_retain(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    len: usize,
    replaced: usize,
) -> Result<bool, ReadError> {
    let Some(quota) = transaction.quota(tenant)? else {
        return formats::limits::may_retain(transaction, tenant, len);
    };
    let usage = transaction.usage(tenant)?;
    let fits = len <= replaced
        || (usage.retained < quota.retained_messages
            && usage.retained_usage() + cost(len) <= quota.retained_bytes);
    if !fits {
        transaction.count_rejected(tenant)?;
    }
    Ok(fits)
}

/// Deletes a retained message along with its timer and its share of the counters. Returns its length, or 0 if
/// there is none.
fn remove(transaction: &mut LogEntryTransaction<'_>, tenant: &str, key: &[u8]) -> Result<usize, ReadError> {
    let summary = transaction.read(key, |bytes| {
        decode_row(key, bytes).map(|row: RetainedRow<'_>| (row.message.len(), row.expires))
    })?;
    let Some((len, expires)) = summary else { return Ok(0) };
    let usage = transaction.usage(tenant)?;
    usage.retained -= 1;
    usage.retained_bytes -= len as u64;
    if let Some(expires) = expires {
        transaction.delete(keys::timer(expires, key));
    }
    transaction.delete(key.to_vec());
    transaction.release_disk(cost(len));
    Ok(len)
}

/// Deletes a retained message. Returns `false` if it is kept, because it was published after `until`.
pub(super) fn discard_row(
    transaction: &mut LogEntryTransaction<'_>,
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
pub(super) fn expire(
    transaction: &mut LogEntryTransaction<'_>,
    key: &[u8],
    at: u64,
) -> Result<(), ReadError> {
    let Some(row) = transaction.get(key)? else { return Ok(()) };
    if decode_row::<RetainedRow<'_>>(key, &row)?.expires == Some(at) {
        remove(transaction, keys::tenant(key)?, key)?;
    }
    Ok(())
}

/// Returns the position of a message that was already published. If it is not retained, the position is no
/// longer known, and the result is an upper bound: before the topic's current message, or else `resent`.
pub(super) fn recover_position(
    transaction: &LogEntryTransaction<'_>,
    entry: &Bytes,
    resent: Position,
    publish: &PublishCommand<'_>,
) -> Result<Position, ReadError> {
    let parsed = Message::decode_verbatim(&mut entry.slice_ref(publish.message), ClockEpoch(0));
    let Ok(parsed) = parsed else { return Ok(resent) };
    let key = keys::retained(publish.tenant, parsed.topic().as_bytes());
    let Some(bytes) = transaction.get(&key)? else { return Ok(resent) };
    let row: RetainedRow<'_> = decode_row(&key, &bytes)?;
    Ok(if row.message == publish.message { row.position } else { Position(row.position.0 - 1) })
}
