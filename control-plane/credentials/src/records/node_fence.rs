//! The committed fact that a broker node serves no client, which outlives elections and restarts.
//!
//! ```text
//!   no row ──Begin──▶ Pending ──Complete──▶ Fenced
//!      ▲                                       │        DeclareDead leads to DeclaredDead from any state.
//!      └────────────────Reverse────────────────┘
//! ```
//!
//! A node with a row gets no lease. Fencing takes two commits because a proposal may be committed long after
//! it was made, even under another leader: `Begin` stops all grants, and `Complete` reports that the earlier
//! leases have ended. `Complete` applies only if the row has not changed in between.

use minicbor::{Decode, Encode};

use crate::ids::{NodeId, Revision};
use crate::names::NodeName;

/// The audit action of the steps that the control plane takes itself.
pub const NODE_FENCE_ACTION: &str = "node.fence";

/// Stands for all broker nodes whose join a recovery may have lost, or of which an earlier release lost track.
/// It is a removed node that never confirms, so fences wait for a whole lease and grace period, or for a declaration.
/// Real ids start at 1.
pub const UNKNOWN_BROKERS: NodeId = NodeId(0);

/// Explains why fences wait for [`UNKNOWN_BROKERS`], and how to proceed.
pub const UNKNOWN_BROKERS_ADVICE: &str = "broker nodes that the cluster does not know may still be serving, \
    because it was recovered or an earlier release may have lost track of them, so fences wait for them (unknown-brokers, \
    node 0). Stop every broker process that `revoqctl cluster nodes` does not list as fresh. A cluster administrator can then \
    end the wait with `revoqctl node declare-dead 0`";

/// The name under which fences list a node that has left no row.
pub fn former_name(node: NodeId) -> NodeName {
    let name = if node == UNKNOWN_BROKERS { "unknown-brokers" } else { "removed" };
    name.parse().expect("is a valid name")
}

/// A broker node that gets no lease.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NodeFence {
    /// The node id.
    #[n(0)]
    pub node: NodeId,
    /// The node name.
    #[n(1)]
    pub name: NodeName,
    /// As in [`Node::revision`](crate::Node::revision).
    #[n(2)]
    pub joined: Option<Revision>,
    /// Whether the node has stopped serving.
    #[n(3)]
    pub state: NodeFencing,
    /// The revision at which the row last changed.
    #[n(4)]
    pub revision: Revision,
    /// An administrator has removed the node, and only this row remains.
    #[n(5)]
    pub is_removed: bool,
}

impl NodeFence {
    /// The pending fence of a node whose name and join are unknown.
    pub fn without_row(node: NodeId, revision: Revision) -> NodeFence {
        NodeFence {
            node,
            name: former_name(node),
            joined: None,
            state: NodeFencing::Pending,
            revision,
            is_removed: true,
        }
    }

    /// Whether this row stands for nodes that may use any `lease` and `stale_grace`, so that no wait is a proof.
    /// A forced recovery or pruning may have lost a value that only an unreachable node knows.
    pub fn has_unknown_terms(&self) -> bool {
        self.node == UNKNOWN_BROKERS && self.joined.is_none()
    }
}

/// The state of a [`NodeFence`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum NodeFencing {
    /// The node may still serve under an earlier lease.
    #[n(0)]
    Pending,
    /// Every lease and grace period of the node has ended.
    #[n(1)]
    Fenced,
    /// This administrator has declared that the node is not running.
    #[n(2)]
    DeclaredDead(#[n(0)] String),
}

/// A change to a [`NodeFence`].
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum NodeFenceStep {
    /// Stops granting leases to the node.
    #[n(0)]
    Begin,
    /// The node has stopped serving, as evaluated for the row of this revision. Deletes the row of a removed node.
    #[n(1)]
    Complete(#[n(0)] Revision),
    /// Allows leases again.
    #[n(2)]
    Reverse,
    /// This administrator declares that the node is not running.
    #[n(3)]
    DeclareDead(#[n(0)] String),
    /// Removes the node from the cluster. Fences still wait for it until it has stopped serving.
    #[n(4)]
    Remove,
}
