//! Handles the packets that clients send.

use revoq_lease::LeaseState;
use revoq_message::{StreamId, SubscriptionParameters};
use revoq_message_log::{ClaimCommand, LogCommand, PublishCommand, SubscribeCommand, Will};
use revoq_mqtt::SubscribeOptions;

use super::responses::PendingCommand;
use super::window::DeliveryPhase;
use super::{ClientConnection, SendWindow, SimulatedBroker};
use crate::messages::engine::SimulationEngine;
use crate::messages::fault::InjectedFault;
use crate::messages::identities;
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::packet::{ConnectPacket, MqttPacket};
use crate::messages::test_message::{TOPICS, qos};

impl SimulatedBroker {
    pub(in super::super) fn receive(
        &mut self,
        engine: &mut SimulationEngine,
        link: u64,
        from: usize,
        packet: MqttPacket,
    ) {
        match packet {
            MqttPacket::Connect(connect) => self.admit(engine, link, from, connect),
            MqttPacket::Publish { packet_id, message_id, qos } => {
                self.publish(engine, link, (packet_id, message_id, qos));
            }
            MqttPacket::Pubrel(packet_id) => self.handle_pubrel(engine, link, packet_id),
            MqttPacket::Subscribe { packet_id, topic } => self.subscribe(link, packet_id, topic),
            MqttPacket::Unsubscribe { packet_id, topic } => self.unsubscribe(engine, link, packet_id, topic),
            MqttPacket::Puback(packet_id) => self.handle_puback(engine, link, packet_id),
            MqttPacket::Pubrec(packet_id) => self.handle_pubrec(engine, link, packet_id),
            MqttPacket::Pubcomp(packet_id) => self.handle_pubcomp(engine, link, packet_id),
            MqttPacket::Disconnect => {
                engine.close(link, 1);
                self.end(engine, link, true);
            }
            other => unreachable!("unexpected packet from a client: {other:?}"),
        }
    }

    /// Authenticates the client and claims its client ID.
    fn admit(&mut self, engine: &mut SimulationEngine, link: u64, client: usize, connect: ConnectPacket) {
        let fingerprint = identities::fingerprint(client, connect.credential);
        // A claim that had to wait for a stream could take the client ID from a newer connection.
        let is_served =
            self.connection.is_some() && !self.is_new_stream && self.lease_state(engine) == LeaseState::Fresh;
        if !is_served || !engine.credentials.is_valid(fingerprint, self.revision) {
            SimulatedBroker::send_packet(engine, link, MqttPacket::Refused);
            return engine.close(link, 1);
        }
        let window = SendWindow::new(revoq_message_log::Position::START);
        self.links.insert(
            link,
            ClientConnection { client, connect, session: None, is_up: false, is_present: false, window },
        );
        self.claim(engine, link, client, &connect);
    }

    pub(super) fn claim(
        &mut self,
        engine: &mut SimulationEngine,
        link: u64,
        client: usize,
        connect: &ConnectPacket,
    ) {
        let unix_ms = self.clock.wall(engine.now).0;
        let will = connect
            .will
            .map(|(message_id, delay_s)| (engine.message(message_id).encode(message_id, unix_ms), delay_s));
        let claim = ClaimCommand {
            client: identities::name(client),
            clean_start: connect.clean_start,
            expiry_s: connect.expiry_s,
            fingerprints: vec![identities::fingerprint(client, connect.credential)],
            revision: if engine.has_fault(InjectedFault::UnseenRevisionClaimed) {
                u64::MAX
            } else {
                self.revision
            },
            will: will.as_ref().map(|(message, delay_s)| Will { message, delay_s: *delay_s }),
            until: None,
            denied_will: None,
        };
        self.command(&LogCommand::Claim(claim), PendingCommand::Claim { link, client, connect: *connect });
    }

    /// Handles PUBLISH. It is acknowledged immediately if no persistent session is known to need the log.
    fn publish(
        &mut self,
        engine: &mut SimulationEngine,
        link: u64,
        (packet_id, message_id, level): (u16, u64, u8),
    ) {
        let Some(known) = self.links.get(&link) else { return };
        let (client, is_exact) = (known.client, level == 2 && known.connect.expiry_s > 0);
        let (tenant, topic) =
            (identities::name(client).tenant, TOPICS[usize::from(engine.message(message_id).topic)]);
        engine.observe(ObservedMessagingEvent::PublishReceived { message_id, client });
        let trusts = self.lease_state(engine) == LeaseState::Fresh
            || engine.has_fault(InjectedFault::TableWithoutLease);
        if !is_exact && trusts && !self.table.has_subscriber(tenant, topic) {
            engine.observe(ObservedMessagingEvent::AcknowledgedWithoutLog { node: self.slot, tenant, topic });
            let answer =
                if level == 2 { MqttPacket::Pubrec(packet_id) } else { MqttPacket::Puback(packet_id) };
            return SimulatedBroker::send_packet(engine, link, answer);
        }
        self.store(engine, link, (packet_id, message_id, level));
        if engine.has_fault(InjectedFault::AcknowledgedBeforeCommit) && level == 1 {
            SimulatedBroker::send_packet(engine, link, MqttPacket::Puback(packet_id));
        }
    }

