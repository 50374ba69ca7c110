//! The messages in flight to a client with a persistent session.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use revoq_message_log::{DeliveryCursor, InFlightMessage, Position};

use crate::messages::engine::SimulationEngine;
use crate::messages::packet::MqttPacket;

#[derive(Debug)]
pub(super) struct SendWindow {
    pub(super) cursor: DeliveryCursor,
    /// All messages up to this position have been passed on for delivery.
    pub(super) delivered_until: Position,
    /// The positions and IDs of the messages that were read but not sent, because a snapshot precedes them.
    pub(super) loaded: VecDeque<(Position, u64)>,
    /// The messages that were resent from their copies. They may still be queued too.
    pub(super) copied: BTreeSet<Position>,
    pub(super) is_reading: bool,
    /// Whether the leader pushes the messages of all the session's queues to this node.
    pub(super) is_pushed: bool,
    /// Whether messages were pushed until the previous stream ended.
    pub(super) was_pushed: bool,
    /// The topics of unconfirmed subscriptions. The leader may or may not be pushing their messages yet.
    pub(super) subscribing: Vec<u8>,
    /// The queue number of each subscribed topic.
    pub(super) subscriptions: BTreeMap<u8, Option<Position>>,
    pub(super) in_flight: BTreeMap<u16, InFlightDelivery>,
    /// Exchanges from an earlier connection whose messages will be redelivered.
    pub(super) exchanges: Vec<InFlightMessage>,
    /// Progress that has not been reported yet.
    pub(super) finished: Vec<Position>,
    pub(super) completed: Vec<u16>,
    pub(super) floor: Position,
}

/// A message whose delivery is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InFlightDelivery {
    pub(super) position: Position,
    pub(super) message_id: u64,
    /// Whether it is sent because the client has subscribed.
    is_retained: bool,
    pub(super) phase: DeliveryPhase,
}

impl InFlightDelivery {
    pub(super) fn new(position: Position, message_id: u64, is_retained: bool) -> InFlightDelivery {
        InFlightDelivery { position, message_id, is_retained, phase: DeliveryPhase::Sent }
    }

    pub(super) fn qos(&self, engine: &SimulationEngine) -> u8 {
        let message = engine.message(self.message_id);
        message.qos.min(1 + message.topic % 2)
    }

    pub(super) fn packet(&self, engine: &SimulationEngine, packet_id: u16) -> MqttPacket {
        MqttPacket::Deliver {
            packet_id,
            message_id: self.message_id,
            qos: self.qos(engine),
            is_retained: self.is_retained,
        }
    }

    /// Encodes the copy that the log stores.
    pub(super) fn encode(&self) -> [u8; 8] {
        (self.message_id << 1 | u64::from(self.is_retained)).to_be_bytes()
    }

    pub(super) fn decode(position: Position, copy: &[u8]) -> InFlightDelivery {
        let number = u64::from_be_bytes(copy.try_into().expect("a number"));
        InFlightDelivery::new(position, number >> 1, number & 1 == 1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryPhase {
    /// The QoS 2 packet ID has not been committed yet.
    CommittingId,
    /// PUBLISH has been sent.
    Sent,
    /// PUBREC has arrived but has not been committed yet.
    CommittingPubrec,
    /// PUBREL has been sent.
    Released,
}

impl SendWindow {
    /// Creates the window of a session that has received all messages up to `after`.
    pub(super) fn new(after: Position) -> SendWindow {
        SendWindow {
            cursor: DeliveryCursor::following(after),
            delivered_until: after,
            loaded: VecDeque::new(),
            copied: BTreeSet::new(),
            is_reading: false,
            is_pushed: true,
            was_pushed: false,
            subscribing: Vec::new(),
            subscriptions: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            exchanges: Vec::new(),
            finished: Vec::new(),
            completed: Vec::new(),
            floor: after,
        }
    }

    /// Returns the queues that the session reads from.
    pub(super) fn queues(&self) -> impl Iterator<Item = Position> + '_ {
        self.subscriptions.values().flatten().copied()
    }

    /// Returns the lowest free packet ID, so that IDs are reused quickly.
    pub(super) fn free_packet_id(&self) -> u16 {
        let is_used = |id: &u16| {
            // An ID is still in use until the completion of its exchange is reported. Otherwise that report
            // would also end a new exchange with the same ID.
            self.in_flight.contains_key(id)
                || self.completed.contains(id)
                || self.exchanges.iter().any(|exchange| exchange.packet_id == *id)
        };
        (1..=u16::MAX).find(|id| !is_used(id)).expect("a packet ID is free")
    }

    pub(super) fn room(&self, receive_max: usize) -> usize {
        receive_max.saturating_sub(self.in_flight.len() + self.loaded.len())
    }

    /// Returns whether every queued message up to this position has been sent.
    pub(super) fn has_delivered(&self, until: Position) -> bool {
        match self.loaded.front() {
            Some((next, _)) => *next > until,
            None => self.is_pushed && self.cursor.next_page().is_none_or(|after| after >= until),
        }
    }

    /// Returns the position up to which the client has received every message.
    pub(super) fn done_until(&self) -> Position {
        let is_open = |in_flight: &&InFlightDelivery| in_flight.phase != DeliveryPhase::Released;
        let open = self.in_flight.values().filter(is_open).map(|in_flight| in_flight.position);
        let first = open.chain(self.loaded.front().map(|(position, _)| *position)).min();
        first
            .map_or(self.delivered_until, |first| Position(first.0 - 1).min(self.delivered_until))
            .max(self.floor)
    }
}
