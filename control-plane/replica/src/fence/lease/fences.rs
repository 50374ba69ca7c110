//! A fence as a stream of updates, at the leader.
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{Stream, unfold};
use revoq_lease::{FenceStatus, LeaseTracker, MonotonicTime, NodeFenceStatus};
use revoq_proto::v1::{FenceNode, FenceState, FenceUpdate};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::keeper::{LeaseKeeper, leader_changed};
use crate::clock::{micros, millis, moment};

/// The minimum interval between intermediate updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);

struct FenceMonitor {
    keeper: Arc<LeaseKeeper>,
    changed: watch::Receiver<u64>,
    /// A node that is declared dead sends nothing.
    nodes_changed: watch::Receiver<u64>,
    term: u64,
    revision: u64,
    /// The last revision up to `revision` that has an event.
    target: u64,
    /// The nodes left to check, ending with the node that the fence is waiting for. If the list is empty,
    /// every node is checked.
    waiting: Vec<u64>,
    /// A hash of the nodes in the last update. The update itself is large with a thousand nodes, and there
    /// may be many fences.
    last_hash: Option<u64>,
    complete: bool,
    next_update: Instant,
    /// Keeps the reported times stable when the wall clock is adjusted.
    begun: ClockAnchor,
}

impl LeaseKeeper {
    /// Streams the fence of a committed revision: one update immediately, then more as nodes progress, until
    /// none is waiting.
    ///
    /// Fails with `OUT_OF_RANGE` if the revision is not committed, and with `FAILED_PRECONDITION` or
    /// `UNAVAILABLE` if this replica is not the leader. The stream ends with `UNAVAILABLE` if it loses the
    /// leadership.
    pub async fn fence(
        self: &Arc<Self>,
        revision: u64,
    ) -> Result<impl Stream<Item = Result<FenceUpdate, Status>> + use<>, Status> {
        self.settle(revision).await?;
        // Check both under one lock, because a new term starts with an empty lease table.
        let covering = |leases: &mut LeaseTracker| leases.term().filter(|_| leases.covers(revision));
        let term = self.leases(covering)?.ok_or_else(leader_changed)?;
        let monitor = FenceMonitor {
            changed: self.changed(),
            nodes_changed: self.watch_nodes(),
            term,
            revision,
            target: self.feed.last_event(revision),
            waiting: Vec::new(),
            last_hash: None,
            complete: false,
            next_update: Instant::now(),
            begun: ClockAnchor { monotonic: moment(), wall_ms: self.clock.now().0 },
            keeper: Arc::clone(self),
        };
        Ok(unfold(Some(monitor), |monitor| async move {
            let mut monitor = monitor?;
            match monitor.next().await {
                Some(Ok(update)) => Some((Ok(update), Some(monitor))),
                Some(Err(status)) => Some((Err(status), None)),
                None => None,
            }
        }))
    }
}

impl FenceMonitor {
    async fn next(&mut self) -> Option<Result<FenceUpdate, Status>> {
        if self.complete {
            return None;
        }
        loop {
            self.changed.mark_unchanged();
            self.nodes_changed.mark_unchanged();
            let wake = match self.check() {
                Ok(FenceCheck::Update(update)) => return Some(Ok(update)),
                Ok(FenceCheck::Sleep(wake)) => wake,
                Err(status) => return Some(Err(status)),
            };
            tokio::select! {
                // Acknowledgements arrive in bursts, so let the ready ones be processed before the next
                // check.
                _ = self.changed.changed() => tokio::task::yield_now().await,
                _ = self.nodes_changed.changed() => {}
                () = sleep_until(wake) => {}
            }
        }
    }

