//! Stores, resends and discards the messages that are [set aside](crate::set_aside).

use std::ops::Range;

use bytes::Bytes;
use revoq_message::{ClockEpoch, Message, MonotonicMillis};
use revoq_mqtt::Publish;
use revoq_rows::{ReadError, Reader as _, decode_row};

use super::publishing::Publication;
use super::{QueueRejectionHandling, publishing};
use crate::query::webhooks::{self as query, WebhookMessage};
use crate::quota::cost;
use crate::records::{MessageRow, RetainedRow};
use crate::set_aside::{
    Refusal, RefusalSource, SET_ASIDE_BATCH_MAX, SET_ASIDE_BYTES_MAX, SET_ASIDE_MESSAGES_MAX,
    SetAsideRemoval, SetAsideRow, SetAsideTotals,
};
use crate::transaction::{LogEntryTransaction, STEP_ROWS};
use crate::webhook::{WebhookId, WebhookSubscription};
use crate::{Position, QueueRef, keys};

const _: () = assert!(SET_ASIDE_BATCH_MAX <= STEP_ROWS, "a batch fits in one step");

const END: Position = Position(u64::MAX);

/// Ignores the messages that have left the queue, or are set aside already.
pub(super) fn store(
    transaction: &mut LogEntryTransaction<'_>,
    id: &WebhookId,
    refusals: &[Refusal],
) -> Result<(), ReadError> {
    let Some(subscription) = query::subscription(transaction, id)? else { return Ok(()) };
    let queue @ QueueRef { tenant, number } = QueueRef { tenant: &id.tenant, number: subscription.queue };
    let mut totals = query::set_aside_totals(transaction, queue)?;
    for Refusal { source, reason } in refusals.iter().take(SET_ASIDE_BATCH_MAX) {
        let key = match source {
            RefusalSource::Retained(topic) => keys::retained(tenant, topic.as_bytes()),
            RefusalSource::Queue(at) if transaction.exists(&keys::queued(tenant, number, *at))? => {
                keys::message(tenant, *at)
            }
            RefusalSource::Queue(_) => continue,
        };
        let Some(bytes) = transaction.get(&key)? else { continue };
        let (position, message, expires) = if let RefusalSource::Queue(position) = source {
            let MessageRow { message, expires, .. } = decode_row(&key, &bytes)?;
            (*position, message, expires)
        } else {
            let RetainedRow { position, message, expires } = decode_row(&key, &bytes)?;
            (position, message, expires)
        };
        if !transaction.exists(&keys::set_aside(tenant, number, position))? {
            insert(transaction, queue, &mut totals, position, &SetAsideRow { message, expires, reason })?;
        }
    }
    transaction.put(keys::set_aside_totals(tenant, number), &totals);
    Ok(())
}

fn insert(
    transaction: &mut LogEntryTransaction<'_>,
    queue: QueueRef<'_>,
    totals: &mut SetAsideTotals,
    position: Position,
    row: &SetAsideRow<'_>,
) -> Result<(), ReadError> {
    let bytes = cost(minicbor::len(row));
    if bytes > SET_ASIDE_BYTES_MAX {
        totals.evicted += 1;
        return Ok(());
    }
    while totals.messages >= SET_ASIDE_MESSAGES_MAX || totals.bytes + bytes > SET_ASIDE_BYTES_MAX {
        let range = totals.first..END;
        let Some((oldest, _)) = take_first(transaction, queue, totals, range)? else { break };
        totals.first = Position(oldest.0 + 1);
        totals.evicted += 1;
    }
    transaction.put_large(keys::set_aside(queue.tenant, queue.number, position), row);
    transaction.charge_disk(bytes);
    totals.first = if totals.messages == 0 { position } else { totals.first.min(position) };
    totals.last = totals.last.max(position);
    totals.messages += 1;
    totals.bytes += bytes;
    Ok(())
}

