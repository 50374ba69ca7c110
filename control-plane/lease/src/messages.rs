//! The inputs and outputs of [`LeaseTracker`](crate::LeaseTracker).
use std::collections::BTreeMap;
use std::time::Duration;

use revoq_credentials::{Node, NodeFence, NodeId, NodeKind, NodeName, Revision};

use crate::{IncarnationId, SessionCutReport};

/// A broker node's row in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerNodeRow {
    /// The node id.
    pub node: u64,
    /// The node's name.
    pub name: String,
    /// The revision at which the node joined, or 0 if unknown.
    ///
    /// No process of the node serves with an older view: each process waits for its first grant, which is
    /// delivered after all events up to a commit index that includes this row.
    pub joined: u64,
    /// Present while the node gets no lease.
    pub fence: Option<NodeFence>,
}

impl BrokerNodeRow {
    /// Returns a row for each broker node, including removed nodes that may still be serving, ordered by id.
    pub fn all(nodes: Vec<Node>, fences: &[NodeFence]) -> Vec<BrokerNodeRow> {
        let row = |node: NodeId, name: &NodeName, joined: Option<Revision>, fence| {
            let joined = joined.map_or(0, |revision| revision.0);
            (node, BrokerNodeRow { node: node.0, name: name.to_string(), joined, fence })
        };
        let brokers = nodes.into_iter().filter(|node| node.kind == NodeKind::Broker);
        let mut rows: BTreeMap<_, _> =
            brokers.map(|node| row(node.id, &node.name, node.revision, None)).collect();
        rows.extend(
            fences.iter().map(|fence| row(fence.node, &fence.name, fence.joined, Some(fence.clone()))),
        );
        rows.into_values().collect()
    }
}

/// A broker's `Renew` request, as received by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRenewal {
    /// The node id.
    pub node: u64,
    /// The process that sent the request.
    pub incarnation: IncarnationId,
    /// The sequence number that the process gave the request.
    pub sequence: u64,
}

/// A broker's confirmation that it has enforced a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionAck {
    /// The node id.
    pub node: u64,
    /// The process that sent the acknowledgement.
    pub incarnation: IncarnationId,
    /// The broker has shut every gate affected by this or an earlier revision.
    pub revision: u64,
    /// The broker's session count, if reported.
    pub sessions: Option<u64>,
    /// The sessions that the acknowledged revisions cut.
    pub cuts: Vec<SessionCutReport>,
    /// The process is shutting down: all its gates are shut and will not reopen.
    pub farewell: bool,
}

/// A lease grant. It must be delivered to the broker after all events up to `commit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseGrant {
    /// The request being granted.
    pub renewal: LeaseRenewal,
    /// The commit index of the leadership proof.
    pub commit: u64,
    /// The lease duration, which the broker measures on its own clock from when it sent the `Renew`.
    pub lease: Duration,
}

/// A quorum's confirmation that this replica is the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadershipProof {
    /// The confirmed Raft term. It may differ from the term in [`LeaseTracker`](crate::LeaseTracker), which
    /// learns of elections with a delay.
    pub term: u64,
    /// The commit index, which is at or after the first entry of the term.
    pub commit: u64,
}
