//! Parses the audit entries that record the removal of a node, in the data of every release.

use revoq_credentials::audit::{CONTROL_PLANE_ACTOR, is_broker_node};
use revoq_credentials::{AuditEntry, NodeId, NodeKind};

/// The removal of a node, as its audit entry records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRemoval<'a> {
    /// The node id.
    pub node: NodeId,
    /// Whether the node was a replica or a broker node.
    pub kind: NodeKind,
    /// The node name.
    pub name: &'a str,
    /// The origin of the command.
    pub by: RemovedBy,
}

/// The origin of a removal, which shows whether a broker node had stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovedBy {
    /// A broker node removes itself or its predecessor once that has stopped.
    BrokerNode,
    /// The leader removes a broker node that it presumes to have stopped.
    ControlPlane,
    /// The node may have been running.
    Other,
}

impl NodeRemoval<'_> {
    /// Returns `None` if the entry records anything else.
    pub fn from_audit(entry: &AuditEntry) -> Option<NodeRemoval<'_>> {
        let (kind, name) = match entry.before.split_once(' ')? {
            ("broker", name) => (NodeKind::Broker, name),
            ("replica", name) => (NodeKind::Replica, name),
            _ => return None,
        };
        let by = match entry.actor.as_str() {
            CONTROL_PLANE_ACTOR => RemovedBy::ControlPlane,
            actor if is_broker_node(actor) => RemovedBy::BrokerNode,
            _ => RemovedBy::Other,
        };
        Some(NodeRemoval { node: node_id(&entry.subject)?, kind, name, by })
    }
}

/// Parses the start of `node 7` or `node 7, fingerprint …`.
fn node_id(text: &str) -> Option<NodeId> {
    text.strip_prefix("node ")?.split(',').next()?.parse().ok().map(NodeId)
}