    /// Submits a message to the log.
    pub(super) fn store(
        &mut self,
        engine: &SimulationEngine,
        link: u64,
        (packet_id, message_id, level): (u16, u64, u8),
    ) {
        let Some(known) = self.links.get(&link) else { return };
        let (client, session) = (known.client, self.session(link));
        let is_mixed_up = session.is_none() && engine.has_fault(InjectedFault::TenantsMixedUp);
        let tenant = identities::name(if is_mixed_up { client ^ 1 } else { client }).tenant;
        let message = engine.message(message_id).encode(message_id, self.clock.wall(engine.now).0);
        let known_by = if level == 2 && session.is_some() { packet_id } else { 0 };
        let publish =
            PublishCommand { tenant, session, packet_id: known_by, message: &message, groups: Vec::new() };
        self.command(
            &LogCommand::Publish(publish),
            PendingCommand::Publish { link, packet_id, message_id, level },
        );
    }

    /// Handles PUBREL. The packet ID is free only once the log has released it.
    fn handle_pubrel(&mut self, engine: &mut SimulationEngine, link: u64, packet_id: u16) {
        let Some(session) = self.session(link) else {
            return SimulatedBroker::send_packet(engine, link, MqttPacket::Pubcomp(packet_id));
        };
        self.command(
            &LogCommand::ReleasePacketId { session, packet_id },
            PendingCommand::ReleasePacketId { link, packet_id },
        );
        if engine.has_fault(InjectedFault::PubcompBeforeRelease) {
            SimulatedBroker::send_packet(engine, link, MqttPacket::Pubcomp(packet_id));
        }
    }

    fn subscribe(&mut self, link: u64, packet_id: u16, topic: u8) {
        let Some(session) = self.session(link) else { return };
        let options = SubscribeOptions { qos: qos(1 + topic % 2), ..SubscribeOptions::default() };
        let mut terms = Vec::new();
        SubscriptionParameters { options, id: None, stream: StreamId(0), is_mapped: false }
            .encode(&mut terms);
        let subscribe =
            SubscribeCommand { session, filter: TOPICS[usize::from(topic)], terms: &terms, group: None };
        self.command(&LogCommand::Subscribe(subscribe), PendingCommand::Subscribe { link, packet_id, topic });
        if let Some(link) = self.links.get_mut(&link) {
            link.window.subscribing.push(topic);
        }
    }

    fn unsubscribe(&mut self, engine: &mut SimulationEngine, link: u64, packet_id: u16, topic: u8) {
        let Some(session) = self.session(link) else { return };
        let client = self.links[&link].client;
        engine.observe(ObservedMessagingEvent::Unsubscribed {
            session: session.number,
            claim: session.claim,
            client,
            topic,
        });
        let filter = TOPICS[usize::from(topic)];
        self.command(
            &LogCommand::Unsubscribe { session, filter },
            PendingCommand::Unsubscribe { link, packet_id, topic },
        );
    }

    /// Handles PUBACK.
    fn handle_puback(&mut self, engine: &mut SimulationEngine, link: u64, packet_id: u16) {
        let Some(known) = self.links.get_mut(&link) else { return };
        if let Some(flying) = known.window.in_flight.remove(&packet_id) {
            known.window.finished.push(flying.position);
        }
        self.read(engine, link);
    }

    /// Handles PUBREC, which must be committed before PUBREL is sent.
    fn handle_pubrec(&mut self, engine: &mut SimulationEngine, link: u64, packet_id: u16) {
        let Some(session) = self.session(link) else { return };
        let Some(known) = self.links.get_mut(&link) else { return };
        let Some(flying) = known.window.in_flight.get_mut(&packet_id) else { return };
        flying.phase = DeliveryPhase::CommittingPubrec;
        self.command(
            &LogCommand::Received { session, packet_ids: vec![packet_id] },
            PendingCommand::Received { link, packet_id },
        );
        if engine.has_fault(InjectedFault::PubrelBeforeCommit) {
            SimulatedBroker::send_packet(engine, link, MqttPacket::Pubrel(packet_id));
        }
    }

    /// Handles PUBCOMP.
    fn handle_pubcomp(&mut self, engine: &mut SimulationEngine, link: u64, packet_id: u16) {
        let Some(known) = self.links.get_mut(&link) else { return };
        if known.window.in_flight.remove(&packet_id).is_some() {
            known.window.completed.push(packet_id);
        }
        self.read(engine, link);
    }
}
