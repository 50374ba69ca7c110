//! Live sessions.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Tabular, Timestamp, hex};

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
    pub node: u64,
    pub node_name: String,
    pub connection: u64,
    pub address: String,
    pub protocol: String,
    pub transport: String,
    pub connected: Timestamp,
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

impl From<v1::Session> for Session {
    fn from(wire: v1::Session) -> Session {
        Session {
            client_id: wire.client_id,
            tenant: wire.tenant,
            device: non_empty(wire.device),
            fingerprint: non_empty(hex(&wire.fingerprint)),
            authority: non_empty(wire.authority),
            password: non_empty(hex(&wire.password)),
            token: non_empty(hex(&wire.token)),
            node: wire.node,
            node_name: wire.node_name,
            connection: wire.connection,
            address: wire.address,
            protocol: wire.protocol,
            transport: wire.transport,
            connected: wire.connected_ms.into(),
        }
    }
}

impl Tabular for Session {
    const COLUMNS: &'static [&'static str] =
        &["client_id", "device", "node_name", "protocol", "transport", "address", "connected"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("client_id", self.client_id.clone()),
            ("tenant", self.tenant.clone()),
            ("device", self.device.clone().unwrap_or_default()),
            ("fingerprint", self.fingerprint.clone().unwrap_or_default()),
            ("authority", self.authority.clone().unwrap_or_default()),
            ("password", self.password.clone().unwrap_or_default()),
            ("token", self.token.clone().unwrap_or_default()),
            ("node", self.node.to_string()),
            ("node_name", self.node_name.clone()),
            ("connection", self.connection.to_string()),
            ("protocol", self.protocol.clone()),
            ("transport", self.transport.clone()),
            ("address", self.address.clone()),
            ("connected", self.connected.to_string()),
        ]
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

impl From<v1::SessionCount> for NodeSessionCount {
    fn from(wire: v1::SessionCount) -> NodeSessionCount {
        NodeSessionCount { node: wire.node, node_name: wire.node_name, sessions: wire.sessions }
    }
}

impl Tabular for NodeSessionCount {
    const COLUMNS: &'static [&'static str] = &["node", "name", "sessions"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("node", self.node.to_string()),
            ("name", self.node_name.clone()),
            ("sessions", self.sessions.to_string()),
        ]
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
}

impl From<v1::Refusal> for Refusal {
    fn from(wire: v1::Refusal) -> Refusal {
        Refusal {
            time: wire.time_ms.into(),
            node: wire.node,
            node_name: wire.node_name,
            address: wire.address,
            tenant: non_empty(wire.tenant),
            device: non_empty(wire.device),
            client_id: non_empty(wire.client_id),
            cause: wire.cause,
        }
    }
}

impl Tabular for Refusal {
    const COLUMNS: &'static [&'static str] =
        &["time", "node_name", "address", "device", "client_id", "cause"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        vec![
            ("time", self.time.to_string()),
            ("node", self.node.to_string()),
            ("node_name", self.node_name.clone()),
            ("address", self.address.clone()),
            ("tenant", self.tenant.clone().unwrap_or_default()),
            ("device", self.device.clone().unwrap_or_default()),
            ("client_id", self.client_id.clone().unwrap_or_default()),
            ("cause", self.cause.clone()),
        ]
    }
}
