//! Admission and eviction under quotas. [`crate::quota`] gives the overview.

use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_rows::{ReadError, Reader as _};

use super::{formats, queues};
use crate::backlog::{self, ConsumerState};
use crate::command::{EVICTED_QUEUES_MAX, EvictCommand};
use crate::records::{QueueMembership, QueueRow};
use crate::transaction::{EvictionBudget, LogEntryTransaction};
use crate::{Outcome, Position, TenantQuota, keys};

/// The maximum number of subscribers examined to decide whether a queue is being consumed.
const SUBSCRIBERS_CHECKED: usize = 8;
/// The number of lookups that cost as much as evicting one message.
const LOOKUPS_PER_EVICTION: usize = 4;
/// While disk space is low, a queue that is being consumed accepts messages until it reaches this size. Such
/// messages are usually deleted before they reach a table file.
const LOW_DISK_QUEUE_BYTES: u64 = 1024 * 1024;
/// The limit for all such queues together.
const LOW_DISK_OVERDRAFT: i64 = 8 * 1024 * 1024;
/// A full queue frees a sixteenth of its size at a time, up to this many bytes, because finding its oldest
/// message costs more than evicting it.
const BATCH_BYTES_MAX: u64 = 1024 * 1024;
/// A queue is measured at least once per this many messages, so that scans start after most of its deleted
/// entries.
const MEASURE_EVERY: u64 = 4096;
/// The number of queue entries read at a time.
const CHUNK: usize = 64;

/// The handling of a message that a queue rejects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueRejectionHandling {
    /// The publisher can be notified, so the message goes to all of its queues or to none: see [`rejects`].
    AllOrNone,
    /// No publisher can be notified, so only the rejecting queue misses the message.
    BestEffort,
    /// The message was queued already and takes no additional space, so no limit applies.
    Moved,
}

enum QueueQuotaVerdict {
    Fits,
    /// The message fits once the queue is reduced to this size.
    Evict {
        bytes: u64,
        messages: u64,
    },
    Reject,
}

/// Returns whether any of `queues` rejects a message, and if so counts the rejection.
pub(super) fn rejects(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    queues: &mut [(Vec<u8>, QueueRow)],
    cost: u64,
) -> Result<bool, ReadError> {
    let mut is_rejected = false;
    for (key, row) in queues {
        if matches!(verdict(transaction, tenant, row, cost)?, QueueQuotaVerdict::Reject) {
            row.counters().rejected += 1;
            transaction.put(key.clone(), row);
            is_rejected = true;
        }
    }
    if is_rejected {
        transaction.count_rejected(tenant)?;
    }
    Ok(is_rejected)
}

/// Adds a message to those of `queues` that accept it, and returns them.
pub(super) fn enqueue(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    position: Position,
    queues: Vec<(Vec<u8>, QueueRow)>,
    cost: u64,
    admission: QueueRejectionHandling,
) -> Result<Vec<QueueMembership>, ReadError> {
    let mut queued = Vec::with_capacity(queues.len());
    for (key, mut row) in queues {
        match (verdict(transaction, tenant, &mut row, cost)?, admission) {
            (QueueQuotaVerdict::Reject, QueueRejectionHandling::BestEffort) => {
                row.counters().rejected += 1;
                transaction.put(key, &row);
                transaction.count_rejected(tenant)?;
                continue;
            }
            (
                QueueQuotaVerdict::Evict { bytes, messages },
                QueueRejectionHandling::AllOrNone | QueueRejectionHandling::BestEffort,
            ) => {
                let mut budget = transaction.eviction_budget;
                let is_enough = |row: &QueueRow, _| row.bytes() <= bytes && row.messages() <= messages;
                evict_oldest(transaction, tenant, &mut row, &mut budget, is_enough)?;
                transaction.eviction_budget = budget;
            }
            _ => {}
        }
        let entry = row.push(cost, transaction.time);
        transaction.put(keys::queued(tenant, row.number, position), &entry);
        queued.push(QueueMembership { filter: row.number, only: row.only });
        transaction.put_queue(key, row);
    }
    Ok(queued)
}

fn verdict(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    row: &mut QueueRow,
    cost: u64,
) -> Result<QueueQuotaVerdict, ReadError> {
    let Some(quota) = transaction.quota(tenant)? else { return Ok(QueueQuotaVerdict::Fits) };
    // The row's own figures are upper bounds, and usually show that the message fits.
    let is_measured = row.counters.is_some() && !row.count.is_multiple_of(MEASURE_EVERY);
    if is_measured
        && matches!(compare(transaction, tenant, &quota, row, Some(0), cost)?, QueueQuotaVerdict::Fits)
    {
        return Ok(QueueQuotaVerdict::Fits);
    }
    let oldest = backlog::measure(transaction, tenant, row)?;
    if oldest.is_none() {
        row.first = row.first.max(Position::new(transaction.last().index(), 0));
    }
    compare(transaction, tenant, &quota, row, oldest, cost)
}

