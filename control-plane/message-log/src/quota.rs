//! Quotas: the limits in force, and how the leader derives them from the settings and the replicas' disks.
//!
//! Four mechanisms bound the message log:
//!
//! 1. Once a tenant exceeds its quota, the leader evicts from its largest offline or stalled queues
//!    ([`crate::query::evictions`]). That takes a scan of all queues, so it runs outside `apply`.
//! 2. `apply` decides from one queue alone whether that queue is full (`TenantQuota::allowance`). This
//!    enforces the `reject` policy, and bounds the overshoot while the leader's evictions are in flight.
//! 3. `apply` stops the growth of the log when [`ClusterQuotas::disk_room`] is used up, regardless of the
//!    quotas.
//! 4. Well before that, `apply` refuses new sessions and subscriptions of a tenant whose
//!    [`TenantUsage::session_bytes`] exceed its share of that room.

use minicbor::{Decode, Encode};
use revoq_credentials::settings::quota::{
    QueueOverflowPolicy, QuotaSettings, RETAINED_MESSAGES_DEFAULT, SESSIONS_DEFAULT,
};

/// The bytes charged for each stored message in addition to its encoding: its keys, queue entries and timer.
pub const MESSAGE_OVERHEAD: u64 = 128;
/// The lowest automatic total, so that messages keep flowing to connected clients on a full disk.
const TOTAL_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// Returns the bytes charged for a message of this encoded length.
pub(crate) fn cost(len: usize) -> u64 {
    len as u64 + MESSAGE_OVERHEAD
}

/// The usage counters of a tenant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct TenantUsage {
    /// The number of sessions, including those of connected clients.
    #[n(0)]
    pub sessions: u64,
    /// The number of queued messages.
    #[n(1)]
    pub queued: u64,
    /// The total size of queued messages, in bytes.
    #[n(2)]
    pub queued_bytes: u64,
    /// The number of retained messages.
    #[n(3)]
    pub retained: u64,
    /// The total size of retained messages, in bytes.
    #[n(4)]
    pub retained_bytes: u64,
    /// The total number of messages evicted or rejected because of a limit.
    #[n(5)]
    pub dropped: u64,
    /// The total number of messages that expired while queued.
    #[n(6)]
    pub expired: u64,
    /// Absent until a session is counted, and incomplete until [`crate::query::are_sessions_counted`].
    #[n(7)]
    pub offline: Option<OfflineSessionCounts>,
    /// The bytes charged for sessions, with their wills and subscriptions. Absent until one is charged.
    #[n(8)]
    pub session_bytes: Option<u64>,
}

/// The offline sessions of a tenant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct OfflineSessionCounts {
    /// The number of sessions.
    #[n(0)]
    pub sessions: u64,
    /// The number of their subscriptions.
    #[n(1)]
    pub subscriptions: u64,
}

impl TenantUsage {
    /// The bytes charged for queued messages.
    #[must_use]
    pub fn queue_usage(&self) -> u64 {
        self.queued_bytes + self.queued * MESSAGE_OVERHEAD
    }

    /// The bytes charged for retained messages.
    #[must_use]
    pub fn retained_usage(&self) -> u64 {
        self.retained_bytes + self.retained * MESSAGE_OVERHEAD
    }

    /// The bytes charged for all messages.
    #[must_use]
    pub fn usage(&self) -> u64 {
        self.queue_usage() + self.retained_usage()
    }
}

/// The limits of one tenant. Sizes include [`MESSAGE_OVERHEAD`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct TenantQuota {
    /// The policy for full queues.
    #[n(0)]
    pub overflow: QueueOverflowPolicy,
    /// The total size of queued messages.
    #[n(1)]
    pub queue_bytes: u64,
    /// The number of messages in one queue.
    #[n(2)]
    pub queue_messages: u64,
    /// The total size of retained messages.
    #[n(3)]
    pub retained_bytes: u64,
    /// The number of retained messages.
    #[n(4)]
    pub retained_messages: u64,
    /// The number of sessions, including those of connected clients.
    #[n(5)]
    pub sessions: u64,
}

