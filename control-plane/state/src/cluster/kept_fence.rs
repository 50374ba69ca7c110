//! Stored records of completed fences.
//!
//! The leader's in-memory fence state is lost with the leader. A completed fence is therefore stored in its
//! own row, which outlives the events.

use minicbor::{Decode, Encode};
use revoq_credentials::{Millis, NodeId, Revision, numbered};

/// The result of a completed fence: the revision is effective on every broker node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct KeptFence {
    /// The fenced revision.
    #[n(0)]
    pub revision: Revision,
    /// The broker nodes that existed at that time.
    #[n(1)]
    pub nodes: Vec<KeptFenceNode>,
}

/// The final state of one broker node in a fence.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct KeptFenceNode {
    /// The node id.
    #[n(0)]
    pub node: NodeId,
    /// The node name.
    #[n(1)]
    pub name: String,
    /// How the fence completed on this node.
    #[n(2)]
    pub end: FenceEnd,
    /// The number of sessions that the node cut.
    #[n(3)]
    pub sessions_cut: u64,
    /// The time from the node's receipt of the event until it shut its last gate, in microseconds.
    #[n(4)]
    pub gate_micros: u64,
    /// The time from the commit until the leader received the acknowledgement, in microseconds.
    #[n(5)]
    pub confirmed_micros: u64,
    /// When the node's lease and grace period ended, if it did not confirm.
    #[n(6)]
    pub until: Option<Millis>,
    /// The administrator who had declared the node dead. Only with [`Feature::NodeFencing`](revoq_credentials::Feature).
    #[n(7)]
    pub declared_dead_by: Option<String>,
}

/// How a fence completed on one broker node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FenceEnd {
    /// The node confirmed the revision.
    Confirmed,
    /// The node's lease and grace period had expired, so it served no clients.
    Fenced,
    /// A successor proved that the node's process had exited. Only in format 3.
    Exited,
}

numbered!(FenceEnd, "fence result" { Confirmed = 1, Fenced = 2, Exited = 3 });

/// The range and size of the stored fence results.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct StoredFenceRange {
    /// Fences are stored up to this revision.
    #[n(0)]
    pub until: Revision,
    /// The total number of node records in the stored fences.
    #[n(1)]
    pub nodes: u64,
}
