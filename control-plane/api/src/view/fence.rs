//! The fence: which broker nodes have confirmed a revision.
use revoq_proto::v1;
use revoq_proto::v1::FenceState;
use serde::{Serialize, Serializer};
use utoipa::ToSchema;

use super::{ArchivedRevision, Tabular, Timestamp, fields, from_wire, non_empty};

/// The progress of a revision on each broker node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Fence {
    /// The revision of the change.
    pub revision: u64,
    /// Every broker node has confirmed, or is fenced: the change is effective everywhere.
    pub effective: bool,
    /// Each known broker node.
    pub nodes: Vec<FenceNodeProgress>,
    /// Present only in the output of `revoqctl` with `--archived`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchivedRevision>,
}

/// One broker node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = FenceNode)]
pub struct FenceNodeProgress {
    /// The node number.
    pub node: u64,
    /// The node name.
    pub name: String,
    /// The revision to confirm.
    pub revision: u64,
    /// `waiting`, `confirmed`, `fenced` or `unconfirmed`.
    #[schema(value_type = String)]
    #[serde(serialize_with = "by_name")]
    pub state: FenceState,
    /// Sessions whose gates it shut for this revision.
    pub sessions_cut: u64,
    /// Microseconds from the node's receipt of the event until it shut the last gate.
    pub gate_micros: u64,
    /// Microseconds from the commit until the leader received the confirmation.
    pub confirmed_micros: u64,
    /// For a waiting or fenced node: when its lease and grace period end.
    pub until: Timestamp,
    /// Present and `true` if the node is fenced because a successor proved that its process has exited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exited: Option<bool>,
    /// Present if the node counts as fenced only because this administrator declared it dead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declared_dead_by: Option<String>,
}

impl From<v1::FenceUpdate> for Fence {
    fn from(wire: v1::FenceUpdate) -> Fence {
        let node = |node| FenceNodeProgress::new(wire.revision, node);
        let nodes: Vec<FenceNodeProgress> = wire.nodes.into_iter().map(node).collect();
        let effective = wire.complete && nodes.iter().all(FenceNodeProgress::is_settled);
        Fence { revision: wire.revision, effective, nodes, archive: None }
    }
}

impl FenceNodeProgress {
    fn new(revision: u64, wire: v1::FenceNode) -> FenceNodeProgress {
        let state = match wire.state() {
            FenceState::Unspecified => FenceState::Waiting,
            known => known,
        };
        from_wire!(wire => FenceNodeProgress {
            node, name, sessions_cut, gate_micros, confirmed_micros;
            revision,
            state,
            until: wire.until_ms.into(),
            exited: wire.exited.then_some(true),
            declared_dead_by: non_empty(wire.declared_dead_by),
        })
    }

    /// Returns the text that follows the state of a node that was fenced before its grace period ended.
    #[must_use]
    pub fn reason(&self) -> String {
        match (&self.declared_dead_by, self.exited) {
            (Some(by), _) => format!(" (declared dead by {by})"),
            (None, Some(true)) => " (exited)".to_owned(),
            (None, _) => String::new(),
        }
    }

    /// Whether the node is certain not to serve credentials that the revision denies.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.state == FenceState::Confirmed || self.state == FenceState::Fenced
    }
}

impl Fence {
    /// Returns the number of nodes that may still serve credentials that the revision denies.
    #[must_use]
    pub fn unsettled(&self) -> usize {
        self.nodes.iter().filter(|node| !node.is_settled()).count()
    }
}

impl Tabular for FenceNodeProgress {
    const COLUMNS: &'static [&'static str] =
        &["node", "name", "state", "revision", "sessions_cut", "gate_micros", "confirmed_micros", "until"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let confirmed = self.state == FenceState::Confirmed;
        let figure = |number: u64| if confirmed { number.to_string() } else { "-".to_owned() };
        let until = if self.until.0.is_none() { "-".to_owned() } else { self.until.to_string() };

        fields! { self:
            node, name,
            "state" => format!("{}{}", self.state, self.reason()),
            revision,
            "sessions_cut" => figure(self.sessions_cut),
            "gate_micros" => figure(self.gate_micros),
            "confirmed_micros" => figure(self.confirmed_micros),
            "until" => until,
        }
    }
}

fn by_name<S: Serializer>(value: &impl std::fmt::Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}
