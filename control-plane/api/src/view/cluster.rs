//! The cluster: its status, nodes, administrators and settings.
use std::collections::BTreeMap;

use revoq_credentials::{NodeKind, Role};
use revoq_proto::convert::values;
use revoq_proto::{NO_LINK_TO_MAX, v1};
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    AdministratorCredential, ArchiveStatus, CertificateExpiry, NodeState, Reported, Tabular, Timestamp,
    fields, from_wire, hex, non_empty,
};

/// The maximum number of node names in a table cell.
const NAMES_MAX: usize = 3;

/// The state of the cluster, as one replica sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::ClusterStatusResponse`")]
#[schema(as = Status)]
pub struct ClusterStatusView {
    pub cluster: String,
    pub node: u64,
    pub leader: Option<u64>,
    pub revision: u64,
    pub lease_ms: u64,
    pub tenants: u64,
    pub devices: u64,
    pub certificates: u64,
    pub denied: u64,
    pub digest: String,
    /// The features in use, which not every release supports.
    pub features: Vec<String>,
    /// Warnings, each with the command that resolves it.
    pub warnings: Vec<String>,
    pub nodes: Vec<ClusterNodeView>,
    /// The Raft groups.
    pub groups: Vec<RaftGroup>,
    /// Whether any one replica can stop now without an outage.
    pub safe_to_stop: Option<bool>,
    pub unsafe_to_stop_because: Vec<String>,
    /// One summary per kind of certificate.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expiry: Vec<CertificateExpiry>,
    /// The continuous archive, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveStatus>,
}

/// A Raft group: `credentials` or `messages`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `GroupStatus`")]
pub struct RaftGroup {
    pub name: String,
    pub leader: Option<u64>,
    /// The highest committed index.
    pub committed: u64,
    /// Why the group has no leader, and the remedy.
    pub outage: Option<String>,
    pub replicas: Vec<RaftMember>,
}

/// A replica's position in a Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `GroupStatus.Member`")]
pub struct RaftMember {
    /// The group's name, for tables.
    #[serde(skip)]
    pub group: String,
    pub node: u64,
    pub name: String,
    /// `leader`, `follower`, `learner` or `unreachable`.
    #[schema(value_type = String)]
    pub role: Reported<NodeState>,
    pub applied: Option<u64>,
    /// Committed entries that the replica has not applied.
    pub lag: Option<u64>,
}

impl From<v1::GroupStatus> for RaftGroup {
    fn from(wire: v1::GroupStatus) -> RaftGroup {
        let member = |v1::group_status::Member { node, name, role, applied, lag }| RaftMember {
            group: wire.name.clone(),
            node,
            name,
            role: role.into(),
            applied,
            lag,
        };
        RaftGroup {
            replicas: wire.replicas.into_iter().map(member).collect(),
            name: wire.name,
            leader: (wire.leader != 0).then_some(wire.leader),
            committed: wire.committed,
            outage: non_empty(wire.outage),
        }
    }
}

impl Tabular for RaftMember {
    const COLUMNS: &'static [&'static str] = &["group", "replica", "role", "applied", "lag"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let number = |number: Option<u64>| number.map_or("unknown".to_owned(), |number| number.to_string());
        fields! { self:
            group,
            "replica" => self.name,
            role,
            "applied" => number(self.applied),
            "lag" => number(self.lag),
        }
    }
}

impl ClusterStatusView {
    /// Returns every replica of every group.
    #[must_use]
    pub fn members(&self) -> Vec<RaftMember> {
        self.groups.iter().flat_map(|group| group.replicas.clone()).collect()
    }

    /// Returns the cause and remedy of each group's outage.
    pub fn outages(&self) -> impl Iterator<Item = &str> {
        self.groups.iter().filter_map(|group| group.outage.as_deref())
    }

    /// Returns "yes", or "no" with the reasons.
    #[must_use]
    pub fn safe_to_stop_text(&self) -> Option<String> {
        let no = || format!("no: {}", self.unsafe_to_stop_because.join("; "));
        self.safe_to_stop.map(|is_safe| if is_safe { "yes".to_owned() } else { no() })
    }
}

