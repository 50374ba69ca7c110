//! Applies the rules of [bridges](crate::bridge), and tells bridges about deleted retained messages.

use bytes::Bytes;
use revoq_credentials::bridge::BridgeRule;
use revoq_message::{ClockEpoch, Message, MonotonicMillis};
use revoq_mqtt::{Publish, PublishProperties, QoS};
use revoq_rows::{ReadError, Reader as _, decode_row};

use super::publishing::Publication;
use super::{QueueRejectionHandling, publishing, webhooks};
use crate::bridge::{BridgeRules, QUEUE_FILTER, REMOVED_RULES_MAX, SHARE_PREFIX};
use crate::transaction::{LogEntryTransaction, STEP_ROWS};
use crate::webhook::{WebhookId, WebhookSubscription, bridge_filters};
use crate::{Outcome, Position, SessionRef, keys};

/// Replaces the rules of a bridge. If a new filter has no room, the old rules stay in force.
pub(super) fn subscribe(
    transaction: &mut LogEntryTransaction<'_>,
    id: &WebhookId,
    mark: u32,
    rules: &[BridgeRule],
) -> Result<Outcome, ReadError> {
    if !keys::is_tenant(&id.tenant) || rules.len() > STEP_ROWS {
        return Ok(Outcome::Unknown);
    }
    let queue_filter = format!("{SHARE_PREFIX}{mark:08x}-{}/{QUEUE_FILTER}", id.revision);
    let Some(mut row) = webhooks::open_queue(transaction, id, &queue_filter)? else {
        return Ok(Outcome::Full);
    };
    let mut stored = row.rules.take().unwrap_or_default();
    if stored.current != rules {
        let old = bridge_filters(&row.filter, &stored.current);
        let new = bridge_filters(&row.filter, rules);
        for filter in new.difference(&old) {
            let number = transaction.advance();
            if !webhooks::add_filter(
                transaction,
                SessionRef { tenant: &id.tenant, number: row.queue },
                number,
                filter,
            )? {
                webhooks::retain_filters(transaction, &row, &old)?;
                return Ok(Outcome::Full);
            }
        }
        webhooks::retain_filters(transaction, &row, &new)?;
        let removed = stored.current.into_iter().chain(stored.removed).filter(|rule| !rules.contains(rule));
        let removed = removed.take(REMOVED_RULES_MAX).collect();
        stored = BridgeRules { current: rules.to_vec(), removed, since: transaction.last() };
    }
    let outcome = Outcome::Subscribed { filter: Some(row.queue), is_new: false, since: stored.since };
    transaction.put(keys::webhook(id), &WebhookSubscription { rules: Some(stored), ..row });
    Ok(outcome)
}

/// Returns the queues of a tenant's bridges, without causing a write.
pub(super) fn queues(
    transaction: &LogEntryTransaction<'_>,
    tenant: &str,
) -> Result<Vec<Position>, ReadError> {
    let mut queues = Vec::new();
    for (key, bytes) in transaction.scan_prefix(keys::webhooks(tenant), usize::MAX)? {
        let WebhookSubscription { queue, rules, .. } = decode_row(&key, &bytes)?;
        queues.extend(rules.map(|_| queue));
    }
    Ok(queues)
}

/// Queues an empty retained message for those of `bridges` that forward a topic.
pub(super) fn forward_deletion(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    bridges: &[Position],
    topic: &str,
) -> Result<(), ReadError> {
    let Ok(topic) = topic.parse() else { return Ok(()) };
    let qos = QoS::AtLeastOnce;
    let properties = PublishProperties::default();
    let payload = Bytes::new();
    let publish = Publish { dup: false, qos, retain: true, topic, packet_id: None, properties, payload };
    let deletion = Message::new(publish, MonotonicMillis(transaction.time));
    let mut encoded = Vec::new();
    let mut queues = publishing::matching(transaction, tenant, &deletion)?;
    queues.retain(|(_, queue)| bridges.contains(&queue.number));
    if !queues.is_empty() {
        deletion.encode(ClockEpoch(0), &mut encoded);
        // The deleted message has freed more space than this one takes.
        let admission = QueueRejectionHandling::Moved;
        let position = transaction.advance();
        let publication = Publication { tenant, publisher: Position::START, message: &Bytes::from(encoded) };
        publishing::enqueue_message(transaction, publication, position, None, queues, admission)?;
    }
    Ok(())
}
