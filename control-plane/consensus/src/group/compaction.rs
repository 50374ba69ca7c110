//! Limits the size of a group's log.
//!
//! Every replica compacts its log at fixed intervals and retains one interval of entries. The leader retains
//! more for a lagging follower, as long as that is much cheaper than a snapshot. Without these extra entries,
//! a follower could never catch up after a long snapshot transfer: the entries that follow the snapshot would
//! be gone.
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

/// Compacts and purges the log until the group stops.
pub(crate) async fn run_compaction(group: WeakGroup, log_size: Arc<LogSize>, interval: LogBytesAndEntries) {
    let mut is_deferred = false;
    loop {
        let is_due = tokio::select! {
            () = log_size.wait_for_growth(interval) => true,
            () = sleep(PURGE_RETRY), if is_deferred => false,
        };
        let Some(group) = Group::upgrade(&group).filter(|group| group.running().is_ok()) else { return };
        if is_due && group.compact_and_wait().await.is_none() {
            continue;
        }
        let Some(last) = group.last_purgeable(interval) else { continue };
        let needed = group.first_needed(last).await;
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

    /// Returns the first index up to `last` that is worth retaining for a follower.
    async fn first_needed(&self, last: u64) -> Option<u64> {
        let mut needed = self.next_indexes();
        needed.retain(|next| *next <= last);
        if needed.is_empty() {
            return None;
        }
        let store = Arc::clone(&self.shared_state().store);
        // If the disk is low or cannot be measured, the follower gets a snapshot instead.
        let allowance = spawn_blocking(move || {
            store.shared.disk().ok().filter(|disk| !disk.is_low())?;
            Some(store.state_row_bytes().ok()? / 2)
        });
        let allowance = allowance.await.ok()??;
        needed.into_iter().filter(|next| self.log_size().bytes_from(*next) <= allowance).min()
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
