//! The subscriptions, messages and backlogs of webhooks and bridges.

use std::collections::BTreeSet;

use bytes::Bytes;
use revoq_credentials::bridge::BridgeRule;
use revoq_message::{ClockEpoch, Message};
use revoq_mqtt::{Publish, Topic, TopicFilter};
use revoq_rows::{ReadError, Reader, decode_row};

use super::pages::queue;
use super::retained::{received, retained};
use super::{MessageLimits, each_with_prefix, is_enabled, message, row};
use crate::bridge::QUEUE_FILTER;
use crate::records::{FilterShapesRow, QueueRow, RetainedRow};
use crate::set_aside::{SetAsideRow, SetAsideTotals};
use crate::topics::{SHAPES_MAX, shape};
use crate::webhook::{WebhookId, WebhookSubscription, bridge_filters};
use crate::{Position, QueueRef, UpgradeRule, backlog, keys};

/// A message that is queued for a webhook.
#[derive(Debug)]
pub struct WebhookMessage {
    /// The position of the message in the log.
    pub position: Position,
    /// When a broker node received the message, in Unix milliseconds.
    pub received: u64,
    /// The message.
    pub message: Message,
}

impl WebhookMessage {
    /// Returns the message as it was published.
    #[must_use]
    pub fn to_publish(&self) -> Publish {
        Publish {
            dup: false,
            qos: self.message.qos(),
            retain: self.message.retain(),
            topic: self.message.topic().clone(),
            packet_id: None,
            properties: self.message.properties().clone(),
            payload: self.message.payload().clone(),
        }
    }
}

/// The messages that a webhook has neither delivered nor skipped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WebhookBacklog {
    /// The number of queued messages, including expired ones that are newer than the oldest.
    pub messages: u64,
    /// The bytes charged for them.
    pub bytes: u64,
    /// When the oldest was queued, in Unix milliseconds.
    pub oldest: Option<u64>,
    /// The number of messages that were evicted or expired before their delivery.
    pub dropped: u64,
    /// The number of messages that were not queued, because of a quota or low disk space.
    pub rejected: u64,
    /// The skipped messages that can be resent.
    pub set_aside: SetAsideTotals,
}

/// Returns the subscription of a webhook.
pub fn subscription(reader: &dyn Reader, id: &WebhookId) -> Result<Option<WebhookSubscription>, ReadError> {
    row(reader, &keys::webhook(id))
}

/// Returns the webhooks of all tenants that have a subscription.
pub fn subscribed(reader: &dyn Reader) -> Result<Vec<WebhookId>, ReadError> {
    let mut all = Vec::new();
    each_with_prefix(reader, keys::all_webhooks(), |key, bytes| {
        all.push(decode_row::<WebhookSubscription>(key, bytes)?.id);
        Ok(true)
    })?;
    Ok(all)
}

/// Whether every broker node submits the messages that match a subscription.
pub fn is_confirmed(reader: &dyn Reader, subscription: &WebhookSubscription) -> Result<bool, ReadError> {
    let since = subscription.rules.as_ref().map_or(subscription.queue, |rules| rules.since);
    Ok(row::<Position>(reader, &keys::webhooks_confirmed())? >= Some(since))
}

/// Returns the first messages of a queue after a position. The limits always allow one message.
pub fn messages(
    reader: &dyn Reader,
    source: QueueRef<'_>,
    after: Position,
    MessageLimits { messages_max, bytes_max }: MessageLimits,
) -> Result<Vec<WebhookMessage>, ReadError> {
    let mut messages = Vec::new();
    let mut bytes = 0;
    for position in queue(reader, source, after, messages_max.max(1))? {
        let Some(queued) = message(reader, source.tenant, position)? else { continue };
        bytes += queued.message.len();
        if bytes > bytes_max && !messages.is_empty() {
            break;
        }
        messages.push(decode(source.tenant, position, queued.message)?);
    }
    Ok(messages)
}

/// Like [`retained`], without the messages that a queue holds after the position `until`.
pub fn unqueued_retained(
    reader: &dyn Reader,
    QueueRef { tenant, number }: QueueRef<'_>,
    until: Position,
    filter: &TopicFilter,
    after: Option<&Topic>,
    limit: usize,
) -> Result<(Vec<WebhookMessage>, Option<Topic>), ReadError> {
    let (found, next) = retained(reader, tenant, filter, after, limit)?;
    let mut messages = Vec::new();
    for stored in found {
        if stored.position <= until || reader.get(&keys::queued(tenant, number, stored.position))?.is_none() {
            messages.push(decode(tenant, stored.position, stored.message)?);
        }
    }
    Ok((messages, next))
}