/// Compares a queue with the limits. `oldest` is when its oldest message was enqueued.
fn compare(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    quota: &TenantQuota,
    row: &QueueRow,
    oldest: Option<u64>,
    cost: u64,
) -> Result<QueueQuotaVerdict, ReadError> {
    let usage = transaction.usage(tenant)?.queue_usage();
    let is_over_quota = usage + cost > quota.threshold();
    let is_disk_low = !transaction.fits_on_disk(cost, 0);
    let is_consumed = (is_over_quota || is_disk_low)
        && backlog::consumers(transaction, tenant, row, oldest, transaction.time, SUBSCRIBERS_CHECKED)?
            .contains(&ConsumerState::Consuming);
    let size = row.bytes();
    let is_transient =
        is_consumed && size <= LOW_DISK_QUEUE_BYTES && transaction.fits_on_disk(cost, LOW_DISK_OVERDRAFT);
    if cost > quota.queue_bytes || (is_disk_low && !is_transient) {
        return Ok(QueueQuotaVerdict::Reject);
    }
    let is_too_large = is_over_quota && size + cost > quota.allowance(usage, is_consumed);
    let limit = quota.queue_messages.max(1);
    let is_too_long = row.messages() >= limit;
    Ok(match quota.overflow {
        _ if !is_too_large && !is_too_long => QueueQuotaVerdict::Fits,
        QueueOverflowPolicy::Reject => QueueQuotaVerdict::Reject,
        QueueOverflowPolicy::DropOldest => {
            let batch = cost.max((size / 16).min(BATCH_BYTES_MAX));
            QueueQuotaVerdict::Evict {
                bytes: if is_too_large { size.saturating_sub(batch) } else { u64::MAX },
                messages: if is_too_long { limit - limit / 8 - 1 } else { u64::MAX },
            }
        }
    })
}

/// Runs one step of [`crate::LogCommand::Evict`].
pub(super) fn evict(
    transaction: &mut LogEntryTransaction<'_>,
    evict: &EvictCommand,
) -> Result<Outcome, ReadError> {
    let EvictCommand { tenant, keep_bytes, queues } = evict;
    let mut budget = EvictionBudget::FULL;
    for queue in queues.iter().take(EVICTED_QUEUES_MAX) {
        let Some(key) = keys::of_queue(tenant, &queue.0) else { return Ok(Outcome::Unknown) };
        let Some(mut row) = transaction.queue(&key)? else { continue };
        // The settings or the usage may have changed since the leader selected the queue.
        let quota =
            transaction.quota(tenant)?.filter(|quota| quota.overflow == QueueOverflowPolicy::DropOldest);
        let Some(target) = quota.map(|quota| quota.target()) else { break };
        if transaction.usage(tenant)?.queue_usage() <= target {
            break;
        }
        backlog::measure(transaction, tenant, &mut row)?;
        let is_enough = |row: &QueueRow, usage| row.bytes() <= *keep_bytes || usage <= target;
        evict_oldest(transaction, tenant, &mut row, &mut budget, is_enough)?;
        transaction.put(key, &row);
        if budget.is_spent() {
            return Ok(Outcome::More);
        }
    }
    Ok(Outcome::Done)
}

/// Evicts the oldest messages of a measured queue until it is empty, the budget is spent, or `is_enough`
/// holds for the queue and the tenant's usage.
fn evict_oldest(
    transaction: &mut LogEntryTransaction<'_>,
    tenant: &str,
    row: &mut QueueRow,
    budget: &mut EvictionBudget,
    is_enough: impl Fn(&QueueRow, u64) -> bool,
) -> Result<(), ReadError> {
    while !budget.is_spent() {
        let (from, to) = row.range(tenant);
        let entries = transaction.scan(&from, &to, CHUNK)?;
        for (key, entry) in &entries {
            row.begin_at(key, entry)?;
            if budget.is_spent() || is_enough(row, transaction.usage(tenant)?.queue_usage()) {
                return Ok(());
            }
            let rows_before = transaction.step_rows;
            let (_, len) =
                queues::remove(transaction, tenant, row.first, |queued| queued.filter == row.number)?;
            // The message was also looked up in each of its other queues.
            let lookups = (transaction.step_rows - rows_before) / LOOKUPS_PER_EVICTION;
            let extra = if lookups > 0 && !formats::has_unbounded_steps(transaction)? { lookups } else { 0 };
            *budget = EvictionBudget {
                messages: budget.messages.saturating_sub(1 + extra),
                bytes: budget.bytes.saturating_sub(len as u64),
            };
            row.counters().evicted += 1;
            transaction.count_evicted(tenant)?;
            // The next scan need not step over this deletion.
            row.first = Position(row.first.0 + 1);
        }
        if entries.len() < CHUNK {
            row.clear();
            break;
        }
    }
    Ok(())
}
