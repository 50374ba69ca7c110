//! Removes messages from queues, and deletes a message when it leaves its last queue.

use revoq_rows::{ReadError, Reader as _, decode_row};

use super::{formats, is_step_full};
use crate::command::SweepQueueCommand;
use crate::records::{MessageRow, QueueMembership};
use crate::transaction::LogEntryTransaction;
use crate::{Position, keys, quota};

/// Removes a message from the queues that `is_selected` selects. Returns `true` if no other queue holds the
/// message, in which case the message is deleted.
pub(super) fn release(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    position: Position,
    is_selected: impl Fn(&QueueMembership) -> bool,
) -> Result<bool, ReadError> {
    remove(transaction, tenant, position, is_selected).map(|(is_deleted, _)| is_deleted)
}

/// Like [`release`], but also returns the length of the message.
pub(super) fn remove(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    position: Position,
    is_selected: impl Fn(&QueueMembership) -> bool,
) -> Result<(bool, usize), ReadError> {
    let key = keys::message(tenant, position);
    let Some(MessageSummary { filters, len, expires }) = summary(transaction, &key)? else {
        return Ok((true, 0));
    };
    transaction.step_rows += filters.len().saturating_sub(1);
    let mut left = 0;
    for queued in &filters {
        let row = keys::queued(tenant, queued.filter, position);
        // A message with only one queue must still be in it, so the lookup is skipped.
        if filters.len() > 1 && !transaction.exists(&row)? {
            continue;
        }
        if is_selected(queued) {
            transaction.delete_once(row);
        } else {
            left += 1;
            if queued.only.is_none() {
                schedule_sweep(transaction, tenant, queued.filter)?;
            }
        }
    }
    if left > 0 {
        return Ok((false, len));
    }
    if let Some(expires) = expires {
        transaction.delete(keys::timer(expires, &key));
    }
    transaction.delete_once(key);
    let usage = transaction.usage(tenant)?;
    usage.queued -= 1;
    usage.queued_bytes -= len as u64;
    transaction.release_disk(quota::cost(len));
    Ok((true, len))
}

/// A [`MessageRow`] without its payload.
struct MessageSummary {
    filters: Vec<QueueMembership>,
    len: usize,
    expires: Option<u64>,
}

fn summary(transaction: &LogEntryTransaction<'_>, key: &[u8]) -> Result<Option<MessageSummary>, ReadError> {
    transaction.read(key, |bytes| {
        let MessageRow { filters, message, expires, .. } = decode_row(key, bytes)?;
        Ok(MessageSummary { filters, len: message.len(), expires })
    })
}

/// Deletes a queued message that has expired.
pub(super) fn expire(transaction: &mut LogEntryTransaction<'_>, key: &[u8]) -> Result<(), ReadError> {
    if transaction.exists(key)? {
        let tenant = keys::tenant(key)?;
        release(transaction, tenant, keys::last_number(key)?, |_| true)?;
        transaction.usage(tenant)?.expired += 1;
    }
    Ok(())
}

/// Cancels the expiry of a message that was sent to a client, because it may have to be resent (MQTT 5.0
/// section 4.3.3). Broker nodes do not send the message to other clients after its expiry time.
pub(super) fn cancel_expiry(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    position: Position,
) -> Result<(), ReadError> {
    let key = keys::message(tenant, position);
    if let Some(expires) = summary(transaction, &key)?.and_then(|summary| summary.expires) {
        transaction.delete(keys::timer(expires, &key));
    }
    Ok(())
}

/// Marks a queue as a sweep candidate until it is empty, because it holds messages that no session will remove.
pub(super) fn schedule_sweep(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    filter: Position,
) -> Result<(), ReadError> {
    let key = keys::sweep_candidate(tenant, filter);
    if !transaction.exists(&key)? && !formats::lacks_sweep_index(transaction)? {
        transaction.mark(key);
    }
    Ok(())
}

/// Empties the queue of a filter up to a message. Removes at most `room` messages, and returns their number, or
/// `room` if they have filled the step.
pub(super) fn sweep(
    transaction: &mut LogEntryTransaction<'_>,
    sweep: &SweepQueueCommand<'_>,
    room: usize,
) -> Result<usize, ReadError> {
    let SweepQueueCommand { tenant, filter, until } = *sweep;
    let abandoned = keys::abandoned(tenant, filter);
    // The last subscriber may have left since this was proposed.
    let until = if transaction.exists(&abandoned)? { u64::MAX } else { until.0.saturating_add(1) };
    let from = keys::queued(tenant, filter, Position::START);
    let to = keys::queued(tenant, filter, Position(until));
    let rows = transaction.scan(&from, &to, room)?;
    for (key, _) in &rows {
        release(transaction, tenant, keys::last_number(key)?, |queued| queued.filter == filter)?;
        if is_step_full(transaction)? {
            return Ok(room);
        }
    }
    if rows.len() < room {
        transaction.delete(abandoned);
        let candidate = keys::sweep_candidate(tenant, filter);
        let end = keys::queued(tenant, filter, Position(u64::MAX));
        if transaction.exists(&candidate)? && transaction.scan(&to, &end, 1)?.is_empty() {
            transaction.delete(candidate);
        }
    }
    Ok(rows.len())
}