/// Whether a message with RETAIN describes the current state of its topic.
pub fn is_retained(reader: &dyn Reader, tenant: &str, queued: &WebhookMessage) -> Result<bool, ReadError> {
    let key = keys::retained(tenant, queued.message.topic().as_bytes());
    let Some(bytes) = reader.get(&key)? else { return Ok(queued.message.payload().is_empty()) };
    let RetainedRow { position, message, .. } = decode_row(&key, &bytes)?;
    // A message that was resent has another position.
    let current = decode(tenant, position, message.to_vec())?;
    Ok(current.received == queued.received && current.message.payload() == queued.message.payload())
}

/// Whether every replica can store refused messages and possible losses. The leader enables this rule once the
/// feature `format-5` is in use.
pub fn may_set_aside(reader: &dyn Reader) -> Result<bool, ReadError> {
    is_enabled(reader, UpgradeRule::LastDisconnects)
}

/// Returns the totals of the messages that a queue has set aside.
pub fn set_aside_totals(
    reader: &dyn Reader,
    QueueRef { tenant, number }: QueueRef<'_>,
) -> Result<SetAsideTotals, ReadError> {
    Ok(row(reader, &keys::set_aside_totals(tenant, number))?.unwrap_or_default())
}

/// Returns the first message at or after a position that a queue has set aside, and the reason.
pub fn next_set_aside(
    reader: &dyn Reader,
    QueueRef { tenant, number }: QueueRef<'_>,
    first: Position,
) -> Result<Option<(WebhookMessage, String)>, ReadError> {
    let [from, to] = [first, Position(u64::MAX)].map(|position| keys::set_aside(tenant, number, position));
    let Some((key, bytes)) = reader.scan(&from, &to, 1)?.pop() else { return Ok(None) };
    let SetAsideRow { message, reason, .. } = decode_row(&key, &bytes)?;
    Ok(Some((decode(tenant, keys::last_number(&key)?, message.to_vec())?, reason.to_owned())))
}

pub(crate) fn decode(
    tenant: &str,
    position: Position,
    encoded: Vec<u8>,
) -> Result<WebhookMessage, ReadError> {
    let received = received(&encoded);
    let message = Message::decode(&mut Bytes::from(encoded), ClockEpoch(0))
        .map_err(|error| ReadError(format!("message {position} of tenant {tenant}: {error}")))?;
    Ok(WebhookMessage { position, received, message })
}

/// The ID by which receivers and administrators know a queued message.
#[must_use]
pub fn message_id(received: u64, position: Position) -> String {
    format!("{received:x}-{:x}", position.0)
}

/// Returns the position in a [`message_id`].
#[must_use]
pub fn position_of(id: &str) -> Option<Position> {
    u64::from_str_radix(id.split_once('-')?.1, 16).ok().map(Position)
}

/// Returns the number of messages that a queue has evicted or rejected.
pub fn lost(reader: &dyn Reader, subscription: &WebhookSubscription) -> Result<u64, ReadError> {
    let queue = row::<QueueRow>(reader, &keys::filter(&subscription.id.tenant, &subscription.filter))?;
    Ok(queue.map_or(0, |queue| queue.drops().evicted + queue.drops().rejected))
}

/// Measures a backlog from its oldest queue entry, whatever its length.
pub fn measure(reader: &dyn Reader, subscription: &WebhookSubscription) -> Result<WebhookBacklog, ReadError> {
    let WebhookSubscription { id, filter, progress, .. } = subscription;
    let Some(mut queue) = row::<QueueRow>(reader, &keys::filter(&id.tenant, filter))? else {
        return Ok(WebhookBacklog::default());
    };
    queue.first = queue.first.max(Position(progress.until.0.saturating_add(1)));
    let oldest = backlog::measure(reader, &id.tenant, &mut queue)?;
    let unqueued = progress.bridge.as_ref().map_or(0, |bridge| bridge.unqueued);
    Ok(WebhookBacklog {
        messages: queue.messages(),
        bytes: queue.bytes(),
        oldest,
        // The queue's own count omits expired messages, and includes those that were evicted in flight.
        dropped: (queue.before + unqueued).saturating_sub(progress.delivered + progress.skipped),
        rejected: queue.drops().rejected,
        set_aside: set_aside_totals(reader, QueueRef { tenant: &id.tenant, number: subscription.queue })?,
    })
}

/// The number of filter shapes that a tenant may still add. A webhook needs one of its own.
pub fn free_shapes(reader: &dyn Reader, tenant: &str) -> Result<usize, ReadError> {
    let FilterShapesRow { shapes } = row(reader, &keys::shapes(tenant))?.unwrap_or_default();
    Ok(SHAPES_MAX.saturating_sub(shapes.len()))
}

/// The filter shapes of a bridge with these rules, which it shares with no other subscriber.
pub fn bridge_shapes(rules: &[BridgeRule]) -> BTreeSet<String> {
    bridge_filters(QUEUE_FILTER, rules).iter().map(|filter| shape(filter)).collect()
}
