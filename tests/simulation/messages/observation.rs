//! The observations that the invariants check.

use std::rc::Rc;

use bytes::Bytes;
use revoq_message_log::{AppliedEntry, Position};

use super::packet::MqttPacket;

#[derive(Clone, Debug)]
#[expect(dead_code, reason = "some fields are only printed in traces")]
pub(super) enum ObservedMessagingEvent {
    /// An entry was committed.
    Committed { index: u64, entry: Bytes, applied: Rc<AppliedEntry> },
    /// A node gave a client its session and sent CONNACK.
    Connected { link: u64, client: usize, session: Position, claim: Position },
    /// A node saw a connection end.
    Ended { link: u64, client: usize, is_clean_disconnect: bool },
    /// A client sent a packet.
    Sent { link: u64, client: usize, packet: MqttPacket },
    /// A client received a packet on its current connection.
    Received { link: u64, client: usize, packet: MqttPacket },
    /// A node started the effect of a PUBLISH from the connection with this claim.
    PublishReceived { message_id: u64, client: usize, claim: Position },
    /// A node stopped waiting for the other nodes to receive its messages.
    FlushTimedOut,
    /// A broker process started or was killed.
    NodesChanged,
    /// The log has removed a subscription while this message was in flight.
    UnsubscribedInFlight { session: Position, claim: Position, client: usize, message_id: u64 },
    /// A node acknowledged a message without the log, because no persistent session subscribes to its topic.
    AcknowledgedWithoutLog { node: u8, tenant: &'static str, topic: &'static str },
    /// The publisher received PUBACK or PUBREC.
    Acknowledged { message_id: u64 },
    /// A node sent SUBACK.
    Subscribed { session: Position, claim: Position, client: usize, topic: u8 },
    /// A node received UNSUBSCRIBE.
    Unsubscribed { session: Position, claim: Position, client: usize, topic: u8 },
    /// A client received a message that it did not recognize as a duplicate by its packet ID.
    Delivered { client: usize, message_id: u64, qos: u8, is_retained: bool },
}
