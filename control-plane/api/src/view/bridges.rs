//! Bridges and their status.
use std::fmt;

use revoq_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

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
    /// `active`, `failing`, `paused`, `pending` or `inactive`.
    pub state: String,
    /// Why the bridge is not active.
    pub reason: Option<String>,
    /// The number of queued outbound messages.
    pub backlog: u64,
    /// The bytes that the backlog counts toward the tenant's quota.
    pub backlog_bytes: u64,
    /// When the oldest message of the backlog was queued.
    pub oldest: Timestamp,
    /// The number of outbound messages that the peer accepted.
    pub delivered: u64,
    /// The number of inbound messages that this cluster accepted.
    pub received: u64,
    /// The number of outbound messages that the bridge could not forward.
    pub skipped: u64,
    /// The number of outbound messages that expired, or were evicted or discarded, before their delivery.
    pub dropped: u64,
    /// The number of outbound messages that were not queued, because of a quota or low disk space.
    pub rejected: u64,
    /// When the peer last accepted a message.
    pub last_delivery: Timestamp,
    /// The cause of the last failure or skipped message.
    pub last_error: Option<String>,
    /// The time of `last_error`.
    pub last_error_time: Timestamp,
    /// When the current series of failures began.
    pub failing_since: Timestamp,
    /// When the bridge tries again.
    pub next_attempt: Timestamp,
    /// When the current connection to the peer began.
    pub connected_since: Timestamp,
    /// When this cluster last accepted an inbound message.
    pub last_receipt: Timestamp,
    /// The number of inbound messages that the bridge could not forward.
    pub inbound_skipped: u64,
    /// The number of retained messages that were sent without the flag, because the peer does not support it.
    pub unretained: u64,
}

impl From<v1::Bridge> for Bridge {
    fn from(wire: v1::Bridge) -> Bridge {
        from_wire!(wire => Bridge {
            tenant, name, url, protocol, client_id, has_password, ca_certificates, state, backlog, backlog_bytes,
            delivered, received, skipped, dropped, rejected, inbound_skipped, unretained;
            connected_since: wire.connected_since_ms.into(),
            last_receipt: wire.last_receipt_ms.into(),
            rules: wire.rules.into_iter().map(Into::into).collect(),
            device: non_empty(wire.device),
            username: non_empty(wire.username),
            certificate_expires: wire.certificate_expires_ms.into(),
            reason: non_empty(wire.reason),
            oldest: wire.oldest_ms.into(),
            last_delivery: wire.last_delivery_ms.into(),
            last_error: non_empty(wire.last_error),
            last_error_time: wire.last_error_ms.into(),
            failing_since: wire.failing_since_ms.into(),
            next_attempt: wire.next_attempt_ms.into(),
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
        "dropped",
        "received",
        "inbound_skipped",
        "last_error",
    ];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let rules: Vec<_> = self.rules.iter().map(ToString::to_string).collect();
        fields!(self: name, tenant, url, "rules" => rules.join(", "), [device], protocol, client_id, [username],
            has_password, certificate_expires, ca_certificates, state, [reason], connected_since, backlog,
            backlog_bytes, oldest, delivered, last_delivery, skipped, dropped, rejected, unretained, received,
            last_receipt, inbound_skipped, [last_error], last_error_time, failing_since, next_attempt)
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
