//! Lets administrators follow and publish MQTT messages.
//!
//! ```text
//!  broker nodes ──▶ the replicas that serve them ──▶ the replica that was called ──▶ the follower
//! ```
//!
//! A tap is a broker node's record of a follower. It is renewed every second and closes when renewals
//! stop. So no failure requires cleanup, and a tap survives a node's move to another replica. The broker node
//! drops and counts messages above its rate limit.

mod follower;
mod publishing;
mod sources;

use bytes::Bytes;
use revoq_credentials::{DeviceName, Millis, TenantName};
use revoq_mqtt::{Topic, TopicFilter};
use revoq_proto::v1;
use revoq_proto::v1::follow_request::Of;

/// Selects the messages to follow.
pub struct FollowSelector {
    pub tenant: TenantName,
    pub of: FollowTarget,
}

/// The device or topic filter to follow.
pub enum FollowTarget {
    Device(DeviceName),
    Topics(TopicFilter),
}

/// A message that an administrator publishes.
pub struct NewMessage {
    pub tenant: TenantName,
    pub topic: Topic,
    pub payload: Bytes,
    pub qos: u32,
    pub retain: bool,
}

/// An item in a follower's stream.
pub enum FollowerUpdate {
    Message(ClientMessage),
    /// The number of messages dropped since the previous report.
    LeftOut(u64),
    /// The names of the broker nodes whose clients are not followed. Sent first, and on every change.
    Missing(Vec<String>),
}

/// A message as its broker node reports it.
pub struct ClientMessage {
    pub time: Millis,
    pub topic: String,
    /// The publishing device. This and `client_id` are empty if unknown.
    pub device: String,
    pub client_id: String,
    pub qos: u32,
    pub retain: bool,
    /// The size of the whole payload, in bytes.
    pub size: u64,
    /// The payload, possibly truncated.
    pub payload: Bytes,
}

impl From<&FollowSelector> for v1::FollowRequest {
    fn from(FollowSelector { tenant, of }: &FollowSelector) -> v1::FollowRequest {
        let of = match of {
            FollowTarget::Device(device) => Of::Device(device.to_string()),
            FollowTarget::Topics(filter) => Of::Filter(filter.as_str().to_owned()),
        };
        v1::FollowRequest { tenant: tenant.to_string(), of: Some(of) }
    }
}

impl From<NewMessage> for v1::PublishRequest {
    fn from(NewMessage { tenant, topic, payload, qos, retain }: NewMessage) -> v1::PublishRequest {
        let (tenant, topic) = (tenant.to_string(), topic.as_str().to_owned());
        v1::PublishRequest { tenant, topic, payload, qos, retain }
    }
}

impl From<v1::FollowedMessage> for ClientMessage {
    fn from(wire: v1::FollowedMessage) -> ClientMessage {
        let v1::FollowedMessage { time_ms, topic, device, client_id, qos, retain, size, payload } = wire;
        ClientMessage { time: Millis(time_ms), topic, device, client_id, qos, retain, size, payload }
    }
}
