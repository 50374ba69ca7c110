//! The messages that clients publish: their metadata, identified by a message ID, and their encoding.

use bytes::Bytes;
use revoq_message::{ClockEpoch, Message, MonotonicMillis};
use revoq_mqtt::{Publish, PublishProperties, QoS};

/// The tenants. They use the same client IDs.
pub(super) const TENANTS: [&str; 2] = ["a", "b"];
/// The topics of each tenant.
pub(super) const TOPICS: [&str; 3] = ["t/0", "t/1", "t/2"];

/// A message that a client publishes or registers as its will.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TestMessage {
    pub(super) tenant: usize,
    pub(super) topic: u8,
    pub(super) qos: u8,
    /// The index of the publishing client.
    pub(super) publisher: usize,
    /// The publisher's own count of its sessions.
    pub(super) session_count: u64,
    pub(super) is_will: bool,
    /// Only QoS 1 messages are retained.
    pub(super) retain: bool,
}

pub(super) fn qos(number: u8) -> QoS {
    match number {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}

impl TestMessage {
    /// Builds the message, with its ID as the payload.
    pub(super) fn build(&self, number: u64, unix_ms: u64) -> Message {
        let packet = Publish {
            dup: false,
            qos: qos(self.qos),
            retain: self.retain,
            topic: TOPICS[usize::from(self.topic)].parse().expect("a topic"),
            packet_id: None,
            properties: PublishProperties::default(),
            payload: Bytes::copy_from_slice(&number.to_be_bytes()),
        };
        Message::new(packet, MonotonicMillis(unix_ms))
    }

    /// Encodes the message as the log stores it.
    pub(super) fn encode(&self, number: u64, unix_ms: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.build(number, unix_ms).encode(ClockEpoch(0), &mut bytes);
        bytes
    }
}

/// Returns the ID of an encoded message.
pub(super) fn id_of_encoded(message: &[u8]) -> u64 {
    id_of(&Message::decode(&mut Bytes::copy_from_slice(message), ClockEpoch(0)).expect("a message"))
}

/// Returns the ID of a decoded message.
pub(super) fn id_of(message: &Message) -> u64 {
    u64::from_be_bytes(message.payload()[..].try_into().expect("a number"))
}
