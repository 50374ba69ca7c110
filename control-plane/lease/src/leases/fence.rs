//! Fence evaluation: whether each node has confirmed a revision or has provably stopped serving.
use revoq_credentials::LeaseGracePeriod;

use super::{LeaseTracker, TrackedNode};
use crate::{MonotonicTime, SessionCutReport};

/// The status of one node in the fence of a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceStatus {
    /// The node has not acknowledged the revision and may still be serving.
    Waiting {
        /// When the wait ends if no acknowledgement arrives.
        until: MonotonicTime,
    },
    /// The node has acknowledged the revision and shut the affected gates.
    Confirmed,
    /// The node's lease and grace period have expired, so it serves no client that the revision denies.
    Fenced {
        /// When the lease and grace period expired, or `None` if the node had no lease.
        since: Option<MonotonicTime>,
    },
    /// The node did not acknowledge the revision, but a successor proved that its process has exited.
    Exited,
    /// The node did not acknowledge the revision, but an administrator has declared that it is not running.
    DeclaredDead,
    /// The node's lease has expired, but its grace period is unbounded, so it may still be serving.
    Unconfirmed {
        /// When the lease expired.
        since: MonotonicTime,
    },
}

/// One node's entry in a fence report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFenceStatus {
    /// The node id.
    pub node: u64,
    /// The node's name.
    pub name: String,
    /// The node's status in the fence.
    pub status: FenceStatus,
    /// The sessions that the revision cut on this node, if any.
    pub cut: Option<SessionCutReport>,
    /// When the node's acknowledgement arrived.
    pub received: Option<MonotonicTime>,
    /// With [`FenceStatus::DeclaredDead`]: the administrator.
    pub declared_dead_by: Option<String>,
}

/// The nodes that a fence is still waiting for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FencePendingNodes {
    /// The number of such nodes.
    pub nodes: usize,
    /// The earliest time at which the wait for one of these nodes ends without an acknowledgement.
    pub next: Option<MonotonicTime>,
}

impl LeaseTracker {
    /// Returns the status of every known node in the fence of `revision`.
    ///
    /// `target` is the last revision up to `revision` that produced an event. An acknowledgement of `target`
    /// is sufficient.
    pub fn fence(&self, now: MonotonicTime, target: u64, revision: u64) -> Vec<NodeFenceStatus> {
        let entry = |node: u64, known: &TrackedNode, status: FenceStatus| NodeFenceStatus {
            node,
            name: known.name.clone(),
            status,
            cut: known.incarnations.iter().find_map(|process| process.cut(revision)),
            received: known.incarnations.iter().filter_map(|process| process.received(target)).min(),
            declared_dead_by: known
                .declared_dead_by()
                .filter(|_| status == FenceStatus::DeclaredDead)
                .map(str::to_owned),
        };
        let members =
            self.nodes.iter().map(|(&id, node)| entry(id, node, self.fence_status(node, target, now)));
        let exited =
            self.exited.iter().filter(|exited| (exited.node.joined..exited.revision).contains(&revision));
        let exited = exited.map(|exited| {
            let status =
                if exited.node.has_confirmed(target) { FenceStatus::Confirmed } else { FenceStatus::Exited };
            entry(exited.id, &exited.node, status)
        });
        members.chain(exited).collect()
    }

    /// Returns the nodes that the fence of `target` is waiting for. There are none once the fence is
    /// complete.
    pub fn pending_nodes(&self, now: MonotonicTime, target: u64) -> FencePendingNodes {
        let mut waiting = FencePendingNodes::default();
        for until in self.nodes.values().filter_map(|node| self.wait_deadline(node, now, target)) {
            waiting.nodes += 1;
            waiting.next = Some(waiting.next.map_or(until, |next: MonotonicTime| next.min(until)));
        }
        waiting
    }

    /// Iterates over the ids of all known nodes.
    pub fn node_ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.nodes.keys().copied()
    }

    /// Pops nodes from the end of `nodes` until it finds one that the fence of `target` is waiting for, and
    /// returns when that wait ends. Returns `None` if `nodes` becomes empty.
    ///
    /// Calling this on every acknowledgement takes linear time overall. Rechecking all nodes each time would
    /// take a million checks for a thousand nodes.
    pub fn next_pending_deadline(
        &self,
        now: MonotonicTime,
        target: u64,
        nodes: &mut Vec<u64>,
    ) -> Option<MonotonicTime> {
        while let Some(node) = nodes.last() {
            let until = self.nodes.get(node).and_then(|node| self.wait_deadline(node, now, target));
            if until.is_some() {
                return until;
            }
            nodes.pop();
        }
        None
    }

    fn wait_deadline(&self, node: &TrackedNode, now: MonotonicTime, target: u64) -> Option<MonotonicTime> {
        match self.fence_status(node, target, now) {
            FenceStatus::Waiting { until } => Some(until),
            FenceStatus::Confirmed
            | FenceStatus::Fenced { .. }
            | FenceStatus::Exited
            | FenceStatus::DeclaredDead
            | FenceStatus::Unconfirmed { .. } => None,
        }
    }

    pub(crate) fn fence_status(&self, node: &TrackedNode, target: u64, now: MonotonicTime) -> FenceStatus {
        let mut waiting = None;
        let mut unconfirmed = None;
        let mut fenced = None;
        for (lease_end, grace) in self.blocking_leases(node, target, now) {
            let (end, state) = match grace {
                LeaseGracePeriod::Bounded(grace) => (lease_end + with_drift(grace), &mut fenced),
                LeaseGracePeriod::Never => (lease_end, &mut unconfirmed),
            };
            let state = if now < end { &mut waiting } else { state };
            *state = (*state).max(Some(end));
        }
        let is_fenced = self.is_fenced(node);
        match (waiting.filter(|_| !is_fenced), unconfirmed.filter(|_| !is_fenced)) {
            (Some(until), _) => FenceStatus::Waiting { until },
            (None, Some(since)) => FenceStatus::Unconfirmed { since },
            (None, None) if node.has_confirmed(target) => FenceStatus::Confirmed,
            (None, None) if is_fenced && node.declared_dead_by().is_some() => FenceStatus::DeclaredDead,
            (None, None) => FenceStatus::Fenced { since: fenced },
        }
    }

    /// Returns the expiry and grace period of each lease under which a process of `node` may serve with a
    /// view older than `target`.
    fn blocking_leases(
        &self,
        node: &TrackedNode,
        target: u64,
        now: MonotonicTime,
    ) -> impl Iterator<Item = (MonotonicTime, LeaseGracePeriod)> {
        let presumed = self.presumed_lease_end(now, node).map(|end| (end, self.presumed_grace(now, node)));
        let processes = node.incarnations.iter().flat_map(move |process| {
            let grace = self.terms.grace(now, process.acknowledged.max(node.joined));
            process.lease_ends(target).map(move |end| (end, grace))
        });
        presumed.into_iter().chain(processes)
    }
}

impl TrackedNode {
    fn has_confirmed(&self, target: u64) -> bool {
        self.incarnations.iter().any(|process| process.acknowledged >= target)
    }
}

/// Adds only the drift allowance, because the lease expiry already includes the fixed margin.
fn with_drift(grace: std::time::Duration) -> std::time::Duration {
    grace.saturating_add(grace / crate::DRIFT_DIVISOR)
}