impl TenantQuota {
    fn margin(&self) -> u64 {
        self.queue_bytes / 8
    }

    /// The usage to which the leader evicts. It is below the quota, so that evictions come in batches.
    pub(crate) fn target(&self) -> u64 {
        self.queue_bytes - self.queue_bytes / 16
    }

    /// The usage up to which no queue is full. With `drop-oldest`, the margin gives the leader time to evict.
    pub(crate) fn threshold(&self) -> u64 {
        match self.overflow {
            QueueOverflowPolicy::DropOldest => self.queue_bytes.saturating_add(self.margin()),
            QueueOverflowPolicy::Reject => self.queue_bytes,
        }
    }

    /// The size at which a queue is full while the tenant's `usage` is above the
    /// [threshold](TenantQuota::threshold).
    ///
    /// Offline and stalled queues cannot use up the allowance of a queue that is being consumed. With
    /// `reject`, offline and stalled queues share one margin. Each of them may hold up to half of what
    /// remains of that margin, so small queues are the last to become full.
    pub(crate) fn allowance(&self, usage: u64, is_consumed: bool) -> u64 {
        let margin = self.margin();
        let excess = usage.saturating_sub(self.queue_bytes);
        match (self.overflow, is_consumed) {
            (QueueOverflowPolicy::DropOldest, true) => self.threshold(),
            (QueueOverflowPolicy::Reject, true) if excess <= 2 * margin => self.threshold(),
            (QueueOverflowPolicy::DropOldest, false) | (QueueOverflowPolicy::Reject, true) => margin,
            (QueueOverflowPolicy::Reject, false) => margin.saturating_sub(excess) / 2,
        }
    }
}

/// The cluster's limits, as committed by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ClusterQuotas {
    /// The limits of a tenant that has no settings of its own.
    #[n(0)]
    pub defaults: TenantQuota,
    /// The limit for the messages of all tenants together. It is enforced through `share_bytes`.
    #[n(1)]
    pub total_bytes: u64,
    /// The max-min fair share of the total: no tenant may use more, and a tenant that uses less is
    /// unaffected.
    #[n(2)]
    pub share_bytes: u64,
    /// The number of bytes by which the stored messages may grow before a replica runs low on disk space.
    /// `apply` counts it down, and the leader corrects it from measurements.
    #[n(3)]
    pub disk_room: i64,
    /// `Some(true)` if several tenants share `disk_room`. Needs [`crate::UpgradeRule::SessionSpace`].
    #[n(4)]
    pub is_shared: Option<bool>,
}

/// The disk of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The free bytes beyond the credential store's reserve and the message log's working space.
    pub spare: u64,
    /// The size of the message log's files.
    pub used: u64,
}

impl DiskSpace {
    /// The space that the message log may occupy.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        self.spare.saturating_add(self.used)
    }
}

