//! The subscriptions, messages and backlogs of webhooks.

use bytes::Bytes;
use revoq_message::{ClockEpoch, Message};
use revoq_rows::{ReadError, Reader, decode_row};

use super::pages::queue;
use super::retained::received;
use super::{each_with_prefix, message, row};
use crate::records::QueueRow;
use crate::webhook::{WebhookId, WebhookSubscription};
use crate::{Position, backlog, keys};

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
    Ok(row::<Position>(reader, &keys::webhooks_confirmed())? >= Some(subscription.queue))
}

/// Returns the first messages of a queue after a position. The limits always allow one message.
pub fn messages(
    reader: &dyn Reader,
    (tenant, number): (&str, Position),
    after: Position,
    (messages_max, bytes_max): (usize, usize),
) -> Result<Vec<WebhookMessage>, ReadError> {
    let (mut messages, mut bytes) = (Vec::new(), 0);
    for position in queue(reader, (tenant, number), after, messages_max.max(1))? {
        let Some(queued) = message(reader, tenant, position)? else { continue };
        bytes += queued.message.len();
        if bytes > bytes_max && !messages.is_empty() {
            break;
        }
        let received = received(&queued.message);
        let message = Message::decode(&mut Bytes::from(queued.message), ClockEpoch(0))
            .map_err(|error| ReadError(format!("message {position} of tenant {tenant}: {error}")))?;
        messages.push(WebhookMessage { position, received, message });
    }
    Ok(messages)
}

/// Measures a backlog from its oldest queue entry, whatever its length.
pub fn measure(reader: &dyn Reader, subscription: &WebhookSubscription) -> Result<WebhookBacklog, ReadError> {
    let WebhookSubscription { id, filter, progress, .. } = subscription;
    let Some(mut queue) = row::<QueueRow>(reader, &keys::filter(&id.tenant, filter))? else {
        return Ok(WebhookBacklog::default());
    };
    queue.first = queue.first.max(Position(progress.until.0.saturating_add(1)));
    let oldest = backlog::measure(reader, &id.tenant, &mut queue)?;
    Ok(WebhookBacklog {
        messages: queue.messages(),
        bytes: queue.bytes(),
        oldest,
        // The queue's own count omits expired messages, and includes those that were evicted in flight.
        dropped: queue.before.saturating_sub(progress.delivered + progress.skipped),
        rejected: queue.drops().rejected,
    })
}
