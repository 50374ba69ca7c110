//! The [limits in each entry](crate::TenantLimits), which apply until quotas are in force.

use revoq_rows::{ReadError, Reader as _, decode_row};

use crate::apply::queues::release;
use crate::records::{QueueMembership, QueueRow};
use crate::transaction::{LogEntryTransaction, STEP_ROWS};
use crate::{Position, keys};

/// A full queue drops `limit / EVICTION_DIVISOR` extra messages at a time, because finding the oldest message
/// costs more than handling a message.
const EVICTION_DIVISOR: u64 = 8;

/// Checks a message against the entry's limit, and counts it as dropped if it does not fit.
pub(in crate::apply) fn may_queue(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    len: usize,
) -> Result<bool, ReadError> {
    let limit = transaction.limits.queue_bytes;
    let usage = transaction.usage(tenant)?;
    let fits = usage.queued_bytes + len as u64 <= limit;
    usage.dropped += u64::from(!fits);
    Ok(fits)
}

/// Like [`may_queue`], for a retained message.
pub(in crate::apply) fn may_retain(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    len: usize,
) -> Result<bool, ReadError> {
    let limits = transaction.limits;
    let usage = transaction.usage(tenant)?;
    let fits = usage.retained < limits.retained_messages
        && usage.retained_bytes + len as u64 <= limits.retained_bytes;
    usage.dropped += u64::from(!fits);
    Ok(fits)
}

/// Puts a message of `len` bytes into the queues of filters, if it fits.
pub(in crate::apply) fn enqueue(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    position: Position,
    filters: Vec<(Vec<u8>, QueueRow)>,
    len: usize,
) -> Result<Vec<QueueMembership>, ReadError> {
    if !may_queue(transaction, tenant, len)? {
        return Ok(Vec::new());
    }
    let mut queued = Vec::with_capacity(filters.len());
    for (key, mut row) in filters {
        transaction.put(keys::queued(tenant, row.number, position), &row.count);
        row.count += 1;
        queued.push(QueueMembership { filter: row.number, only: row.only });
        if row.count - row.before > transaction.limits.queue_messages {
            make_room(transaction, tenant, &mut row)?;
        }
        transaction.put_queue(key, row);
    }
    Ok(queued)
}

/// Finds the current head of a filter's queue, and drops the oldest messages if the queue is still too long.
/// Messages finished out of order still count toward the length, because finding them would cost more than it
/// saves.
fn make_room(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    row: &mut QueueRow,
) -> Result<(), ReadError> {
    let limit = transaction.limits.queue_messages.max(1);
    let mut enough = limit;
    let to = keys::queued(tenant, row.number, Position(u64::MAX));
    // The first row usually shows that nothing needs to be dropped.
    for rows in [1, STEP_ROWS] {
        let from = keys::queued(tenant, row.number, row.first);
        for (key, bytes) in transaction.scan(&from, &to, rows)? {
            row.first = keys::last_number(&key)?;
            row.before = decode_row(&key, &bytes)?;
            if row.count - row.before <= enough {
                return Ok(());
            }
            enough = limit - limit / EVICTION_DIVISOR;
            release(transaction, tenant, row.first, |queued| queued.filter == row.number)?;
            transaction.usage(tenant)?.dropped += 1;
        }
    }
    Ok(())
}
