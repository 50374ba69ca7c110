//! Queries on quotas: the limits in force, the largest queues, and the selection of queues to evict from.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::settings::quota::{QueueOverflowPolicy, QuotaSettings};
use revoq_rows::{ReadError, Reader, decode_row};

use super::{each_with_prefix, occupied, row, tenant_usage};
use crate::backlog::{self, ConsumerState};
use crate::command::{EVICTED_QUEUES_MAX, EvictCommand, QueueId};
use crate::quota::level;
use crate::records::{QueueRow, SessionRow, SharedSubscriptionRow, SubscriptionRow};
use crate::{ClusterQuotas, Position, TenantQuota, keys};

/// The approximate maximum size of an [`EvictCommand`], in bytes.
const EVICT_BYTES_MAX: usize = 64 * 1024;

/// The messages that a queue has lost to a quota.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DropCounts {
    /// Queued messages that were removed before delivery.
    pub evicted: u64,
    /// Messages that were not queued.
    pub rejected: u64,
}

/// A queue, as shown to administrators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueInfo {
    /// The topic filter.
    pub filter: String,
    /// Whether the queue holds the retained messages that were read for a new subscription.
    pub is_retained: bool,
    /// The number of sessions that read the queue.
    pub subscribers: u64,
    /// The device and client ID, if exactly one session reads the queue.
    pub client: Option<(String, String)>,
    /// The worst state among the queue's subscribers.
    pub consumer: ConsumerState,
    /// The number of messages, including finished ones that are newer than the oldest queued message.
    pub messages: u64,
    /// The bytes charged for those messages.
    pub bytes: u64,
    /// The messages lost since the queue was created.
    pub drops: DropCounts,
}

/// A queue with its current size.
struct MeasuredQueue {
    key: Vec<u8>,
    row: QueueRow,
    oldest: Option<u64>,
}

impl MeasuredQueue {
    fn consumer(&self, reader: &dyn Reader, tenant: &str, time: u64) -> Result<ConsumerState, ReadError> {
        // A whole fleet may share the queue, and the first offline subscriber decides.
        let mut limit = 64;
        loop {
            let states = backlog::consumers(reader, tenant, &self.row, self.oldest, time, limit)?;
            let worst = states.iter().copied().max().unwrap_or(ConsumerState::Offline);
            if worst == ConsumerState::Offline || states.len() < limit {
                return Ok(worst);
            }
            limit *= 16;
        }
    }
}

impl QueueRow {
    pub(crate) fn drops(&self) -> DropCounts {
        self.counters.map_or(DropCounts::default(), |tally| DropCounts {
            evicted: tally.evicted,
            rejected: tally.rejected,
        })
    }
}

/// Returns the committed limits, or `None` before the first [`crate::LogCommand::SetQuotas`].
///
/// # Errors
/// Fails if a row cannot be read, as do the functions below.
pub fn quotas(reader: &dyn Reader) -> Result<Option<ClusterQuotas>, ReadError> {
    row(reader, &keys::quotas())
}

/// Returns the limits of a tenant.
pub fn quota(reader: &dyn Reader, tenant: &str) -> Result<Option<TenantQuota>, ReadError> {
    let Some(quotas) = quotas(reader)? else { return Ok(None) };
    let own = row(reader, &keys::quota_settings(tenant))?.unwrap_or_default();
    Ok(Some(quotas.for_tenant(&own, &tenant_usage(reader, tenant)?)))
}

/// Returns the committed settings of each tenant that overrides the cluster's settings.
pub fn quota_settings(reader: &dyn Reader) -> Result<BTreeMap<String, QuotaSettings>, ReadError> {
    let below = keys::quota_settings("");
    let skip = below.len();
    let mut all = BTreeMap::new();
    each_with_prefix(reader, below, |key, bytes| {
        all.insert(String::from_utf8_lossy(&key[skip..]).into_owned(), decode_row(key, bytes)?);
        Ok(true)
    })?;
    Ok(all)
}

/// Whether a tenant exceeds its quota and allows eviction.
pub fn needs_eviction(reader: &dyn Reader, tenant: &str) -> Result<bool, ReadError> {
    let usage = tenant_usage(reader, tenant)?.queue_usage();
    Ok(quota(reader, tenant)?.is_some_and(|quota| evicts(&quota, usage)))
}

fn evicts(quota: &TenantQuota, usage: u64) -> bool {
    quota.overflow == QueueOverflowPolicy::DropOldest && usage > quota.queue_bytes
}