impl From<v1::ClusterStatusResponse> for ClusterStatusView {
    fn from(wire: v1::ClusterStatusResponse) -> ClusterStatusView {
        let names: BTreeMap<_, _> = wire.nodes.iter().map(|node| (node.node, node.name.clone())).collect();
        from_wire!(wire => ClusterStatusView {
            cluster, node, revision, lease_ms, tenants, devices, certificates, denied, features, warnings,
            unsafe_to_stop_because;
            leader: (wire.leader != 0).then_some(wire.leader),
            digest: hex(&wire.digest),
            archive: None,
            nodes: wire.nodes.into_iter().map(|node| ClusterNodeView::new(node, &names)).collect(),
            safe_to_stop: (!wire.groups.is_empty()).then_some(wire.safe_to_stop),
            groups: wire.groups.into_iter().map(RaftGroup::from).collect(),
            expiry: wire.expiry.into_iter().map(CertificateExpiry::from).collect(),
        })
    }
}

impl Tabular for ClusterStatusView {
    const COLUMNS: &'static [&'static str] = &["cluster", "leader", "revision"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let mut fields = fields! { self:
            cluster,
            "leader" => self.leader.map_or("none: no quorum".to_owned(), |node| format!("node {node}")),
            revision,
            "lease" => format!("{} ms", self.lease_ms),
            tenants, devices, certificates,
            "denied credentials" => self.denied,
            "reported by" => format!("node {}", self.node),
        };
        if !self.features.iter().any(|name| name == revoq_credentials::Feature::LATEST.name()) {
            fields.push(("features in use", self.features.join(", ")));
        }
        let behind = self.nodes.iter().filter(|node| !node.lacks.is_empty());
        let behind: Vec<_> =
            behind.map(|node| format!("{} lacks {}", node.name, node.lacks.join(", "))).collect();
        if !behind.is_empty() {
            fields.push(("needs upgrade", behind.join("; ")));
        }
        fields.extend(self.archive.as_ref().map(|archive| ("archive", archive.summary())));
        fields.extend(self.safe_to_stop_text().map(|text| ("safe to stop a replica", text)));
        fields.extend(self.outages().map(|outage| ("outage", outage.to_owned())));
        fields.extend(self.warnings.iter().map(|warning| ("warning", warning.clone())));
        fields
    }
}

/// A replica or a broker node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `NodeStatus`")]
#[schema(as = Node)]
pub struct ClusterNodeView {
    pub node: u64,
    pub name: String,
    #[schema(value_type = String)]
    pub kind: Reported<NodeKind>,
    #[schema(value_type = String)]
    pub status: Reported<NodeState>,
    pub revision: u64,
    pub sessions: u64,
    pub address: String,
    pub joined: Timestamp,
    pub lease_until: Timestamp,
    /// Features that the responding replica supports and this node does not.
    pub lacks: Vec<String>,
    /// Other broker nodes that this one has no link to; at most 64.
    pub no_link_to: Vec<MeshPeerView>,
    /// When the node began to drain: to reject new clients and disconnect its own.
    pub drained: Timestamp,
}

/// A peer broker node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `Node`")]
#[schema(as = Peer)]
pub struct MeshPeerView {
    pub node: u64,
    pub name: String,
}

impl ClusterNodeView {
    /// `names` maps every node number to its name.
    fn new(wire: v1::NodeStatus, names: &BTreeMap<u64, String>) -> ClusterNodeView {
        let peer = |node: u64| Some(MeshPeerView { node, name: names.get(&node)?.clone() });
        from_wire!(wire => ClusterNodeView {
            node, name, revision, sessions, address, lacks;
            kind: Reported::decode(values::node_kind, wire.kind),
            status: wire.status.into(),
            joined: wire.joined_ms.into(),
            lease_until: wire.lease_until_ms.into(),
            no_link_to: wire.no_link_to.into_iter().filter_map(peer).collect(),
            drained: wire.drained_ms.into(),
        })
    }

    /// Returns the revision, or "unknown" for an unreachable replica, whose `revision` is 0.
    #[must_use]
    pub fn revision_text(&self) -> String {
        if self.status == NodeState::Unreachable { "unknown".to_owned() } else { self.revision.to_string() }
    }
}

