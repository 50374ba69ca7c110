//! Pending acknowledgements to the client, in the order of its PUBLISH packets.

use std::collections::{BTreeSet, VecDeque};

use revoq_mqtt::{Ack, Packet, PacketId, ReasonCode};

use crate::StreamId;

/// Identifies a QoS 1 or 2 PUBLISH that awaits acknowledgement. The driver passes it back once the router has
/// the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PublishAckToken {
    pub(crate) stream: StreamId,
    packet_id: Option<PacketId>,
    number: u64,
}

impl PublishAckToken {
    /// The packet identifier of a QoS 2 message on the control stream. A log that records this identifier
    /// publishes the message exactly once, whatever happens to this connection. Returns `None` on a data
    /// stream, whose identifiers end with the stream.
    #[must_use]
    pub fn packet_id(&self) -> Option<PacketId> {
        self.packet_id
    }
}

/// Sends PUBACK and PUBREC in the order in which the PUBLISH packets arrived ([MQTT-4.6.0-2],
/// [MQTT-4.6.0-3]), regardless of the order in which the driver responds.
#[derive(Debug, Default)]
pub(crate) struct AckQueue {
    /// The stream on which the PUBLISH packets arrive. Each stream has its own packet identifiers.
    stream: StreamId,
    waiting: VecDeque<PendingAck>,
    /// The token number of the first entry in `waiting`. Later entries are numbered consecutively.
    first: u64,
    /// The number of PUBACK entries in `waiting`.
    pubacks: usize,
    /// The identifiers of received QoS 2 messages that await PUBREL. Bounded by the 65,535 possible
    /// identifiers.
    received: BTreeSet<PacketId>,
}

/// The type of packet that acknowledges a PUBLISH.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckKind {
    PubAck,
    PubRec,
}

#[derive(Debug)]
struct PendingAck {
    kind: AckKind,
    packet_id: PacketId,
    result: Option<ReasonCode>,
}

impl AckQueue {
    pub(crate) fn for_stream(stream: StreamId) -> AckQueue {
        AckQueue { stream, ..AckQueue::default() }
    }

    pub(crate) fn stream(&self) -> StreamId {
        self.stream
    }

    /// The number of PUBLISH packets that are waiting for the router.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// The number of PUBLISH packets that count against Receive Maximum: those without a PUBACK or PUBCOMP
    /// yet (section 4.9).
    #[inline]
    pub(crate) fn unfinished(&self) -> usize {
        self.received.len() + self.pubacks
    }

    /// Whether a QoS 2 message with this identifier has already been received ([MQTT-4.3.3-10]).
    #[inline]
    pub(crate) fn is_received(&self, packet_id: PacketId) -> bool {
        self.received.contains(&packet_id)
    }

    /// Registers a PUBLISH that must be acknowledged.
    pub(crate) fn register(&mut self, kind: AckKind, packet_id: PacketId) -> PublishAckToken {
        match kind {
            AckKind::PubAck => self.pubacks += 1,
            AckKind::PubRec => _ = self.received.insert(packet_id),
        }
        let is_known = kind == AckKind::PubRec && self.stream == StreamId::CONTROL;
        let number = self.first + self.waiting.len() as u64;
        let token = PublishAckToken { stream: self.stream, packet_id: is_known.then_some(packet_id), number };
        self.waiting.push_back(PendingAck { kind, packet_id, result: None });
        token
    }

    /// Registers a duplicate QoS 2 PUBLISH, which is acknowledged again, in order, but not published.
    pub(crate) fn register_duplicate(&mut self, packet_id: PacketId) {
        let result = Some(ReasonCode::Success);
        self.waiting.push_back(PendingAck { kind: AckKind::PubRec, packet_id, result });
    }

    /// Records the result of one PUBLISH. Ignores a token that is no longer pending.
    pub(crate) fn set_result(&mut self, token: PublishAckToken, reason: ReasonCode) {
        let waiting = token.number.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        if let Some(waiting) = waiting.and_then(|index| self.waiting.get_mut(index)) {
            waiting.result = Some(reason);
        }
    }

