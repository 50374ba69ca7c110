//! Draining broker nodes and rebalancing sessions.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Tabular, fields, plural};

/// The result of draining or undraining a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct NodeDrainResult {
    /// The node name.
    pub name: String,
    /// The revision of the change.
    pub revision: u64,
    /// Whether the node has no sessions left. Absent if the command did not wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_empty: Option<bool>,
}

/// How sessions are spread over the broker nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct RebalanceResult {
    /// Nothing was changed, only counted.
    pub dry_run: bool,
    /// The maximum number of sessions that each node keeps.
    pub share: u64,
    /// Every broker node.
    pub nodes: Vec<NodeSessionShare>,
}

/// A broker node's share of the sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::RebalanceResponse`")]
pub struct NodeSessionShare {
    pub node: u64,
    pub name: String,
    pub sessions: u64,
    pub surplus: u64,
    pub drained: bool,
}

impl RebalanceResult {
    /// Converts a response. `dry_run` is that of the request.
    #[must_use]
    pub fn new(wire: v1::RebalanceResponse, dry_run: bool) -> RebalanceResult {
        let node = |of: v1::rebalance_response::Node| {
            let v1::rebalance_response::Node { node, name, sessions, surplus, drained } = of;
            NodeSessionShare { node, name, sessions, surplus, drained }
        };
        RebalanceResult { dry_run, share: wire.share, nodes: wire.nodes.into_iter().map(node).collect() }
    }

    /// Returns a one-line summary.
    #[must_use]
    pub fn summary(&self) -> String {
        let surplus = self.nodes.iter().map(|node| node.surplus).sum();
        let verb = match (self.dry_run, surplus) {
            (true, _) => "would be",
            (false, 1) => "is being",
            (false, _) => "are being",
        };
        let sessions = plural(surplus, "session");
        format!("{sessions} {verb} moved to other nodes; each node keeps at most {}\n", self.share)
    }
}

impl Tabular for NodeSessionShare {
    const COLUMNS: &'static [&'static str] = &["node", "name", "sessions", "to_move"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let to_move = if self.drained { "all (drained)".to_owned() } else { self.surplus.to_string() };
        fields!(self: node, name, sessions, "to_move" => to_move)
    }
}
