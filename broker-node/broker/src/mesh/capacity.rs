//! Decides whether the mesh has room for this node.

use revoq_credentials::limits::MESH_NODES_MAX;
use revoq_credentials::{NodeId, Peer, View};

/// Returns the nodes of the mesh. A leader of an earlier release may list too many, and every node must then
/// choose the same ones.
pub(super) fn members(view: &View) -> impl Iterator<Item = &Peer> {
    view.peers().take(MESH_NODES_MAX)
}

/// Returns whether `node` must wait for room in the mesh. A waiting node keeps waiting until it is listed,
/// because the leader may give a vacancy to another node.
pub(crate) fn must_wait(view: &View, node: NodeId, is_waiting: bool) -> bool {
    (is_waiting || members(view).count() == MESH_NODES_MAX) && members(view).all(|peer| peer.node != node)
}