impl ClusterQuotas {
    /// Derives the limits from the cluster's settings, the replicas' disks and each tenant's usage. Small
    /// changes in the measurements leave the `previous` values in place, so that an idle log stays idle.
    #[must_use]
    pub fn derive(
        previous: Option<&ClusterQuotas>,
        settings: &QuotaSettings,
        disks: &[DiskSpace],
        tenants: &[TenantUsage],
    ) -> ClusterQuotas {
        let largest = |usage: fn(&TenantUsage) -> u64| tenants.iter().map(usage).max().unwrap_or(0);
        let mut usages: Vec<u64> = tenants.iter().map(TenantUsage::usage).collect();
        let sum = usages.iter().sum();
        // Rows take up to twice their size on disk, and tenants may overshoot their quotas.
        let sessions: u64 = tenants.iter().filter_map(|tenant| tenant.session_bytes).sum();
        let capacity = disks.iter().map(DiskSpace::capacity).min().unwrap_or(0);
        let space = capacity.saturating_sub(sessions.saturating_mul(2)) / 3;
        let total_bytes = settings.total_bytes.unwrap_or_else(|| {
            automatic(space.max(TOTAL_BYTES_MIN), previous.map(|old| old.total_bytes), sum)
        });
        let old = previous.map(|old| old.defaults);
        let defaults = TenantQuota {
            overflow: settings.overflow.unwrap_or_default(),
            queue_bytes: settings.queue_bytes.unwrap_or_else(|| {
                automatic(
                    total_bytes / 4 * 3,
                    old.map(|old| old.queue_bytes),
                    largest(TenantUsage::queue_usage),
                )
            }),
            queue_messages: settings.queue_messages.unwrap_or(u64::MAX),
            retained_bytes: settings.retained_bytes.unwrap_or_else(|| {
                automatic(
                    total_bytes / 4,
                    old.map(|old| old.retained_bytes),
                    largest(TenantUsage::retained_usage),
                )
            }),
            retained_messages: settings.retained_messages.unwrap_or(RETAINED_MESSAGES_DEFAULT),
            sessions: settings.sessions.unwrap_or(SESSIONS_DEFAULT),
        };
        let share = level(&mut usages, total_bytes)
            .unwrap_or_else(|| total_bytes - sum + largest(TenantUsage::usage));
        ClusterQuotas {
            defaults,
            total_bytes,
            share_bytes: with_hysteresis(share, previous.map(|old| old.share_bytes)),
            disk_room: disk_room(disks, previous.map(|old| old.disk_room)),
            is_shared: None,
        }
    }

    /// Returns the limits of a tenant with these settings and this usage.
    #[must_use]
    pub fn for_tenant(&self, own: &QuotaSettings, usage: &TenantUsage) -> TenantQuota {
        let defaults = &self.defaults;
        let share = self.share_bytes;
        // Retained messages cannot be evicted, and must not leave the queues without any space.
        let queue_share = share.saturating_sub(usage.retained_usage()).max(share / 8);
        TenantQuota {
            overflow: own.overflow.unwrap_or(defaults.overflow),
            queue_bytes: own.queue_bytes.unwrap_or(defaults.queue_bytes).min(queue_share),
            queue_messages: own.queue_messages.unwrap_or(defaults.queue_messages),
            retained_bytes: own.retained_bytes.unwrap_or(defaults.retained_bytes).min(share),
            retained_messages: own.retained_messages.unwrap_or(defaults.retained_messages),
            sessions: own.sessions.unwrap_or(defaults.sessions),
        }
    }
}

/// Returns an automatic limit. The limit is never lowered below 125% of `usage`, so that neither an upgrade
/// nor a smaller disk evicts anything.
fn automatic(derived: u64, previous: Option<u64>, usage: u64) -> u64 {
    let floor = previous.unwrap_or(u64::MAX).min(usage + usage / 4);
    with_hysteresis(derived.max(floor), previous)
}

fn with_hysteresis(value: u64, previous: Option<u64>) -> u64 {
    previous.filter(|previous| previous.abs_diff(value) <= value / 32).unwrap_or(value)
}

fn disk_room(disks: &[DiskSpace], previous: Option<i64>) -> i64 {
    let room = disks.iter().map(|disk| disk.spare / 2).min().unwrap_or(0);
    match previous {
        // An overdraft must be repaid, or it would be granted again with every measurement.
        Some(overdrawn) if room == 0 && overdrawn < 0 => overdrawn,
        _ => i64::try_from(with_hysteresis(room, previous.and_then(|old| old.try_into().ok())))
            .unwrap_or(i64::MAX),
    }
}

/// Returns the highest level such that `sizes`, each capped at it, fit in `budget`. `None` if they fit
/// uncapped.
pub(crate) fn level(sizes: &mut [u64], mut budget: u64) -> Option<u64> {
    sizes.sort_unstable();
    for (smaller, size) in sizes.iter().enumerate() {
        let level = budget / (sizes.len() - smaller) as u64;
        if *size > level {
            return Some(level);
        }
        budget -= size;
    }
    None
}
