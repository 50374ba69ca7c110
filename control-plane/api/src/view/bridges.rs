//! Bridges and their status.
use std::fmt;

use revoq_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::forwarding::{QueueStatus, queue_status};
use super::{Tabular, Timestamp, fields, from_wire, non_empty};

/// Exchanges messages with another MQTT broker, the peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Bridge {
    /// The tenant.
    pub tenant: String,
    /// The name of the bridge.
    pub name: String,
    /// The address of the peer.
    pub url: String,
    /// The first rule that matches a topic applies.
    pub rules: Vec<BridgeRule>,
    /// The device that publishes inbound messages.
    pub device: Option<String>,
    /// `3.1.1` or `5`.
    pub protocol: String,
    /// The client ID at the peer.
    pub client_id: String,
    /// Only administrators receive the username, because some brokers expect a token there.
    pub username: Option<String>,
    /// Whether a password is stored.
    pub has_password: bool,
    /// When the client certificate expires.
    pub certificate_expires: Timestamp,
    /// The number of CA certificates that were given to verify the peer.
    pub ca_certificates: u64,
    /// Whether each connection starts a new session at the peer.
    pub clean_session: bool,
    /// Whether outbound messages keep their RETAIN flag.
    pub retain: bool,
    /// The maximum number of outbound messages per second.
    pub rate: Option<u32>,
    /// The protocol that the TLS handshake requests.
    pub alpn: Option<String>,
    /// The topic at the peer that has `1` while the bridge is connected, and otherwise `0`.
    pub state_topic: Option<String>,
    /// The outbound messages that wait for the next connection: `all`, `qos1` or `none`.
    pub offline_queue: String,
    /// The state, and the counts of outbound messages.
    #[serde(flatten)]
    pub queue: QueueStatus,
    /// The number of inbound messages that this cluster accepted.
    pub received: u64,
    /// When the current connection to the peer began.
    pub connected_since: Timestamp,
    /// When this cluster last accepted an inbound message.
    pub last_receipt: Timestamp,
    /// The number of inbound messages that the bridge could not forward.
    pub inbound_skipped: u64,
    /// The number of retained messages that were sent without the flag, because the peer does not support it.
    pub unretained: u64,
    /// The ways in which the bridge may have lost messages that no other count includes.
    pub possible_losses: Vec<PossibleLoss>,
}

/// A way in which a bridge may have lost messages without being told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct PossibleLoss {
    /// `in` or `out`.
    pub direction: String,
    /// `qos_0`, `mqtt_3`, `outage`, `session_lost` or `downgraded`.
    pub cause: String,
    /// The number of messages for the first two causes, and otherwise the number of incidents.
    pub count: u64,
    /// When the count last grew.
    pub last: Timestamp,
    /// A description of the counted situation.
    pub description: String,
}

impl From<v1::PossibleLoss> for PossibleLoss {
    fn from(wire: v1::PossibleLoss) -> PossibleLoss {
        from_wire!(wire => PossibleLoss { direction, cause, count, description; last: wire.last_ms.into(), })
    }
}

impl fmt::Display for PossibleLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} {} (last at {})", self.direction, self.count, self.description, self.last)
    }
}

impl From<v1::Bridge> for Bridge {
    fn from(wire: v1::Bridge) -> Bridge {
        let queue = queue_status!(wire);
        let options = wire.options.unwrap_or_default();
        from_wire!(wire => Bridge {
            tenant, name, url, protocol, client_id, has_password, ca_certificates, received, inbound_skipped,
            unretained;
            queue,
            connected_since: wire.connected_since_ms.into(),
            last_receipt: wire.last_receipt_ms.into(),
            rules: wire.rules.into_iter().map(Into::into).collect(),
            device: non_empty(wire.device),
            username: non_empty(wire.username),
            certificate_expires: wire.certificate_expires_ms.into(),
            clean_session: options.clean_session.unwrap_or(false),
            retain: options.retain.unwrap_or(true),
            rate: options.rate,
            alpn: options.alpn,
            state_topic: options.state_topic,
            offline_queue: options.offline_queue.unwrap_or_else(|| "all".to_owned()),
            possible_losses: wire.possible_losses.into_iter().map(Into::into).collect(),
        })
    }
}

impl Tabular for Bridge {
    const COLUMNS: &'static [&'static str] = &[
        "name",
        "state",
        "url",
        "backlog",
        "delivered",
        "skipped",
        "set_aside",
        "dropped",
        "received",
        "inbound_skipped",
        "last_error",
    ];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let rules: Vec<_> = self.rules.iter().map(ToString::to_string).collect();
        let losses: Vec<_> = self.possible_losses.iter().map(ToString::to_string).collect();
        let configuration = fields!(self: name, tenant, url, "rules" => rules.join(", "), [device], protocol,
            client_id, [username], has_password, certificate_expires, ca_certificates, clean_session, retain, [rate],
            [alpn], [state_topic], offline_queue);
        let others = fields!(self: connected_since, unretained, received, last_receipt, inbound_skipped,
            "possible_losses" => losses.join("; "));
        [configuration, self.queue.fields(), others].concat()
    }
}

/// Forwards the topics that match a prefix followed by the filter, and replaces that prefix with the other one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BridgeRule {
    /// `in`, `out` or `both`.
    pub direction: String,
    /// The filter without a prefix. If it is empty, the two prefixes are whole topics.
    pub filter: String,
    /// The maximum QoS, which defaults to 1. 2 is treated as 1.
    #[serde(default = "at_least_once")]
    #[schema(maximum = 2)]
    pub qos: u32,
    /// The prefix in this cluster.
    #[serde(default)]
    pub local_prefix: String,
    /// The prefix at the peer.
    #[serde(default)]
    pub remote_prefix: String,
}

fn at_least_once() -> u32 {
    1
}

impl From<v1::BridgeRule> for BridgeRule {
    fn from(wire: v1::BridgeRule) -> BridgeRule {
        from_wire!(wire => BridgeRule { direction, filter, qos, local_prefix, remote_prefix; })
    }
}

impl From<BridgeRule> for v1::BridgeRule {
    fn from(
        BridgeRule { direction, filter, qos, local_prefix, remote_prefix }: BridgeRule,
    ) -> v1::BridgeRule {
        v1::BridgeRule { direction, filter, qos, local_prefix, remote_prefix }
    }
}

impl fmt::Display for BridgeRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BridgeRule { direction, filter, qos, local_prefix, remote_prefix } = self;
        write!(f, "{direction} {local_prefix}{filter} (")?;
        if local_prefix != remote_prefix {
            write!(f, "{remote_prefix}{filter} at the peer, ")?;
        }
        write!(f, "QoS {qos})")
    }
}