/// Returns those of a tenant's `limit` largest queues that another quota would trim. Each comes with the number of messages
/// that it would lose, if they had equal sizes.
pub fn trimmed_by(
    reader: &dyn Reader,
    tenant: &str,
    quota: TenantQuota,
    time: u64,
    limit: usize,
) -> Result<Vec<(QueueInfo, u64)>, ReadError> {
    let levels = levels(reader, tenant, quota, time)?.unwrap_or_default();
    let is_counted = quota.overflow == QueueOverflowPolicy::DropOldest
        && tenant_usage(reader, tenant)?.queued > quota.queue_messages;
    if levels == [None; 2] && !is_counted {
        return Ok(Vec::new());
    }
    let lost = |queue: &QueueInfo| {
        let level = levels[usize::from(queue.consumer == ConsumerState::Consuming)].unwrap_or(u64::MAX);
        let kept = level / (queue.bytes / queue.messages.max(1)).max(1);
        queue.messages.saturating_sub(kept.min(quota.queue_messages))
    };
    let queues = largest_queues(reader, tenant, time, limit)?.into_iter();
    Ok(queues
        .map(|queue| (lost(&queue), queue))
        .filter(|(lost, _)| *lost > 0)
        .map(|(lost, queue)| (queue, lost))
        .collect())
}

/// Calls `each` with the commands that bring a tenant back within its quota at log time `time`.
///
/// Offline and stalled queues are trimmed to a common size, so the largest queues lose the most and small
/// queues lose nothing. Queues that are being consumed are trimmed in the same way, but only once they leave
/// less than an eighth of the quota for the offline and stalled queues.
pub fn evictions(
    reader: &dyn Reader,
    tenant: &str,
    time: u64,
    mut each: impl FnMut(EvictCommand),
) -> Result<(), ReadError> {
    let Some(quota) = quota(reader, tenant)? else { return Ok(()) };
    let Some(levels) = levels(reader, tenant, quota, time)? else { return Ok(()) };
    let mut batches = levels.map(|level| {
        (
            EvictCommand {
                tenant: tenant.to_owned(),
                keep_bytes: level.unwrap_or(u64::MAX),
                queues: Vec::new(),
            },
            0,
        )
    });
    let lowest = levels.into_iter().flatten().min().unwrap_or(u64::MAX);
    each_queue(reader, tenant, EmptyQueues::MaySkip, |queue| {
        if queue.row.bytes() <= lowest {
            return Ok(());
        }
        let is_consumed = queue.consumer(reader, tenant, time)? == ConsumerState::Consuming;
        let (batch, bytes) = &mut batches[usize::from(is_consumed)];
        if queue.row.bytes() > batch.keep_bytes {
            *bytes += queue.key.len();
            batch.queues.push(QueueId(queue.key[tenant.len() + 1..].to_vec()));
        }
        if batch.queues.len() == EVICTED_QUEUES_MAX || *bytes > EVICT_BYTES_MAX {
            let queues = std::mem::take(&mut batch.queues);
            each(EvictCommand { queues, ..batch.clone() });
            *bytes = 0;
        }
        Ok(())
    })?;
    batches.into_iter().map(|(batch, _)| batch).filter(|batch| !batch.queues.is_empty()).for_each(each);
    Ok(())
}