    /// Returns the update to send now, or else when to check again if nothing changes.
    fn check(&mut self) -> Result<FenceCheck, Status> {
        let now = moment();
        let nodes = &mut self.waiting;
        let target = self.target;
        let (until, lines) = self.keeper.leases(|leases| {
            if leases.term() != Some(self.term) {
                return Err(leader_changed());
            }
            let until = leases.next_pending_deadline(now, target, nodes).or_else(|| {
                // The fence is complete only if no node is waiting in a single pass, because a node's new
                // process may have to be awaited again.
                nodes.extend(leases.node_ids());
                leases.next_pending_deadline(now, target, nodes)
            });
            let due = until.is_none() || self.next_update <= Instant::now();
            Ok((until, due.then(|| leases.fence(now, target, self.revision))))
        })??;
        let Some(lines) = lines else {
            return Ok(FenceCheck::Sleep(self.next_update.min(wake_after(until, now))));
        };
        // Limits how often all nodes are examined, whether or not an update results.
        self.next_update = Instant::now() + UPDATE_INTERVAL;
        let next = lines.iter().filter_map(|line| match line.status {
            FenceStatus::Waiting { until } => Some(until),
            _ => None,
        });
        let next = next.min();
        let update = self.update(lines, until.is_none());
        let mut hasher = DefaultHasher::new();
        update.nodes.hash(&mut hasher);
        let has_changed = self.last_hash.replace(hasher.finish()) != Some(hasher.finish());
        self.complete = update.complete;
        Ok(if has_changed || update.complete {
            FenceCheck::Update(update)
        } else {
            FenceCheck::Sleep(wake_after(next, now))
        })
    }

    fn update(&self, lines: Vec<NodeFenceStatus>, complete: bool) -> FenceUpdate {
        let applied = self.keeper.feed.applied_at(self.revision);
        let nodes = lines.into_iter().map(|line| fence_node(line, applied, self.begun)).collect();
        FenceUpdate { revision: self.revision, nodes, complete }
    }
}

enum FenceCheck {
    Update(FenceUpdate),
    Sleep(Instant),
}

/// Returns one millisecond after `moment`, or the time of the next update if there is none.
fn wake_after(moment: Option<MonotonicTime>, now: MonotonicTime) -> Instant {
    let left = moment.map_or(UPDATE_INTERVAL, |moment| moment.saturating_sub(now));
    Instant::now() + left + Duration::from_millis(1)
}

fn fence_node(line: NodeFenceStatus, applied: Option<MonotonicTime>, begun: ClockAnchor) -> FenceNode {
    let (state, until) = match line.status {
        FenceStatus::Waiting { until } => (FenceState::Waiting, Some(until)),
        FenceStatus::Confirmed => (FenceState::Confirmed, None),
        FenceStatus::Fenced { since } => (FenceState::Fenced, since),
        FenceStatus::Exited | FenceStatus::DeclaredDead => (FenceState::Fenced, None),
        FenceStatus::Unconfirmed { since } => (FenceState::Unconfirmed, Some(since)),
    };
    let confirmed = line.received.zip(applied).filter(|_| state == FenceState::Confirmed);
    FenceNode {
        node: line.node,
        name: line.name,
        state: state.into(),
        sessions_cut: line.cut.map_or(0, |cut| cut.sessions),
        gate_micros: line.cut.map_or(0, |cut| micros(cut.gate)),
        confirmed_micros: confirmed.map_or(0, |(received, applied)| micros(received.saturating_sub(applied))),
        until_ms: until.map_or(0, |until| begun.wall_at(until)),
        exited: line.status == FenceStatus::Exited,
        declared_dead_by: line.declared_dead_by.unwrap_or_default(),
    }
}

/// The same instant on both clocks.
#[derive(Clone, Copy)]
pub(super) struct ClockAnchor {
    pub(super) monotonic: MonotonicTime,
    pub(super) wall_ms: u64,
}

impl ClockAnchor {
    /// Converts a moment to wall-clock time.
    pub(super) fn wall_at(self, moment: MonotonicTime) -> u64 {
        let ahead = millis(moment.saturating_sub(self.monotonic));
        let behind = millis(self.monotonic.saturating_sub(moment));
        self.wall_ms.saturating_add(ahead).saturating_sub(behind)
    }
}
