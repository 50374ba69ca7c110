//! Events: the messages that the cluster itself publishes under `$revoq/events/`.
//!
//! `apply` derives presence events from claims. The leader derives credential and fence events from the audit
//! log. Any replica can propose findings. All are then published like wills.
//!
//! `apply` writes the topics and payloads to rows, so a change to either needs an
//! [`UpgradeRule`](crate::UpgradeRule).

use bytes::Bytes;
use minicbor::{Decode, Encode};
use revoq_credentials::Millis;
use revoq_message::{Message, MonotonicMillis};
use revoq_mqtt::{Publish, PublishProperties, QoS};
use serde::Serialize;

use crate::Position;

/// The maximum number of events in one command.
pub const EVENTS_MAX: usize = 256;

/// An event of one tenant.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TenantEvent {
    /// The tenant name.
    #[n(0)]
    pub tenant: String,
    /// Unix time in milliseconds.
    #[n(1)]
    pub time: u64,
    /// The type and its fields.
    #[n(2)]
    pub body: EventBody,
}

/// The type of an event, and the fields of its payload.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(tag = "type")]
#[expect(missing_docs, reason = "the manual describes the payloads")]
pub enum EventBody {
    #[n(0)]
    #[serde(rename = "presence.connected")]
    Connected(#[n(0)] Presence),
    #[n(1)]
    #[serde(rename = "presence.disconnected")]
    Disconnected(#[n(0)] Presence),
    #[n(2)]
    #[serde(rename = "credential.changed")]
    Credential(#[n(0)] CredentialChange),
    #[n(3)]
    #[serde(rename = "fence.completed")]
    Fence(#[n(0)] CompletedFence),
    #[n(4)]
    #[serde(rename = "finding.raised")]
    Finding(#[n(0)] RaisedFinding),
}

/// A connection that began or ended.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct Presence {
    /// `None` for an anonymous client.
    #[n(0)]
    pub(crate) device: Option<String>,
    #[n(1)]
    pub(crate) client_id: String,
    /// The position of the connection's claim.
    #[n(2)]
    pub(crate) connection: u64,
    #[n(3)]
    pub(crate) reason: String,
    #[n(4)]
    #[serde(flatten)]
    pub(crate) origin: Option<ConnectionOrigin>,
}

/// The two ends of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct ConnectionOrigin {
    /// The name of the broker node.
    #[n(0)]
    pub node: String,
    /// The client's IP address and port, unless the setting `presence_address` is off.
    #[n(1)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

/// The fields of an audit entry, and the device in its subject.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[expect(missing_docs, reason = "the manual describes the payloads")]
pub struct CredentialChange {
    #[n(0)]
    pub revision: u64,
    #[n(1)]
    pub action: String,
    #[n(2)]
    pub subject: String,
    #[n(3)]
    pub device: Option<String>,
    #[n(4)]
    pub before: String,
    #[n(5)]
    pub after: String,
    #[n(6)]
    pub detail: String,
    #[n(7)]
    pub actor: String,
}

/// A change that is in effect on every broker node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[expect(missing_docs, reason = "the manual describes the payloads")]
pub struct CompletedFence {
    #[n(0)]
    pub revision: u64,
    #[n(1)]
    pub action: String,
    #[n(2)]
    pub sessions_cut: u64,
}

/// Suspicious behavior of a device or client.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, Serialize)]
#[expect(missing_docs, reason = "the manual describes the payloads")]
pub struct RaisedFinding {
    #[n(0)]
    pub kind: String,
    #[n(1)]
    pub device: Option<String>,
    #[n(2)]
    pub client_id: Option<String>,
    #[n(3)]
    pub evidence: String,
}

#[derive(Serialize)]
struct EventPayload<'a> {
    #[serde(flatten)]
    body: &'a EventBody,
    tenant: &'a str,
    time: String,
    sequence: u64,
}

/// The numbers of the last audit entries whose events are published.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct AuditCursor {
    /// The entry of the last credential event.
    #[n(0)]
    pub credentials: u64,
    /// Trails `credentials` while a fence is incomplete.
    #[n(1)]
    pub fences: u64,
}

/// See [`LogCommand::PublishEvents`](crate::LogCommand::PublishEvents).
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct EventBatch {
    /// The batch is ignored unless the log's cursor has this value, so that it is published only once.
    #[n(0)]
    pub from: AuditCursor,
    /// The cursor after the batch.
    #[n(1)]
    pub to: AuditCursor,
    /// At most [`EVENTS_MAX`].
    #[n(2)]
    pub events: Vec<TenantEvent>,
}

impl TenantEvent {
    /// Returns the message that is published at `position`, or `None` if its topic is invalid.
    pub(crate) fn to_message(&self, position: Position) -> Option<Message> {
        let body = &self.body;
        let time = Millis(self.time).to_string();
        let payload = EventPayload { body, tenant: &self.tenant, time, sequence: position.0 };
        let publish = Publish {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: body.topic().parse().ok()?,
            packet_id: None,
            properties: PublishProperties::default(),
            payload: Bytes::from(serde_json::to_vec(&payload).ok()?),
        };
        Some(Message::new(publish, MonotonicMillis(self.time)))
    }
}

impl EventBody {
    fn topic(&self) -> String {
        let presence = |of: &Presence, change: &str| {
            let device = of.device.as_deref().unwrap_or_default();
            let level = device.replace('%', "%25").replace('+', "%2B").replace('#', "%23");
            format!("$revoq/events/presence/{level}/{change}")
        };
        match self {
            EventBody::Connected(of) => presence(of, "connected"),
            EventBody::Disconnected(of) => presence(of, "disconnected"),
            EventBody::Credential(change) => format!("$revoq/events/credential/{}", change.action),
            EventBody::Fence(_) => "$revoq/events/fence/completed".to_owned(),
            EventBody::Finding(finding) => format!("$revoq/events/finding/{}", finding.kind),
        }
    }
}
