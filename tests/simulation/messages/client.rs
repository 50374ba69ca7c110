//! A simulated client that follows the MQTT specification.

use std::collections::{BTreeSet, VecDeque};

use revoq_message_log::Position;

use super::engine::SimulationEngine;
use super::identities;
use super::observation::ObservedMessagingEvent;
use super::packet::{ConnectPacket, ConnectionPayload, MqttPacket, SimAddress, SimulationEvent};
use super::test_message::{TOPICS, TestMessage};
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};

/// The maximum number of unacknowledged messages.
const OUTBOX_MAX: usize = 6;
/// The expiry interval of a persistent session, which is longer than any run.
const SESSION_EXPIRY_S: u32 = 3_600;

#[derive(Debug)]
pub(super) struct SimulatedClient {
    pub(super) index: usize,
    pub(super) phase: ConnectionPhase,
    /// The current connection. The client may have left earlier ones open.
    pub(super) connection: Option<u64>,
    pub(super) credential: u8,
    /// Whether to connect with Clean Start. It stays set until a CONNACK arrives.
    wants_clean_start: bool,
    session: Position,
    session_count: u64,
    pub(super) outbox: VecDeque<UnacknowledgedPublish>,
    last_id: u16,
    /// The packet IDs of received QoS 2 messages that are waiting for PUBREL.
    received: BTreeSet<u16>,
    /// The packet IDs of unacknowledged SUBSCRIBE and UNSUBSCRIBE packets on this connection.
    pending_subscriptions: BTreeSet<u16>,
    /// Set once the client must only stay connected and start nothing new.
    pub(super) is_retired: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    Offline,
    Connecting { since: SimulatedTime },
    Connected,
}

/// A published message that has not been acknowledged yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnacknowledgedPublish {
    packet_id: u16,
    message_id: u64,
    qos: u8,
    /// Whether PUBREC has arrived.
    has_pubrec: bool,
}

impl SimulatedClient {
    pub(super) fn new(index: usize) -> SimulatedClient {
        SimulatedClient {
            index,
            phase: ConnectionPhase::Offline,
            connection: None,
            credential: 0,
            wants_clean_start: true,
            session: Position::START,
            session_count: 0,
            outbox: VecDeque::new(),
            last_id: 0,
            received: BTreeSet::new(),
            pending_subscriptions: BTreeSet::new(),
            is_retired: false,
        }
    }

    pub(super) fn schedule_action(&self, engine: &mut SimulationEngine) {
        let think = if self.is_retired { 50 } else { engine.plan.think_ms };
        let delay = engine.rng.between(think / 2 + 1, think * 2) * MILLISECOND;
        engine.after(delay, SimulationEvent::Tick { address: SimAddress::Client(self.index), generation: 0 });
    }

    /// Performs the client's next random action.
    pub(super) fn act(&mut self, engine: &mut SimulationEngine) {
        self.schedule_action(engine);
        match self.phase {
            // A client that acts rarely reconnects more readily, so that it is connected most of the time.
            ConnectionPhase::Offline
                if self.is_retired || engine.rng.percent(engine.plan.think_ms.max(20)) =>
            {
                self.connect(engine);
            }
            ConnectionPhase::Connecting { since } if engine.now > since + 4 * SECOND => {
                self.disconnect(engine);
            }
            ConnectionPhase::Connected if !self.is_retired => self.use_connection(engine),
            _ => {}
        }
    }

    /// Performs one or more actions on one topic, without waiting for responses.
    fn use_connection(&mut self, engine: &mut SimulationEngine) {
        let topic = u8::try_from(engine.rng.index(TOPICS.len())).expect("few topics");
        let mut action = engine.rng.weighted(&[70, 12, 4, 2, 2, 3]);
        loop {
            self.perform(engine, action, topic);
            if self.phase != ConnectionPhase::Connected
                || !engine.rng.percent(if action == 0 { 10 } else { 50 })
            {
                return;
            }
            action = engine.rng.weighted(&[50, 20, 10, 5, 5, 10]);
        }
    }

    fn perform(&mut self, engine: &mut SimulationEngine, action: usize, topic: u8) {
        let packet_id = 1_000 + u16::from(topic);
        match action {
            0 => self.publish(engine, topic),
            1 if self.pending_subscriptions.insert(packet_id) => {
                self.send_packet(engine, MqttPacket::Subscribe { packet_id, topic });
            }
            2 if self.pending_subscriptions.insert(packet_id) => {
                self.send_packet(engine, MqttPacket::Unsubscribe { packet_id, topic });
            }
            3 => {
                self.send_packet(engine, MqttPacket::Disconnect);
                self.disconnect(engine);
                self.wants_clean_start = engine.rng.percent(15);
            }
            4 => self.disconnect(engine),
            // The old connection stays open.
            5 => self.connect(engine),
            _ => {}
        }
    }

    /// Connects to a random broker node.
    fn connect(&mut self, engine: &mut SimulationEngine) {
        let node = u8::try_from(engine.rng.below(u64::from(engine.plan.nodes))).expect("few nodes");
        let connection = engine.open(SimAddress::Client(self.index), SimAddress::Node(node), None);
        if self.wants_clean_start {
            self.reset_session();
        }
        let tenant = self.index % 2;
        let will = engine.rng.percent(60).then(|| {
            let qos = 1;
            let message = TestMessage {
                tenant,
                topic: 0,
                qos,
                publisher: self.index,
                session_count: self.session_count,
                is_will: true,
                retain: engine.rng.percent(50),
            };
            (engine.register_message(message), if engine.rng.percent(30) { 2 } else { 0 })
        });
        let connect = ConnectPacket {
            clean_start: self.wants_clean_start,
            expiry_s: if identities::is_persistent(self.index) { SESSION_EXPIRY_S } else { 0 },
            credential: self.credential,
            will,
        };
        self.pending_subscriptions.clear();
        self.connection = Some(connection);
        self.phase = ConnectionPhase::Connecting { since: engine.now };
        self.send_packet(engine, MqttPacket::Connect(connect));
    }

