//! Live sessions.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Tabular, Timestamp, fields, from_wire, hex, non_empty};

/// A live session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Session`")]
pub struct Session {
    pub client_id: String,
    pub tenant: String,
    pub device: Option<String>,
    pub fingerprint: Option<String>,
    pub authority: Option<String>,
    pub password: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jwt_issuer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub jwt_id: Option<String>,
    pub node: u64,
    pub node_name: String,
    pub connection: u64,
    pub address: String,
    pub protocol: String,
    pub transport: String,
    pub connected: Timestamp,
}

impl From<v1::Session> for Session {
    fn from(wire: v1::Session) -> Session {
        from_wire!(wire => Session {
            client_id, tenant, node, node_name, connection, address, protocol, transport;
            device: non_empty(wire.device),
            fingerprint: non_empty(hex(&wire.fingerprint)),
            authority: non_empty(wire.authority),
            password: non_empty(hex(&wire.password)),
            token: non_empty(hex(&wire.token)),
            jwt_issuer: non_empty(wire.jwt_issuer),
            jwt_id: non_empty(wire.jwt_id),
            connected: wire.connected_ms.into(),
        })
    }
}

impl Tabular for Session {
    const COLUMNS: &'static [&'static str] =
        &["client_id", "device", "node_name", "protocol", "transport", "address", "connected"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields! { self:
            client_id, tenant, [device], [fingerprint], [authority], [password], [token], [jwt_issuer],
            [jwt_id], node, node_name, connection,
            protocol, transport, address, connected,
        }
    }
}

/// A list of live sessions, possibly truncated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SessionList {
    /// The total number of sessions, including those beyond the limit.
    pub total: u64,
    /// Broker nodes that did not respond.
    pub missing: Vec<String>,
    /// The sessions.
    pub items: Vec<Session>,
}

impl From<v1::ListSessionsResponse> for SessionList {
    fn from(wire: v1::ListSessionsResponse) -> SessionList {
        SessionList {
            total: wire.total,
            missing: wire.missing,
            items: wire.sessions.into_iter().map(Session::from).collect(),
        }
    }
}

/// The number of sessions on a broker node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::SessionCount`")]
#[schema(as = NodeCount)]
pub struct NodeSessionCount {
    pub node: u64,
    pub node_name: String,
    pub sessions: u64,
}

/// Warns that a dry run lacks the session counts of these broker nodes, if there are any.
#[must_use]
pub fn uncounted_nodes_warning(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| {
        format!(
            "the session counts of {} are missing, because no response arrived; the change applies there too. \
             See `revoqctl cluster nodes`",
            names.join(", ")
        )
    })
}

impl From<v1::SessionCount> for NodeSessionCount {
    fn from(wire: v1::SessionCount) -> NodeSessionCount {
        NodeSessionCount { node: wire.node, node_name: wire.node_name, sessions: wire.sessions }
    }
}

impl Tabular for NodeSessionCount {
    const COLUMNS: &'static [&'static str] = &["node", "name", "sessions"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: node, "name" => self.node_name, sessions)
    }
}

/// A rejected connection attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Refusal`")]
pub struct Refusal {
    pub time: Timestamp,
    pub node: u64,
    pub node_name: String,
    pub address: String,
    pub tenant: Option<String>,
    pub device: Option<String>,
    pub client_id: Option<String>,
    pub cause: String,
    #[serde(flatten)]
    pub typed_cause: super::TypedCause,
    pub is_resolved: bool,
}

impl From<v1::Refusal> for Refusal {
    fn from(wire: v1::Refusal) -> Refusal {
        from_wire!(wire => Refusal {
                    node, node_name, address, cause, is_resolved;
        typed_cause: wire.typed_cause.into(),
                    time: wire.time_ms.into(),
                    tenant: non_empty(wire.tenant),
                    device: non_empty(wire.device),
                    client_id: non_empty(wire.client_id),
                })
    }
}

impl Tabular for Refusal {
    const COLUMNS: &'static [&'static str] =
        &["time", "node_name", "address", "device", "client_id", "cause"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: time, node, node_name, address, [tenant], [device], [client_id], cause)
    }
}
