//! Limits the size of a group's log.
//!
//! Every replica compacts its log at fixed intervals and retains one interval of entries. The leader retains
//! more for a lagging follower, as long as that is much cheaper than a snapshot. Without these extra entries,
//! a follower could never catch up after a long snapshot transfer: the entries that follow the snapshot would
//! be gone.
//!
//! Under a stream of messages that are soon acknowledged, the state stays smaller than that interval, so a snapshot is
//! cheap. The log is then purged almost completely before its write buffer fills, and most entries reach only the
//! write-ahead log.
use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver as _;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::{Group, WeakGroup};
use crate::log::size::{LogBytesAndEntries, LogSize};
use crate::store::WriteBackUsage;
use crate::types::TypeConfig;

/// How long to wait for a compaction before requesting another.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between attempts to purge entries that are retained for a follower.
const PURGE_RETRY: Duration = Duration::from_secs(1);
/// How long an append request waits for earlier entries to be applied. The leader cannot purge meanwhile.
const LOG_SPACE_TIMEOUT: Duration = Duration::from_millis(500);
/// With a smaller write buffer, early purges would be too frequent to save any work.
const EARLY_PURGE_BUFFER_MIN: usize = 16 * 1024 * 1024;

/// When the log is compacted, and how much of it is then kept.
struct PurgePolicy {
    interval: LogBytesAndEntries,
    retained: LogBytesAndEntries,
    /// How far a follower may lag and still get entries instead of a snapshot.
    lag_bytes_max: u64,
}

/// Compacts and purges the log until the group stops.
pub(crate) async fn run_compaction(group: WeakGroup, log_size: Arc<LogSize>, interval: LogBytesAndEntries) {
    let mut is_deferred = false;
    let mut policy = PurgePolicy { interval, retained: interval, lag_bytes_max: 0 };
    if let Some(group) = Group::upgrade(&group) {
        policy = group.purge_policy().await;
    }
    loop {
        let is_due = tokio::select! {
            () = log_size.wait_for_growth(policy.interval) => true,
            () = sleep(PURGE_RETRY), if is_deferred => false,
        };
        let Some(group) = Group::upgrade(&group).filter(|group| group.running().is_ok()) else { return };
        if is_due && group.compact_and_wait().await.is_none() {
            continue;
        }
        policy = group.purge_policy().await;
        let Some(last) = group.last_purgeable(policy.retained) else { continue };
        let needed = group.first_needed(last, policy.lag_bytes_max);
        is_deferred = needed.is_some();
        let Some(last) = needed.map_or(Some(last), |needed| needed.checked_sub(1)) else { continue };
        if group.raft().trigger().purge_log(last).await.is_err() {
            return;
        }
        // openraft does not purge entries that it is sending to a replica, however far behind that replica
        // is. Failing those sends lets the purge proceed.
        log_size.mark_for_purge(last);
    }
}

impl Group {
    /// Returns the state of the write-back buffer, which each compaction flushes.
    #[must_use]
    pub fn write_back_usage(&self) -> WriteBackUsage {
        self.shared_state().store.write_back_usage()
    }

    /// Returns how much the log grows between compactions.
    pub(crate) fn compaction_interval(&self) -> LogBytesAndEntries {
        let by_disk = || self.shared_state().store.shared.tuning.log_bytes();
        let bytes = self.config().log_bytes_max.unwrap_or_else(by_disk);
        LogBytesAndEntries { bytes: bytes.max(1), entries: self.config().snapshot_logs.max(1) }
    }

    /// Waits until at most one compaction interval of committed entries is unapplied, and returns false if
    /// that takes too long. A follower that appended faster than it applies could never purge its log.
    pub(crate) async fn wait_for_log_space(&self) -> bool {
        let Some(last) = self.log_size().last_before(self.compaction_interval().bytes) else { return true };
        let committed = self.raft().metrics().borrow_watched().local_committed.map_or(0, |id| id.index);
        self.wait_applied(last.min(committed), LOG_SPACE_TIMEOUT).await.is_ok()
    }

    /// Flushes the state, so that the applied entries can be purged. Returns `None` if it made no progress.
    async fn compact_and_wait(&self) -> Option<()> {
        let before = self.raft().metrics().borrow_watched().snapshot;
        // A request has no effect unless something was applied since the last compaction.
        let mut applied = self.applied();
        let has_applied = applied.wait_for(|applied| *applied > before.map_or(0, |id| id.index));
        timeout(COMPACTION_TIMEOUT, has_applied).await.ok()?.ok()?;
        self.log_size().reset_growth();
        self.compact().await.ok()?;
        let advanced = |now: &RaftMetrics<TypeConfig>| now.snapshot > before;
        self.raft().wait(Some(COMPACTION_TIMEOUT)).metrics(advanced, "a compaction").await.ok().map(drop)
    }

    /// Returns the last index that is compacted and older than the `retained` amount.
    fn last_purgeable(&self, retained: LogBytesAndEntries) -> Option<u64> {
        let compacted = self.raft().metrics().borrow_watched().snapshot?.index;
        let last =
            self.log_size().last_before(retained.bytes).max(compacted.checked_sub(retained.entries))?;
        Some(last.min(compacted))
    }

    async fn purge_policy(&self) -> PurgePolicy {
        let store = Arc::clone(&self.shared_state().store);
        let measured = spawn_blocking(move || {
            store.shared.disk().ok().filter(|disk| !disk.is_low())?;
            store.state_row_bytes().ok()
        });
        let interval = self.compaction_interval();
        let tuning = &self.shared_state().store.shared.tuning;
        let may_purge_early = tuning.budget.write_back
            && self.config().log_bytes_max.is_none()
            && tuning.log_buffer_bytes() >= EARLY_PURGE_BUFFER_MIN;
        match measured.await.ok().flatten() {
            Some(state_bytes) if may_purge_early && state_bytes < interval.bytes => PurgePolicy {
                // The rest of the buffer takes the entries that arrive during the compaction.
                interval: LogBytesAndEntries { bytes: tuning.log_buffer_bytes() as u64 * 5 / 8, ..interval },
                retained: LogBytesAndEntries { bytes: interval.bytes / 32, ..interval },
                lag_bytes_max: interval.bytes,
            },
            // If the disk is low or cannot be measured, a lagging follower gets a snapshot.
            state_bytes => {
                PurgePolicy { interval, retained: interval, lag_bytes_max: state_bytes.unwrap_or(0) / 2 }
            }
        }
    }

    /// Returns the first index up to `last` that is worth retaining for a follower.
    fn first_needed(&self, last: u64, lag_bytes_max: u64) -> Option<u64> {
        let is_worth_it = |next: &u64| *next <= last && self.log_size().bytes_from(*next) <= lag_bytes_max;
        self.next_indexes().into_iter().filter(is_worth_it).min()
    }

    /// Returns the next index to send to each follower that can continue from the log, or will be able to
    /// after its current snapshot. Empty unless this replica is the leader.
    fn next_indexes(&self) -> Vec<u64> {
        let first = self.log_size().first_retained();
        let replication = self.raft().metrics().borrow_watched().replication.clone().unwrap_or_default();
        let next = replication.into_iter().map(|(node, matched)| {
            let after_snapshot = self.transfers().index_sent_to(node).map(|index| index + 1);
            let next = matched.map(|id| id.index + 1).max(after_snapshot.filter(|next| *next >= first));
            // A follower that has not responded to this leader may need any entry.
            next.unwrap_or(first)
        });
        next.filter(|next| *next >= first).collect()
    }
}