    /// Returns the next acknowledgement that is ready to send.
    pub(crate) fn next(&mut self) -> Option<Packet> {
        debug_assert!(self.pubacks <= self.waiting.len(), "only waiting PUBACKs use the receive quota");
        let PendingAck { kind, packet_id, result } = *self.waiting.front()?;
        let ack = Ack::new(packet_id, result?);
        self.waiting.pop_front();
        self.first += 1;
        Some(match kind {
            AckKind::PubAck => {
                self.pubacks -= 1;
                Packet::PubAck(ack)
            }
            AckKind::PubRec => {
                if ack.reason.is_error() {
                    self.received.remove(&packet_id);
                }
                Packet::PubRec(ack)
            }
        })
    }

    /// Restores the state of a resumed session.
    pub(crate) fn resume(received: BTreeSet<PacketId>) -> AckQueue {
        AckQueue { received, ..AckQueue::default() }
    }

    /// Returns the identifiers of the QoS 2 messages that the router has accepted. The client retransmits the
    /// messages that were not accepted.
    pub(crate) fn into_received(mut self) -> BTreeSet<PacketId> {
        for waiting in self.waiting.iter().filter(|waiting| waiting.result.is_none_or(ReasonCode::is_error)) {
            self.received.remove(&waiting.packet_id);
        }
        self.received
    }

    /// Frees an identifier on PUBREL. Returns `None` if the identifier is unknown. If its PUBREC has not been
    /// sent yet, keeps the identifier and returns `Some(false)`.
    pub(crate) fn release(&mut self, packet_id: PacketId) -> Option<bool> {
        let is_pending =
            |waiting: &PendingAck| waiting.kind == AckKind::PubRec && waiting.packet_id == packet_id;
        if !self.received.contains(&packet_id) {
            return None;
        }
        let free = !self.waiting.iter().any(is_pending);
        if free {
            self.received.remove(&packet_id);
        }
        Some(free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(value: u16) -> PacketId {
        PacketId::new(value).expect("not zero")
    }

    fn puback(value: u16, reason: ReasonCode) -> Option<Packet> {
        Some(Packet::PubAck(Ack::new(id(value), reason)))
    }

    fn pubrec(value: u16, reason: ReasonCode) -> Option<Packet> {
        Some(Packet::PubRec(Ack::new(id(value), reason)))
    }

    #[test]
    fn acknowledgements_are_sent_in_arrival_order() {
        let mut acks = AckQueue::default();
        let one = acks.register(AckKind::PubAck, id(7));
        let two = acks.register(AckKind::PubRec, id(5));
        let three = acks.register(AckKind::PubAck, id(6));
        acks.set_result(two, ReasonCode::Success);
        assert_eq!(acks.next(), None);
        acks.set_result(one, ReasonCode::NoMatchingSubscribers);
        assert_eq!(acks.next(), puback(7, ReasonCode::NoMatchingSubscribers));
        assert_eq!(acks.next(), pubrec(5, ReasonCode::Success));
        assert_eq!(acks.next(), None);
        acks.set_result(one, ReasonCode::Success);
        acks.set_result(three, ReasonCode::Success);
        assert_eq!(acks.next(), puback(6, ReasonCode::Success));
        assert_eq!((acks.len(), acks.unfinished()), (0, 1), "identifier 5 awaits PUBREL");
    }

    #[test]
    fn a_qos_2_identifier_is_in_use_until_pubrel() {
        let mut acks = AckQueue::default();
        let token = acks.register(AckKind::PubRec, id(1));
        assert!(acks.is_received(id(1)));
        assert_eq!(acks.release(id(1)), Some(false), "PUBREC has not been sent yet");
        acks.set_result(token, ReasonCode::Success);
        assert_eq!(acks.next(), pubrec(1, ReasonCode::Success));
        acks.register_duplicate(id(1));
        assert_eq!(acks.unfinished(), 1, "a duplicate counts once");
        assert_eq!(acks.next(), pubrec(1, ReasonCode::Success));
        assert_eq!(acks.release(id(1)), Some(true));
        assert_eq!(acks.release(id(1)), None);
        assert_eq!(acks.unfinished(), 0);
    }

    #[test]
    fn a_refusal_frees_the_identifier() {
        let mut acks = AckQueue::default();
        let token = acks.register(AckKind::PubRec, id(1));
        acks.set_result(token, ReasonCode::QuotaExceeded);
        assert_eq!(acks.next(), pubrec(1, ReasonCode::QuotaExceeded));
        assert!(!acks.is_received(id(1)));
    }
}