/// Deletes the first message in a half-open range, and returns its position and its row.
fn take_first(
    transaction: &mut LogEntryTransaction<'_>,
    QueueRef { tenant, number }: QueueRef<'_>,
    totals: &mut SetAsideTotals,
    Range { start, end }: Range<Position>,
) -> Result<Option<(Position, Vec<u8>)>, ReadError> {
    let [from, to] = [start, end.max(start)].map(|position| keys::set_aside(tenant, number, position));
    let Some((key, row)) = transaction.scan(&from, &to, 1)?.pop() else { return Ok(None) };
    let position = keys::last_number(&key)?;
    let bytes = cost(row.len());
    transaction.delete(key);
    transaction.release_disk(bytes);
    totals.messages -= 1;
    totals.bytes -= bytes;
    Ok(Some((position, row)))
}

pub(super) fn remove(
    transaction: &mut LogEntryTransaction<'_>,
    id: &WebhookId,
    SetAsideRemoval { first, last, resends }: SetAsideRemoval,
) -> Result<(), ReadError> {
    let Some(subscription) = query::subscription(transaction, id)? else { return Ok(()) };
    let queue = QueueRef { tenant: &id.tenant, number: subscription.queue };
    let mut totals = query::set_aside_totals(transaction, queue)?;
    let mut from = first.max(totals.first);
    let end = Position(last.0.saturating_add(1));
    for _ in 0..SET_ASIDE_BATCH_MAX {
        let Some((position, row)) = take_first(transaction, queue, &mut totals, from..end)? else { break };
        from = Position(position.0 + 1);
        if resends {
            let row = decode_row(&keys::set_aside(queue.tenant, queue.number, position), &row)?;
            resend(transaction, &subscription, position, &row)?;
            totals.resent += 1;
        }
    }
    transaction.put(keys::set_aside_totals(queue.tenant, queue.number), &totals);
    Ok(())
}

/// The message gets a new position, because the cursor has passed its old one.
fn resend(
    transaction: &mut LogEntryTransaction<'_>,
    WebhookSubscription { id: WebhookId { tenant, .. }, filter, rules, .. }: &WebhookSubscription,
    position: Position,
    row: &SetAsideRow<'_>,
) -> Result<(), ReadError> {
    let key = keys::filter(tenant, filter);
    let Some(queue) = transaction.queue(&key)? else { return Ok(()) };
    let stored = query::decode(tenant, position, row.message.to_vec())?;
    let mut encoded = row.message.to_vec();
    // It must not replace a newer retained message at the peer.
    if rules.is_some() && stored.message.retain() && !query::is_retained(transaction, tenant, &stored)? {
        encoded = without_retain(&stored);
    }
    let position = transaction.advance();
    let publication = Publication { tenant, publisher: Position::START, message: &Bytes::from(encoded) };
    let admission = QueueRejectionHandling::Moved;
    publishing::enqueue_message(
        transaction,
        publication,
        position,
        row.expires,
        vec![(key, queue)],
        admission,
    )?;
    Ok(())
}

fn without_retain(stored: &WebhookMessage) -> Vec<u8> {
    let publish = Publish { retain: false, ..stored.to_publish() };
    let mut encoded = Vec::new();
    Message::new(publish, MonotonicMillis(stored.received)).encode(ClockEpoch(0), &mut encoded);
    encoded
}

/// Writes nothing for a queue that has never set a message aside.
pub(super) fn remove_all(
    transaction: &mut LogEntryTransaction<'_>,
    queue: QueueRef<'_>,
) -> Result<(), ReadError> {
    let key = keys::set_aside_totals(queue.tenant, queue.number);
    let Some(mut totals) = transaction.row::<SetAsideTotals>(&key)? else { return Ok(()) };
    let mut from = totals.first;
    while let Some((position, _)) = take_first(transaction, queue, &mut totals, from..END)? {
        from = Position(position.0 + 1);
        transaction.step_rows += 1;
    }
    transaction.delete(key);
    Ok(())
}
