//! The inputs and outputs of [`LeaseTracker`](crate::LeaseTracker).
use std::time::Duration;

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
