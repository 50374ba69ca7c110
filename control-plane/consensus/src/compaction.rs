//! The background task that limits the size of a group's log in bytes.
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver as _;

use crate::group::{Group, Inner};
use crate::log_size::LogSize;
use crate::machine::Machine;
use crate::types::TypeConfig;

/// How long to wait for a compaction before requesting another. A request has no effect if nothing was
/// committed since the last compaction.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Compacts the log after every `bytes_max` of appended entries, and retains that many bytes for lagging
/// followers.
pub(crate) async fn run_compaction<M: Machine>(
    group: Weak<Inner<M>>,
    log_size: Arc<LogSize>,
    bytes_max: u64,
) {
    let mut appended = log_size.appended();
    let mut compacted = 0;
    loop {
        let due = appended.wait_for(|total| total - compacted >= bytes_max).await.map(|total| *total);
        let (Ok(total), Some(group)) = (due, Group::upgrade(&group)) else { return };
        if group.running().is_err() {
            return;
        }
        let Some(durable) = group.compact_and_wait().await else { continue };
        compacted = total;
        let Some(last) = log_size.last_before(bytes_max).map(|last| last.min(durable)) else { continue };
        if group.raft().trigger().purge_log(last).await.is_err() {
            return;
        }
        // openraft does not purge entries that it is sending to a replica, however far behind that replica
        // is. Failing those sends lets the purge proceed.
        log_size.mark_for_purge(last);
    }
}

impl<M: Machine> Group<M> {
    /// Triggers a compaction. Returns the index that it reached, or `None` if it made no progress.
    async fn compact_and_wait(&self) -> Option<u64> {
        let before = self.raft().metrics().borrow_watched().snapshot;
        let advanced = |now: &RaftMetrics<TypeConfig>| now.snapshot > before;
        self.compact().await.ok()?;
        let now = self.raft().wait(Some(COMPACTION_TIMEOUT)).metrics(advanced, "a compaction").await.ok()?;
        now.snapshot.map(|id| id.index)
    }
}
