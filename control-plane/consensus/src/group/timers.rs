//! Sends heartbeats, and enables openraft's timer only when an election may be near.
//!
//! That timer fires five times per heartbeat interval on every replica, although a healthy follower has no use
//! for it.
use std::sync::Weak;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use tokio::time::sleep;

use super::{Group, GroupInner};
use crate::machine::Machine;
use crate::types::TypeConfig;

/// Runs until the replica stops.
pub(super) async fn run_timers<M: Machine>(group: Weak<GroupInner<M>>) {
    let Some(mut metrics) = Group::upgrade(&group).map(|group| group.raft().server_metrics()) else { return };
    while let Some(group) = Group::upgrade(&group) {
        let now = metrics.borrow_watched().clone();
        let pause = match now.state {
            ServerState::Leader => group.send_heartbeats(&now).await,
            _ => Some(group.check_leader_silence()),
        };
        drop(group);
        tokio::select! {
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

impl<M: Machine> Group<M> {
    /// Returns the time until the next heartbeat, or `None` if there is no other member.
    async fn send_heartbeats(&self, now: &RaftServerMetrics<TypeConfig>) -> Option<Duration> {
        self.raft().runtime_config().tick(false);
        now.membership_config.membership().nodes().find(|(node, _)| **node != self.config().node)?;
        self.raft().trigger().heartbeat().await.ok()?;
        Some(self.config().heartbeat)
    }

    /// Enables the timer once the leader has been silent for the minimum election timeout, before which no
    /// election can start. Returns the time until the next check.
    fn check_leader_silence(&self) -> Duration {
        let timeout = self.config().election_min;
        let remaining = timeout.checked_sub(self.inner.last_append.lock().elapsed());
        self.raft().runtime_config().tick(remaining.is_none());
        remaining.unwrap_or(timeout)
    }
}