/// Returns two target sizes: for offline or stalled queues, and for queues that are being consumed.
fn levels(
    reader: &dyn Reader,
    tenant: &str,
    quota: TenantQuota,
    time: u64,
) -> Result<Option<[Option<u64>; 2]>, ReadError> {
    let usage = tenant_usage(reader, tenant)?.queue_usage();
    if !evicts(&quota, usage) {
        return Ok(None);
    }
    let mut idle = Vec::new();
    let mut consumed = Vec::new();
    each_queue(reader, tenant, EmptyQueues::MaySkip, |queue| {
        if queue.oldest.is_some() {
            match queue.consumer(reader, tenant, time)? {
                ConsumerState::Consuming => consumed.push(queue.row.bytes()),
                ConsumerState::Stalled | ConsumerState::Offline => idle.push(queue.row.bytes()),
            }
        }
        Ok(())
    })?;
    let idle_bytes: u64 = idle.iter().sum();
    let consumed_bytes: u64 = consumed.iter().sum();
    // A message in several queues counts toward each of them, but only once toward the usage.
    let budget =
        u128::from(quota.target()) * u128::from(usage.max(idle_bytes + consumed_bytes)) / u128::from(usage);
    let budget = u64::try_from(budget).unwrap_or(u64::MAX);
    let idle_budget = budget.saturating_sub(consumed_bytes).max(budget / 8);
    Ok(Some([level(&mut idle, idle_budget), level(&mut consumed, budget - idle_bytes.min(idle_budget))]))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum EmptyQueues {
    Include,
    MaySkip,
}

fn each_queue(
    reader: &dyn Reader,
    tenant: &str,
    empty: EmptyQueues,
    mut each: impl FnMut(MeasuredQueue) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    let mut measure = |key: &[u8], mut row: QueueRow| {
        let oldest = backlog::measure(reader, tenant, &mut row)?;
        each(MeasuredQueue { key: key.to_vec(), row, oldest })
    };
    for table in keys::queue_tables(tenant) {
        if empty == EmptyQueues::MaySkip && table == keys::filters(tenant) {
            occupied::each_filter(reader, tenant, &mut measure)?;
        } else {
            each_with_prefix(reader, table, |key, bytes| {
                measure(key, decode_row(key, bytes)?).map(|()| true)
            })?;
        }
    }
    Ok(())
}

/// Returns up to `limit` queues of a tenant that hold or have lost messages, largest first.
pub fn largest_queues(
    reader: &dyn Reader,
    tenant: &str,
    time: u64,
    limit: usize,
) -> Result<Vec<QueueInfo>, ReadError> {
    let mut largest = Vec::new();
    let cut = |largest: &mut Vec<MeasuredQueue>| {
        largest.sort_by_key(|queue| Reverse(queue.row.bytes()));
        largest.truncate(limit);
    };
    each_queue(reader, tenant, EmptyQueues::Include, |queue| {
        if queue.oldest.is_some() || queue.row.drops() != DropCounts::default() {
            largest.push(queue);
        }
        if largest.len() > limit.saturating_mul(2) {
            cut(&mut largest);
        }
        Ok(())
    })?;
    cut(&mut largest);
    let clients = clients(reader, tenant, largest.iter().filter_map(|queue| queue.row.only).collect())?;
    let describe = |queue: &MeasuredQueue| -> Result<QueueInfo, ReadError> {
        let client = queue.row.only.and_then(|only| clients.get(&only));
        // A session that has been offline since before `UpgradeRule::Quotas` has no recorded activity.
        let is_offline = client.is_some_and(|(_, is_connected)| !is_connected);
        let (filter, is_retained) = filter_of(reader, tenant, &queue.key)?;
        Ok(QueueInfo {
            filter,
            is_retained,
            subscribers: queue.row.subscribers,
            client: client.map(|(name, _)| name.clone()),
            consumer: if is_offline {
                ConsumerState::Offline
            } else {
                queue.consumer(reader, tenant, time)?
            },
            messages: queue.row.messages(),
            bytes: queue.row.bytes(),
            drops: queue.row.drops(),
        })
    };
    largest.iter().map(describe).collect()
}

/// The device and client ID of each session, and whether it is connected.
type ClientsBySession = BTreeMap<Position, ((String, String), bool)>;

fn clients(
    reader: &dyn Reader,
    tenant: &str,
    mut wanted: BTreeSet<Position>,
) -> Result<ClientsBySession, ReadError> {
    let mut found = ClientsBySession::new();
    each_with_prefix(reader, keys::sessions(tenant), |key, bytes| {
        let session: SessionRow = decode_row(key, bytes)?;
        if wanted.remove(&session.number) {
            let client = keys::client(key)?;
            let name = (client.device.to_owned(), client.id.to_owned());
            found.insert(session.number, (name, session.holder.is_some()));
        }
        Ok(!wanted.is_empty())
    })?;
    Ok(found)
}

/// Returns the topic filter of the queue row with this key, and whether the queue holds retained messages.
fn filter_of(reader: &dyn Reader, tenant: &str, key: &[u8]) -> Result<(String, bool), ReadError> {
    let rest = &key[tenant.len() + 2..];
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(match (keys::table(key), rest.split_first_chunk::<8>()) {
        (Some(b'T'), Some((_, filter))) => (text(filter), true),
        (Some(b'B'), Some((group, _))) => {
            let group =
                row::<SharedSubscriptionRow>(reader, &keys::group(tenant, u64::from_be_bytes(*group)))?;
            (group.unwrap_or_default().filter, false)
        }
        _ => (text(rest), false),
    })
}

/// Returns the messages that the queues of a session's subscriptions have lost since it subscribed. If
/// several sessions share a queue, this includes messages that the session had received before they were
/// evicted.
pub fn drops(reader: &dyn Reader, tenant: &str, session: Position) -> Result<DropCounts, ReadError> {
    let below = keys::subscriptions(tenant, session);
    let skip = below.len();
    let mut sum = DropCounts::default();
    each_with_prefix(reader, below, |key, bytes| {
        let subscription: SubscriptionRow = decode_row(key, bytes)?;
        let Some(number) = subscription.filter else { return Ok(true) };
        let filter = String::from_utf8_lossy(&key[skip..]);
        let queue = match subscription.group {
            Some(group) => keys::member(tenant, group, number),
            None => keys::filter(tenant, &filter),
        };
        let fetched = keys::fetched(tenant, session, &filter);
        for (key, (evicted, rejected)) in
            [(queue, subscription.drops_before.unwrap_or_default()), (fetched, (0, 0))]
        {
            let drops = row::<QueueRow>(reader, &key)?.map_or_default(|row| row.drops());
            sum.evicted += drops.evicted.saturating_sub(evicted);
            sum.rejected += drops.rejected.saturating_sub(rejected);
        }
        Ok(true)
    })?;
    Ok(sum)
}
