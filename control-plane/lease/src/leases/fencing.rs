//! Decides when to commit that a node is fenced, and when to reverse it. See [`revoq_credentials::records::node_fence`].
use std::time::Duration;

use revoq_credentials::{NodeFence, NodeFenceStep, NodeFencing, NodeId};

use super::{LeaseTracker, TrackedNode};
use crate::{FenceStatus, MonotonicTime, with_margin};

/// How long a node that has announced its shutdown has to remove itself, before it is fenced.
const LEAVE_TIME: Duration = Duration::from_secs(1);

impl LeaseTracker {
    /// Returns the revision that must be [covered](LeaseTracker::covers) before every pending fence can complete.
    pub fn pending_fence_revision(&self) -> Option<u64> {
        let fences = self.nodes.values().filter_map(|node| node.fence.as_ref());
        fences.filter(|fence| fence.state == NodeFencing::Pending).map(|fence| fence.revision.0).max()
    }

    /// Returns the steps that are due. The tracker must know the terms as of `terms_revision`.
    pub fn due_fence_steps(&self, now: MonotonicTime, terms_revision: u64) -> Vec<(NodeId, NodeFenceStep)> {
        let due = |(id, node): (&u64, &TrackedNode)| {
            let step = match &node.fence {
                None => self.is_silent(now, node).then_some(NodeFenceStep::Begin)?,
                Some(fence) if node.requests_lease && !fence.is_removed => NodeFenceStep::Reverse,
                Some(fence) => {
                    let is_due = fence.revision.0 <= terms_revision && self.may_complete(now, node, fence);
                    is_due.then_some(NodeFenceStep::Complete(fence.revision))?
                }
            };
            Some((NodeId(*id), step))
        };
        self.nodes.iter().filter(|_| self.settled()).filter_map(due).collect()
    }

    /// Whether a node has stopped serving, and has not requested a lease lately.
    fn is_silent(&self, now: MonotonicTime, node: &TrackedNode) -> bool {
        let silence = if node.has_ended() { LEAVE_TIME } else { with_margin(self.terms.current().lease) };
        node.removed.is_none() && now >= node.last_request + silence && self.has_expired(now, node)
    }

    fn has_expired(&self, now: MonotonicTime, node: &TrackedNode) -> bool {
        self.grace_expiry(now, node).is_some_and(|end| end <= now)
    }

    fn may_complete(&self, now: MonotonicTime, node: &TrackedNode, fence: &NodeFence) -> bool {
        match fence.state {
            // Only a leader that covers the row knows every lease that was granted before it.
            NodeFencing::Pending if !self.covers(fence.revision.0) => false,
            // A node shuts all its gates before it acknowledges its removal.
            NodeFencing::Pending if fence.is_removed => matches!(
                self.fence_status(node, fence.revision.0, now),
                FenceStatus::Confirmed | FenceStatus::Fenced { .. }
            ),
            NodeFencing::Pending => self.has_expired(now, node),
            NodeFencing::Fenced => fence.is_removed,
            // The row remains, so that fences report the declaration.
            NodeFencing::DeclaredDead(_) => false,
        }
    }

    /// Whether the rows show that a node serves no client. Rows that precede the election may be out of date, and
    /// a declaration is void once the node is heard from.
    pub(crate) fn is_fenced(&self, node: &TrackedNode) -> bool {
        self.settled()
            && node.fence.as_ref().is_some_and(|fence| match fence.state {
                NodeFencing::Pending => false,
                NodeFencing::Fenced => true,
                NodeFencing::DeclaredDead(_) => !node.requests_lease,
            })
    }

    /// Returns the step that forgets a removed node after a long absence; `None` if the node is not removed yet.
    pub fn final_step(&self, id: u64) -> Option<NodeFenceStep> {
        let fence = self.nodes.get(&id)?.fence.as_ref()?;
        fence.is_removed.then_some(NodeFenceStep::Complete(fence.revision))
    }
}

impl TrackedNode {
    /// Whether every known process of the node has announced its shutdown.
    pub(crate) fn has_ended(&self) -> bool {
        !self.incarnations.is_empty() && self.incarnations.iter().all(|process| process.ended)
    }

    pub(crate) fn declared_dead_by(&self) -> Option<&str> {
        match &self.fence.as_ref()?.state {
            NodeFencing::DeclaredDead(by) => Some(by),
            NodeFencing::Pending | NodeFencing::Fenced => None,
        }
    }
}
