//! Messages of clients: what is known of each by its number, and its wire form.

use bytes::Bytes;
use revoq_message::{Epoch, Message, Tick};
use revoq_mqtt::{Publish, PublishProperties, QoS};

/// The tenants. Their clients use the same names.
pub(super) const TENANTS: [&str; 2] = ["a", "b"];
/// The topics of each.
pub(super) const TOPICS: [&str; 3] = ["t/0", "t/1", "t/2"];

/// A message that a client publishes, or leaves as its will.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Letter {
    pub(super) tenant: usize,
    pub(super) topic: u8,
    pub(super) qos: u8,
    /// The client that wrote it.
    pub(super) by: usize,
    /// The session of that client, as it counts them.
    pub(super) era: u64,
    pub(super) is_will: bool,
}

pub(super) fn qos(number: u8) -> QoS {
    match number {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}

impl Letter {
    /// As it stands in the log, with its number as the payload.
    pub(super) fn encode(&self, number: u64, unix_ms: u64) -> Vec<u8> {
        let packet = Publish {
            dup: false,
            qos: qos(self.qos),
            retain: false,
            topic: TOPICS[usize::from(self.topic)].parse().expect("a topic"),
            packet_id: None,
            properties: PublishProperties::default(),
            payload: Bytes::copy_from_slice(&number.to_be_bytes()),
        };
        let mut bytes = Vec::new();
        Message::new(packet, Tick(unix_ms)).encode(Epoch(0), &mut bytes);
        bytes
    }
}

/// The number of the letter in a message.
pub(super) fn number(message: &[u8]) -> u64 {
    number_in(&Message::decode(&mut Bytes::copy_from_slice(message), Epoch(0)).expect("a message"))
}

/// The same of a decoded message.
pub(super) fn number_in(message: &Message) -> u64 {
    u64::from_be_bytes(message.payload()[..].try_into().expect("a number"))
}
