//! Passes live, retained and queued messages to a client through the real [`SnapshotMerger`].
//!
//! [`SnapshotMerger`]: revoq_ordering::SnapshotMerger

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use revoq_message::{ClockEpoch, Delivery, Message, StreamId, SubscriptionParameters};
use revoq_message_log::query::StoredRetainedMessage;
use revoq_message_log::{
    CopyInFlightCommand, InFlightCopy, InFlightMessage, LogCommand, Position, RetainedCursor,
};
use revoq_mqtt::{PacketId, SubscribeOptions, Topic, TopicFilter};
use revoq_ordering::{Checkpoint, DeliverySink, FilterPage, SnapshotPage, retained_position_guard};
use revoq_session::Config;

use super::SimulatedBroker;
use super::responses::PendingCommand;
use super::window::{DeliveryPhase, InFlightDelivery, SendWindow};
use crate::messages::engine::SimulationEngine;
use crate::messages::fault::InjectedFault;
use crate::messages::packet::{MqttPacket, ReadQuery};
use crate::messages::test_message::{TOPICS, id_of, qos};

static CONFIG: LazyLock<Config> = LazyLock::new(Config::default);

pub(super) fn filter(topic: u8) -> TopicFilter {
    TOPICS[usize::from(topic)].parse().expect("a filter")
}

/// The inverse of [`filter`].
pub(super) fn topic(filter: &str) -> u8 {
    let topic = TOPICS.iter().position(|topic| *topic == filter).expect("a topic");
    u8::try_from(topic).expect("the value is small")
}

pub(super) fn terms(topic: u8) -> SubscriptionParameters {
    let options = SubscribeOptions { qos: qos(1 + topic % 2), ..SubscribeOptions::default() };
    SubscriptionParameters { options, id: None, stream: StreamId(0), is_mapped: false }
}

pub(super) fn cursor(Checkpoint { filter, next }: &Checkpoint) -> RetainedCursor<'_> {
    RetainedCursor { filter: filter.as_str(), next: next.as_ref().map(Topic::as_str) }
}

/// Collects the messages that the merger releases. A clean session has no window.
struct CollectingSink<'a> {
    window: Option<&'a SendWindow>,
    receive_max: usize,
    deliveries: Vec<Delivery>,
}

impl DeliverySink for CollectingSink<'_> {
    fn has_received_queue(&mut self, until: Position) -> bool {
        self.window.is_none_or(|window| window.has_delivered(until))
    }

    fn has_room(&mut self, _delivery: &Delivery, _may_queue: bool) -> bool {
        self.window.is_none_or(|window| window.in_flight.len() + self.deliveries.len() < self.receive_max)
    }

    fn deliver(&mut self, delivery: Delivery) {
        self.deliveries.push(delivery);
    }
}

impl SimulatedBroker {
    /// Offers a routed message to the clean sessions that subscribe to it.
    pub(super) fn deliver_live(
        &mut self,
        engine: &mut SimulationEngine,
        message_id: u64,
        position: Option<Position>,
    ) {
        let of = engine.message(message_id);
        let is_subscriber = |known: &super::ClientConnection| {
            let mut filters = known.subscriptions.iter().map(|subscription| subscription.filter.as_str());
            !known.is_persistent()
                && known.client % 2 == of.tenant
                && filters.any(|filter| topic(filter) == of.topic)
        };
        for (link, known) in self.links.iter_mut().filter(|(_, known)| is_subscriber(known)) {
            let delivery = Delivery::new(&Arc::new(of.build(message_id, 0)), &terms(of.topic), false);
            let mut delivery = delivery.expect("no subscription has No Local");
            if let Some(position) = position {
                delivery = delivery.with_guard(retained_position_guard(position));
            }
            let due = match engine.has_fault(InjectedFault::LiveBeforeSnapshot) {
                true => Some(delivery),
                false => known.merger.handle_live(delivery, &known.subscriptions, &CONFIG),
            };
            due.into_iter().for_each(|delivery| send_unacknowledged(engine, *link, &delivery));
        }
    }

    /// Sends the queued and retained messages that are due, and requests more.
    pub(super) fn deliver_stored(&mut self, engine: &mut SimulationEngine, link: u64) {
        let receive_max = engine.plan.receive_max;
        while let Some(known) = self.links.get_mut(&link) {
            let limit = known.merger.queue_limit();
            if let Some((position, message_id)) =
                known.window.loaded.pop_front_if(|(position, _)| *position <= limit)
            {
                self.deliver(engine, link, InFlightDelivery::new(position, message_id, false));
                continue;
            }
            let window = known.is_persistent().then_some(&known.window);
            let mut sink = CollectingSink { window, receive_max, deliveries: Vec::new() };
            if !known.merger.deliver(&mut sink) {
                break;
            }
            for delivery in sink.deliveries {
                match delivery.position() {
                    Some(position) => self.deliver(
                        engine,
                        link,
                        InFlightDelivery::new(Position(position), id_of(delivery.message()), true),
                    ),
                    None => send_unacknowledged(engine, link, &delivery),
                }
            }
        }
        self.read_retained(engine, link);
        self.read(engine, link);
    }

