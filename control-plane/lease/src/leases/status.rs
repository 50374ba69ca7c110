//! Lease status for administrators, and detection of nodes that have been gone for a long time.
use std::collections::BTreeMap;
use std::time::Duration;

use revoq_credentials::LeaseGracePeriod;

use super::{LeaseTracker, TrackedNode};
use crate::{MonotonicTime, with_margin};

/// The state of a broker node, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeLeaseState {
    /// The node holds a lease.
    Fresh,
    /// The lease has expired but the grace period has not, or a previous leader may have granted a lease.
    Stale,
    /// The lease and grace period have expired, so the node serves no clients.
    Fenced,
    /// The node has shut down gracefully, or has never requested a lease.
    Gone,
}

impl NodeLeaseState {
    /// Returns the name used in the API.
    pub fn name(self) -> &'static str {
        match self {
            NodeLeaseState::Fresh => "fresh",
            NodeLeaseState::Stale => "stale",
            NodeLeaseState::Fenced => "fenced",
            NodeLeaseState::Gone => "gone",
        }
    }
}

/// The lease status of one node, for administrators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLeaseStatus {
    /// The node id.
    pub node: u64,
    /// The node's name.
    pub name: String,
    /// The node's state, as seen by the leader.
    pub state: NodeLeaseState,
    /// The last revision that the node acknowledged.
    pub revision: u64,
    /// The node's session count at its last renewal.
    pub sessions: u64,
    /// The lease expiry, if the node holds a lease.
    pub until: Option<MonotonicTime>,
}

impl LeaseTracker {
    /// Returns the status of every known node.
    pub fn status(&self, now: MonotonicTime) -> Vec<NodeLeaseStatus> {
        self.nodes.iter().map(|(&id, node)| self.node_status(id, node, now)).collect()
    }

    fn node_status(&self, id: u64, node: &TrackedNode, now: MonotonicTime) -> NodeLeaseStatus {
        let last = node.incarnations.iter().max_by_key(|process| process.acknowledged);
        let until = node.incarnations.iter().flat_map(|process| process.lease_ends(u64::MAX)).max();
        let grace_expiry = self.grace_expiry(now, node);
        let state = match until {
            _ if self.is_fenced(node) && !node.has_ended() => NodeLeaseState::Fenced,
            Some(end) if now < end => NodeLeaseState::Fresh,
            None if node.incarnations.iter().all(|process| process.ended)
                && grace_expiry.is_some_and(|end| end <= now) =>
            {
                NodeLeaseState::Gone
            }
            _ if grace_expiry.is_none_or(|end| now < end) => NodeLeaseState::Stale,
            _ => NodeLeaseState::Fenced,
        };
        NodeLeaseStatus {
            node: id,
            name: node.name.clone(),
            state,
            revision: last.map_or(0, |process| process.acknowledged),
            sessions: last.filter(|_| state == NodeLeaseState::Fresh).map_or(0, |process| process.sessions),
            until: until.filter(|end| now < *end),
        }
    }

    /// Returns when the last lease of `node` and its grace period expire, or `None` if the grace period is
    /// unbounded.
    pub(crate) fn grace_expiry(&self, now: MonotonicTime, node: &TrackedNode) -> Option<MonotonicTime> {
        if self.is_fenced(node) {
            return Some(node.fence_changed.max(node.since));
        }
        let grace_end = |end: MonotonicTime, grace| match grace {
            LeaseGracePeriod::Bounded(grace) => Some(end + with_margin(grace)),
            LeaseGracePeriod::Never => None,
        };
        let grace = self.presumed_grace(now, node);
        let presumed = self.presumed_lease_end(now, node).map(|end| grace_end(end, grace));
        let processes = node.incarnations.iter().flat_map(|process| {
            let grace = self.terms.grace(now, process.acknowledged.max(node.joined));
            process.lease_ends(u64::MAX).map(move |end| grace_end(end, grace))
        });
        presumed.into_iter().chain(processes).try_fold(node.since, |latest, end| Some(latest.max(end?)))
    }

    /// Returns the nodes whose lease and grace period expired more than `time` ago.
    ///
    /// If a newer node has the same name, the grace period is ignored, because a restarted broker joins as a
    /// new node.
    pub fn absent_nodes(&self, now: MonotonicTime, time: Duration) -> Vec<u64> {
        let latest: BTreeMap<&str, u64> =
            self.nodes.iter().map(|(&id, node)| (node.name.as_str(), id)).collect();
        let long_expired = |end: MonotonicTime| end.saturating_add(time) < now;
        let is_absent = |&(id, node): &(&u64, &TrackedNode)| {
            let replaced = latest.get(node.name.as_str()).is_some_and(|latest| latest > id);
            self.is_fenced(node)
                || self.grace_expiry(now, node).is_some_and(long_expired)
                || (replaced && long_expired(self.lease_expiry(now, node)))
        };
        self.nodes.iter().filter(is_absent).map(|(&id, _)| id).collect()
    }

