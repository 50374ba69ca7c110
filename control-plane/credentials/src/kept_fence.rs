//! Stored records of completed fences.
//!
//! The leader's in-memory fence state is lost with the leader. A completed fence is therefore stored in its
//! own row, which outlives the events.

use minicbor::{Decode, Encode};

use crate::codec::numbered;
use crate::ids::{Millis, NodeId, Revision};

/// The fence of a revision that is effective everywhere.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct KeptFence {
    /// The fenced revision.
    #[n(0)]
    pub revision: Revision,
    /// The broker nodes of that time.
    #[n(1)]
    pub nodes: Vec<KeptFenceNode>,
}

/// The final state of one broker node in a fence.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct KeptFenceNode {
    /// Its number.
    #[n(0)]
    pub node: NodeId,
    /// The node name.
    #[n(1)]
    pub name: String,
    /// How the fence completed on this node.
    #[n(2)]
    pub end: FenceEnd,
    /// Sessions that it cut.
    #[n(3)]
    pub sessions_cut: u64,
    /// The time from the node's receipt of the event until it shut its last gate, in microseconds.
    #[n(4)]
    pub gate_micros: u64,
    /// From the commit to the leader's receipt of the acknowledgement, microseconds.
    #[n(5)]
    pub confirmed_micros: u64,
    /// When its lease and grace ended, where it did not confirm.
    #[n(6)]
    pub until: Option<Millis>,
}

/// Why no broker node serves what the revision denies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FenceEnd {
    /// The node confirmed the revision.
    Confirmed,
    /// Its lease and grace were over: it served nobody.
    Fenced,
    /// A successor proved that its process had exited. Only in format 3.
    Exited,
}

impl FenceEnd {
    fn code(self) -> u8 {
        match self {
            FenceEnd::Confirmed => 1,
            FenceEnd::Fenced => 2,
            FenceEnd::Exited => 3,
        }
    }

    fn from_code(code: u8) -> Option<FenceEnd> {
        [FenceEnd::Confirmed, FenceEnd::Fenced, FenceEnd::Exited].into_iter().find(|end| end.code() == code)
    }
}

numbered!(FenceEnd, "end of a fence");

/// The extent of the stored fences.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeptFences {
    /// Those of later revisions are still to come.
    #[n(0)]
    pub until: Revision,
    /// Rows of nodes in all of them.
    #[n(1)]
    pub nodes: u64,
}
