//! The messages that the leader expects from each serving node.
use std::time::Duration;

use super::{LeaseTracker, TrackedNode};
use crate::MonotonicTime;
use crate::incarnation::BrokerIncarnation;

/// The next acknowledgement or renewal that a node owes the leader.
pub(crate) struct NodeDuty {
    pub(crate) node: u64,
    pub(crate) acknowledged: u64,
    pub(crate) due: MonotonicTime,
    /// When its last acknowledgement or renewal arrived.
    pub(crate) heard: MonotonicTime,
}

impl LeaseTracker {
    /// Returns the time after a renewal by which the next must have arrived. Nodes renew three times per lease.
    pub(crate) fn renewal_limit(&self, now: MonotonicTime) -> Duration {
        self.terms.lease_max(now) * 2 / 5
    }

    /// Returns the duty of each node that may hold a lease, if `target` is the latest event.
    pub(crate) fn duties(&self, now: MonotonicTime, target: u64) -> impl Iterator<Item = NodeDuty> + '_ {
        let floor = self.leading.as_ref().filter(|leading| leading.settled).and_then(|leading| leading.floor);
        let renewal_limit = self.renewal_limit(now);
        self.nodes.iter().filter(|(_, node)| node.may_hold_lease()).filter_map(move |(id, node)| {
            let floor = floor?;
            let expected = if node.presumed { target.max(floor) } else { target };
            let acknowledged =
                node.incarnations.iter().map(|process| process.acknowledged).max().unwrap_or(0);
            let due = if acknowledged < expected { now } else { node.last_request + renewal_limit };
            let acks = node.incarnations.iter().filter_map(BrokerIncarnation::last_acknowledged);
            let heard = acks.fold(node.last_request, MonotonicTime::max);
            Some(NodeDuty { node: *id, acknowledged, due, heard })
        })
    }
}

impl TrackedNode {
    fn may_hold_lease(&self) -> bool {
        let is_leased = self.incarnations.iter().any(|process| process.lease_ends(u64::MAX).next().is_some());
        (self.presumed || is_leased) && self.fence.is_none() && self.removed.is_none()
    }
}