    /// Sends a message to a persistent session. A QoS 2 message is sent only after its packet ID is committed.
    pub(super) fn deliver(
        &mut self,
        engine: &mut SimulationEngine,
        link: u64,
        mut delivery: InFlightDelivery,
    ) {
        let Some(session) = self.session(link) else { return };
        let Some(window) = self.links.get_mut(&link).map(|known| &mut known.window) else { return };
        let message = Some(delivery.position);
        let before = window.exchanges.extract_if(.., |exchange| exchange.message == message).next();
        let packet_id = before.map_or_else(|| window.free_packet_id(), |before| before.packet_id);
        if delivery.qos(engine) == 1 || before.is_some() {
            window.in_flight.insert(packet_id, delivery);
            return SimulatedBroker::send_packet(engine, link, delivery.packet(engine, packet_id));
        }
        delivery.phase = DeliveryPhase::CommittingId;
        window.in_flight.insert(packet_id, delivery);
        let exchanges = vec![InFlightMessage { packet_id, message, is_at_least_once: false }];
        self.command(&LogCommand::Sent { session, exchanges }, PendingCommand::Sent { link, packet_id });
        if engine.has_fault(InjectedFault::PublishBeforeIdCommit) {
            self.handle_id_committed(engine, link, packet_id);
        }
    }

    /// Requests the retained message that the merger needs next.
    pub(super) fn read_retained(&mut self, engine: &mut SimulationEngine, link: u64) {
        let Some(known) = self.links.get_mut(&link) else { return };
        let Some(read) = known.merger.next_read() else { return };
        let query =
            ReadQuery::Retained { topic: topic(read.filters[0].as_str()), is_current: read.at.is_none() };
        let least = read.at.unwrap_or_default();
        known.read = Some(read);
        self.request_read(engine, link, least, query);
    }

    pub(super) fn handle_retained(&mut self, link: u64, at: Position, found: Option<StoredRetainedMessage>) {
        let Some(known) = self.links.get_mut(&link) else { return };
        let Some(read) = known.read.take() else { return };
        let decode = |found: StoredRetainedMessage| {
            let message = Message::decode(&mut Bytes::from(found.message), ClockEpoch(0));
            (found.position, Arc::new(message.expect("a message")))
        };
        let messages = found.filter(|_| read.after.is_none()).map(decode).into_iter().collect();
        let filters = vec![FilterPage { filter: read.filters[0].clone(), messages, next: None }];
        known.merger.handle_page(&read, SnapshotPage { at, filters }, &mut known.subscriptions);
    }

    /// Stores copies of the in-flight messages of a subscription that is about to end. Returns their IDs.
    pub(super) fn keep_in_flight(&mut self, engine: &SimulationEngine, link: u64, topic: u8) -> Vec<u64> {
        self.report(link);
        let (Some(session), Some(known)) = (self.session(link), self.links.get_mut(&link)) else {
            return Vec::new();
        };
        let mut kept = known.window.in_flight.clone();
        kept.retain(|_, delivery| {
            delivery.phase != DeliveryPhase::Released && engine.message(delivery.message_id).topic == topic
        });
        let mut exchanges = Vec::new();
        for (&packet_id, delivery) in &kept {
            known
                .merger
                .progress
                .mark_copied(PacketId::new(packet_id).expect("not zero"), delivery.position.0);
            if delivery.qos(engine) == 1 {
                exchanges.push(InFlightMessage {
                    packet_id,
                    message: Some(delivery.position),
                    is_at_least_once: true,
                });
            }
        }
        let encoded: Vec<_> = kept.values().map(|delivery| (delivery.position, delivery.encode())).collect();
        let copies = encoded
            .iter()
            .map(|(position, delivery)| InFlightCopy { position: *position, delivery })
            .collect();
        let checkpoints: Vec<Checkpoint> =
            known.merger.progress.checkpoints_with_copies().into_iter().cloned().collect();
        if !kept.is_empty() && !engine.has_fault(InjectedFault::InFlightNotCopied) {
            self.command(&LogCommand::Sent { session, exchanges }, PendingCommand::Progress(link));
            let copy =
                CopyInFlightCommand { session, copies, cursors: checkpoints.iter().map(cursor).collect() };
            self.command(&LogCommand::CopyInFlight(copy), PendingCommand::Progress(link));
        }
        kept.values().map(|delivery| delivery.message_id).collect()
    }
}

fn send_unacknowledged(engine: &mut SimulationEngine, link: u64, delivery: &Delivery) {
    let message_id = id_of(delivery.message());
    let is_retained = delivery.retain();
    SimulatedBroker::send_packet(
        engine,
        link,
        MqttPacket::Deliver { packet_id: 0, message_id, qos: 0, is_retained },
    );
}