impl Tabular for ClusterNodeView {
    const COLUMNS: &'static [&'static str] =
        &["node", "name", "kind", "status", "revision", "sessions", "address", "joined", "no_link_to"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        // A replica cannot have sessions, so a count of 0 would be misleading.
        let sessions = if self.kind == NodeKind::Replica { String::new() } else { self.sessions.to_string() };
        let drain = match (self.drained.0, self.sessions) {
            (None, _) => "",
            (Some(_), 0) => ", drained",
            (Some(_), _) => ", draining",
        };
        fields! { self:
            node, name, kind,
            "status" => format!("{}{drain}", self.status),
            "revision" => self.revision_text(),
            "sessions" => sessions,
            address, joined, lease_until,
            "no_link_to" => abbreviate_names(&self.no_link_to),
        }
    }
}

/// Returns the first names and a count of the rest, because an isolated node lists every peer.
fn abbreviate_names(peers: &[MeshPeerView]) -> String {
    let (named, others) = peers.split_at(peers.len().min(NAMES_MAX));
    let mut names: Vec<_> = named.iter().map(|peer| peer.name.clone()).collect();
    if !others.is_empty() {
        let bound = if peers.len() == NO_LINK_TO_MAX { "at least " } else { "" };
        names.push(format!("{bound}{} more", others.len()));
    }
    names.join(", ")
}

/// An administrator or API token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Administrator`")]
pub struct Administrator {
    pub name: String,
    #[schema(value_type = String)]
    pub role: Reported<Role>,
    /// The only tenant that the administrator can access. Absent for cluster-wide access.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// How it authenticates: `certificate` or `token`.
    #[schema(value_type = String)]
    pub shows: AdministratorCredential,
    pub fingerprint: String,
    pub not_after: Timestamp,
}

impl From<v1::Administrator> for Administrator {
    fn from(wire: v1::Administrator) -> Administrator {
        Administrator {
            name: wire.name,
            role: Reported::decode(values::role, wire.role),
            tenant: non_empty(wire.tenant),
            shows: if wire.by_token {
                AdministratorCredential::Token
            } else {
                AdministratorCredential::Certificate
            },
            fingerprint: hex(&wire.fingerprint),
            not_after: wire.not_after_ms.into(),
        }
    }
}

impl Tabular for Administrator {
    const COLUMNS: &'static [&'static str] =
        &["name", "role", "tenant", "credential", "not_after", "fingerprint"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: name, role, [tenant], "credential" => self.shows, not_after, fingerprint)
    }
}

/// A new API token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = AccessCreated)]
pub struct ApiTokenCreated {
    /// The revision of the change.
    pub revision: u64,
    /// The secret, returned only in the first response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The expiry time.
    pub not_after: Timestamp,
}

impl From<v1::CreateAccessResponse> for ApiTokenCreated {
    fn from(wire: v1::CreateAccessResponse) -> ApiTokenCreated {
        let v1::CreateAccessResponse { revision, token, not_after_ms } = wire;
        ApiTokenCreated { revision, token: non_empty(token), not_after: not_after_ms.into() }
    }
}

/// A setting with its current value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Setting`")]
pub struct Setting {
    pub key: String,
    pub value: String,
    pub default: String,
    pub description: String,
}

impl From<v1::Setting> for Setting {
    fn from(wire: v1::Setting) -> Setting {
        Setting { key: wire.key, value: wire.value, default: wire.default, description: wire.description }
    }
}

impl Tabular for Setting {
    const COLUMNS: &'static [&'static str] = &["key", "value", "default", "description"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: key, value, default, description)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_peer_lists_are_abbreviated() {
        let peers = |numbers: std::ops::Range<u64>| -> Vec<MeshPeerView> {
            numbers.map(|node| MeshPeerView { node, name: format!("b{node}") }).collect()
        };
        assert_eq!(abbreviate_names(&peers(1..1)), "");
        assert_eq!(abbreviate_names(&peers(1..4)), "b1, b2, b3");
        assert_eq!(abbreviate_names(&peers(1..9)), "b1, b2, b3, 5 more");
        assert_eq!(abbreviate_names(&peers(1..65)), "b1, b2, b3, at least 61 more");
    }
}
