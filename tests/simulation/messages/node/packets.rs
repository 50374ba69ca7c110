//! Handles the packets that clients send.

use revoq_lease::LeaseState;
use revoq_message_log::{ClaimCommand, LogCommand, Position, Will};

use super::responses::PendingCommand;
use super::window::DeliveryPhase;
use super::{ClientConnection, SimulatedBroker};
use crate::messages::engine::SimulationEngine;
use crate::messages::fault::InjectedFault;
use crate::messages::identities;

use crate::messages::packet::{ConnectPacket, MqttPacket};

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
            MqttPacket::Publish { .. } | MqttPacket::Subscribe { .. } | MqttPacket::Unsubscribe { .. } => {
                self.submit(engine, link, packet);
            }
            MqttPacket::Pubrel(packet_id) => self.handle_pubrel(engine, link, packet_id),
            MqttPacket::Puback(packet_id) => self.handle_puback(link, packet_id),
            MqttPacket::Pubrec(packet_id) => self.handle_pubrec(engine, link, packet_id),
            MqttPacket::Pubcomp(packet_id) => self.handle_pubcomp(link, packet_id),
            MqttPacket::Disconnect => {
                _ = self.links.entry(link).and_modify(|known| known.is_clean_end = Some(true));
            }
            other => unreachable!("unexpected packet from a client: {other:?}"),
        }
        self.advance(engine, link);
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
        self.links.insert(link, ClientConnection::new(client, connect));
        self.claim(engine, link, client, connect, Some(self.committed));
    }

    pub(super) fn claim(
        &mut self,
        engine: &mut SimulationEngine,
        link: u64,
        client: usize,
        connect: ConnectPacket,
        yields_after: Option<Position>,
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
            yields_after,
            origin: None,
            connections_max: None,
        };
        self.command(&LogCommand::Claim(claim), PendingCommand::Claim { link, client, connect });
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

    /// Handles PUBACK.
    fn handle_puback(&mut self, link: u64, packet_id: u16) {
        let Some(known) = self.links.get_mut(&link) else { return };
        if let Some(flying) = known.window.in_flight.remove(&packet_id) {
            known.window.finished.push(flying.position);
        }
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
    fn handle_pubcomp(&mut self, link: u64, packet_id: u16) {
        let Some(known) = self.links.get_mut(&link) else { return };
        if known.window.in_flight.remove(&packet_id).is_some() {
            known.window.completed.push(packet_id);
        }
    }
}