    fn disconnect(&mut self, engine: &mut SimulationEngine) {
        if let Some(connection) = self.connection.take() {
            engine.close(connection, 0);
        }
        self.phase = ConnectionPhase::Offline;
    }

    /// Discards the client's session state.
    fn reset_session(&mut self) {
        self.outbox.clear();
        self.received.clear();
        self.session_count += 1;
    }

    fn send_packet(&self, engine: &mut SimulationEngine, packet: MqttPacket) {
        if let Some(connection) = self.connection {
            engine.observe(ObservedMessagingEvent::Sent { link: connection, client: self.index, packet });
            engine.send(connection, 0, ConnectionPayload::MqttPacket(packet));
        }
    }

    fn publish(&mut self, engine: &mut SimulationEngine, topic: u8) {
        if self.outbox.len() == OUTBOX_MAX {
            return;
        }
        let qos = engine.rng.pick(&[1, 2]);
        let is_retained = engine.rng.percent(40);
        let tenant = self.index % 2;
        let by = self.index;
        let session_count = self.session_count;
        let message_id = engine.register_message(TestMessage {
            tenant,
            topic,
            qos,
            publisher: by,
            session_count,
            is_will: false,
            retain: qos == 1 && is_retained,
        });
        engine.totals.published += 1;
        self.last_id = self.last_id % 10 + 1;
        while self.outbox.iter().any(|out| out.packet_id == self.last_id) {
            self.last_id = self.last_id % 10 + 1;
        }
        let out = UnacknowledgedPublish { packet_id: self.last_id, message_id, qos, has_pubrec: false };
        self.outbox.push_back(out);
        self.send(engine, out);
    }

    fn send(
        &self,
        engine: &mut SimulationEngine,
        UnacknowledgedPublish { packet_id, message_id: letter, qos, has_pubrec }: UnacknowledgedPublish,
    ) {
        if has_pubrec {
            self.send_packet(engine, MqttPacket::Pubrel(packet_id));
        } else {
            self.send_packet(engine, MqttPacket::Publish { packet_id, message_id: letter, qos });
        }
    }

    pub(super) fn close(&mut self, connection: u64) {
        if self.connection == Some(connection) {
            self.connection = None;
            self.phase = ConnectionPhase::Offline;
        }
    }

    pub(super) fn receive(&mut self, engine: &mut SimulationEngine, connection: u64, packet: MqttPacket) {
        if self.connection != Some(connection) {
            return;
        }
        engine.observe(ObservedMessagingEvent::Received { link: connection, client: self.index, packet });
        match packet {
            MqttPacket::Connack { is_present, session } => self.handle_connack(engine, is_present, session),
            MqttPacket::Puback(packet_id) => self.handle_puback(engine, packet_id),
            MqttPacket::Pubrec(packet_id) => {
                if let Some(out) =
                    self.outbox.iter_mut().find(|out| out.packet_id == packet_id && out.qos == 2)
                {
                    out.has_pubrec = true;
                    engine.observe(ObservedMessagingEvent::Acknowledged { message_id: out.message_id });
                }
                self.send_packet(engine, MqttPacket::Pubrel(packet_id));
            }
            MqttPacket::Suback { packet_id, .. } | MqttPacket::Unsuback(packet_id) => {
                _ = self.pending_subscriptions.remove(&packet_id);
            }
            MqttPacket::Pubcomp(packet_id) => self.outbox.retain(|out| out.packet_id != packet_id),
            MqttPacket::Deliver { packet_id, message_id, qos, is_retained } => {
                if qos < 2 || self.received.insert(packet_id) {
                    engine.observe(ObservedMessagingEvent::Delivered {
                        client: self.index,
                        message_id,
                        qos,
                        is_retained,
                    });
                }
                match qos {
                    0 => {}
                    1 => self.send_packet(engine, MqttPacket::Puback(packet_id)),
                    _ => self.send_packet(engine, MqttPacket::Pubrec(packet_id)),
                }
            }
            MqttPacket::Pubrel(packet_id) => {
                self.received.remove(&packet_id);
                self.send_packet(engine, MqttPacket::Pubcomp(packet_id));
            }
            _ => {}
        }
    }

    /// Handles PUBACK.
    fn handle_puback(&mut self, engine: &mut SimulationEngine, packet_id: u16) {
        if let Some(at) = self.outbox.iter().position(|out| out.packet_id == packet_id && out.qos == 1) {
            let message_id = self.outbox.remove(at).expect("the index was just found").message_id;
            engine.observe(ObservedMessagingEvent::Acknowledged { message_id });
        }
    }

    /// Handles CONNACK. Resends the unacknowledged messages in order, or discards them if the session is new.
    fn handle_connack(&mut self, engine: &mut SimulationEngine, is_present: bool, session: Position) {
        self.phase = ConnectionPhase::Connected;
        self.wants_clean_start = false;
        // A late claim from an earlier connection may have started another session. A real client cannot
        // detect that.
        let is_same = session == self.session;
        self.session = session;
        if !is_present || !is_same {
            return self.reset_session();
        }
        engine.totals.resumed += 1;
        // Retained messages are not resent, so that each has one position in the log.
        self.outbox.retain(|out| !engine.message(out.message_id).retain);
        self.outbox.iter().for_each(|out| self.send(engine, *out));
    }
}