    /// Returns when the last lease of `node` expires, excluding the grace period.
    fn lease_expiry(&self, now: MonotonicTime, node: &TrackedNode) -> MonotonicTime {
        let processes = node.incarnations.iter().flat_map(|process| process.lease_ends(u64::MAX));
        self.presumed_lease_end(now, node).into_iter().chain(processes).fold(node.since, MonotonicTime::max)
    }

    /// Returns the nodes whose every possible lease and grace period expired more than `time` ago.
    pub fn forgettable_nodes(&self, now: MonotonicTime, time: Duration) -> Vec<u64> {
        let long_expired = |node: &TrackedNode| {
            self.grace_expiry(now, node).is_some_and(|end| end.saturating_add(time) < now)
        };
        // Without this row, a replica that starts would find the removal in the audit log and wait again, without end.
        let overrides_removal = |node: &TrackedNode| {
            node.fence
                .as_ref()
                .is_some_and(|row| row.is_removed && row.joined.is_none() && !row.has_unknown_terms())
                && self.terms.grace(now, 0) == LeaseGracePeriod::Never
        };
        let forgettable =
            self.nodes.iter().filter(|(_, node)| long_expired(node) && !overrides_removal(node));
        forgettable.map(|(&id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BrokerNodeRow, IncarnationId, LeadershipProof, LeaseRenewal, LeaseTerms};

    const AFTER: Duration = Duration::from_secs(2);

    fn s(seconds: u64) -> MonotonicTime {
        MonotonicTime::from_secs(seconds)
    }

    /// Creates nodes with these names, numbered from 1. Each renews once at 1 s, with a 5 s lease and 10 s of
    /// grace.
    fn leased(names: &[&str]) -> LeaseTracker {
        let grace = LeaseGracePeriod::Bounded(Duration::from_secs(10));
        let mut leases = LeaseTracker::new(LeaseTerms { lease: Duration::from_secs(5), grace });
        let nodes = || (1..).zip(names);
        leases.elected(s(0), 1);
        leases.record_proof(LeadershipProof { term: 1, commit: 10 });
        leases.rows(s(0), 10, []);
        leases.rows(
            s(0),
            10,
            nodes().map(|(node, name)| BrokerNodeRow {
                node,
                name: (*name).to_owned(),
                joined: 0,
                fence: None,
            }),
        );
        for (node, _) in nodes() {
            renew(&mut leases, s(1), node);
        }
        leases
    }

    fn renew(leases: &mut LeaseTracker, now: MonotonicTime, node: u64) {
        let incarnation = IncarnationId([1; 16]);
        leases.renew(now, LeaseRenewal { node, incarnation, sequence: now.as_secs() }).expect("accepted");
        let batch = leases.begin_proof().expect("a renewal is queued");
        leases.complete_proof(&batch, LeadershipProof { term: 1, commit: 10 });
    }

    #[test]
    fn a_node_is_absent_after_its_grace_period() {
        let leases = leased(&["a", "b"]);
        assert!(leases.absent_nodes(s(17), AFTER).is_empty());
        assert_eq!(leases.absent_nodes(s(19), AFTER), [1, 2]);
    }

    #[test]
    fn with_unbounded_grace_a_silent_node_stays_stale_after_an_election() {
        let mut leases = leased(&["a"]);
        leases.set_terms(s(1), 11, LeaseTerms { lease: AFTER, grace: LeaseGracePeriod::Never });
        leases.elected(s(2), 2);
        assert_eq!(leases.status(s(1_000))[0].state, NodeLeaseState::Stale);
    }

    #[test]
    fn the_old_id_of_a_restarted_node_is_absent() {
        let mut leases = leased(&["a", "a"]);
        assert!(leases.absent_nodes(s(5), AFTER).is_empty(), "two nodes may share a name");
        renew(&mut leases, s(5), 2);
        assert_eq!(leases.absent_nodes(s(9), AFTER), [1]);
        leases.elected(s(9), 2);
        assert!(leases.absent_nodes(s(12), AFTER).is_empty(), "a new leader presumes that both hold leases");
    }
}
