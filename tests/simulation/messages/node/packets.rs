//! Handles the packets that clients send.

use revoq_lease::Permitted;
use revoq_message::{StreamId, SubscriptionTerms};
use revoq_message_log::{Claim, Command, Publish, Subscribe, Will};
use revoq_mqtt::SubscribeOptions;

use super::answers::Ask;
use super::window::Step;
use super::{Link, Node, Window};
use crate::messages::fact::Fact;
use crate::messages::fault::Fault;
use crate::messages::letter::{TOPICS, qos};
use crate::messages::packet::{Connect, Packet};
use crate::messages::people;
use crate::messages::stage::Stage;

impl Node {
    pub(in super::super) fn receive(&mut self, stage: &mut Stage, link: u64, from: usize, packet: Packet) {
        match packet {
            Packet::Connect(connect) => self.admit(stage, link, from, connect),
            Packet::Publish { packet_id, letter, qos } => self.publish(stage, link, (packet_id, letter, qos)),
            Packet::Pubrel(packet_id) => self.forget(stage, link, packet_id),
            Packet::Subscribe { packet_id, topic } => self.subscribe(link, packet_id, topic),
            Packet::Unsubscribe { packet_id, topic } => self.unsubscribe(stage, link, packet_id, topic),
            Packet::Puback(packet_id) => self.acknowledged(stage, link, packet_id),
            Packet::Pubrec(packet_id) => self.recorded(stage, link, packet_id),
            Packet::Pubcomp(packet_id) => self.completed(stage, link, packet_id),
            Packet::Disconnect => {
                stage.hang_up(link, 1);
                self.end(stage, link, true);
            }
            other => unreachable!("unexpected packet from a client: {other:?}"),
        }
    }

    /// Authenticates the client and claims its client ID.
    fn admit(&mut self, stage: &mut Stage, link: u64, client: usize, connect: Connect) {
        let fingerprint = people::fingerprint(client, connect.credential);
        // A claim that had to wait for a stream could take the client ID from a newer connection.
        let is_served =
            self.wire.is_some() && !self.is_new_stream && self.permitted(stage) == Permitted::Fresh;
        if !is_served || !stage.credentials.is_good(fingerprint, self.revision) {
            Node::tell(stage, link, Packet::Refused);
            return stage.hang_up(link, 1);
        }
        let window = Window::new(revoq_message_log::Position::START);
        self.links
            .insert(link, Link { client, connect, session: None, is_up: false, is_present: false, window });
        self.claim(stage, link, client, &connect);
    }

    pub(super) fn claim(&mut self, stage: &mut Stage, link: u64, client: usize, connect: &Connect) {
        let unix_ms = self.clock.wall(stage.now).0;
        let will =
            connect.will.map(|(letter, delay_s)| (stage.letter(letter).encode(letter, unix_ms), delay_s));
        let claim = Claim {
            client: people::name(client),
            clean_start: connect.clean_start,
            expiry_s: connect.expiry_s,
            fingerprints: vec![people::fingerprint(client, connect.credential)],
            revision: if stage.has(Fault::JudgedTooLate) { u64::MAX } else { self.revision },
            will: will.as_ref().map(|(message, delay_s)| Will { message, delay_s: *delay_s }),
            until: None,
            denied_will: None,
        };
        self.command(&Command::Claim(claim), Ask::Claim { link, client, connect: *connect });
    }

    /// Handles PUBLISH. It is acknowledged immediately if no persistent session is known to need the log.
    fn publish(&mut self, stage: &mut Stage, link: u64, (packet_id, letter, level): (u16, u64, u8)) {
        let Some(known) = self.links.get(&link) else { return };
        let (client, is_exact) = (known.client, level == 2 && known.connect.expiry_s > 0);
        let (tenant, topic) = (people::name(client).tenant, TOPICS[usize::from(stage.letter(letter).topic)]);
        stage.tell(Fact::Came { letter, client });
        let trusts = self.permitted(stage) == Permitted::Fresh || stage.has(Fault::TableWithoutLease);
        if !is_exact && trusts && !self.table.wants(tenant, topic) {
            stage.tell(Fact::Trusted { node: self.seat, tenant, topic });
            let answer = if level == 2 { Packet::Pubrec(packet_id) } else { Packet::Puback(packet_id) };
            return Node::tell(stage, link, answer);
        }
        self.store(stage, link, (packet_id, letter, level));
        if stage.has(Fault::AcknowledgedBeforeCommit) && level == 1 {
            Node::tell(stage, link, Packet::Puback(packet_id));
        }
    }

    /// Submits a message to the log.
    pub(super) fn store(&mut self, stage: &Stage, link: u64, (packet_id, letter, level): (u16, u64, u8)) {
        let Some(known) = self.links.get(&link) else { return };
        let (client, session) = (known.client, self.session(link));
        let is_mixed_up = session.is_none() && stage.has(Fault::TenantsMixedUp);
        let tenant = people::name(if is_mixed_up { client ^ 1 } else { client }).tenant;
        let message = stage.letter(letter).encode(letter, self.clock.wall(stage.now).0);
        let known_by = if level == 2 && session.is_some() { packet_id } else { 0 };
        let publish = Publish { tenant, session, packet_id: known_by, message: &message, groups: Vec::new() };
        self.command(&Command::Publish(publish), Ask::Publish { link, packet_id, letter, level });
    }

    /// Handles PUBREL. The packet ID is free only once the log has released it.
    fn forget(&mut self, stage: &mut Stage, link: u64, packet_id: u16) {
        let Some(session) = self.session(link) else {
            return Node::tell(stage, link, Packet::Pubcomp(packet_id));
        };
        self.command(&Command::Forget { session, packet_id }, Ask::Forget { link, packet_id });
        if stage.has(Fault::ReleasedBeforeForgotten) {
            Node::tell(stage, link, Packet::Pubcomp(packet_id));
        }
    }

    fn subscribe(&mut self, link: u64, packet_id: u16, topic: u8) {
        let Some(session) = self.session(link) else { return };
        let options = SubscribeOptions { qos: qos(1 + topic % 2), ..SubscribeOptions::default() };
        let mut terms = Vec::new();
        SubscriptionTerms { options, id: None, stream: StreamId(0), is_mapped: false }.encode(&mut terms);
        let subscribe = Subscribe { session, filter: TOPICS[usize::from(topic)], terms: &terms, group: None };
        self.command(&Command::Subscribe(subscribe), Ask::Subscribe { link, packet_id, topic });
        if let Some(link) = self.links.get_mut(&link) {
            link.window.subscribing.push(topic);
        }
    }

    fn unsubscribe(&mut self, stage: &mut Stage, link: u64, packet_id: u16, topic: u8) {
        let Some(session) = self.session(link) else { return };
        let client = self.links[&link].client;
        stage.tell(Fact::Unsubscribed { session: session.number, claim: session.claim, client, topic });
        let filter = TOPICS[usize::from(topic)];
        self.command(&Command::Unsubscribe { session, filter }, Ask::Unsubscribe { link, packet_id, topic });
    }

    /// Handles PUBACK.
    fn acknowledged(&mut self, stage: &mut Stage, link: u64, packet_id: u16) {
        let Some(known) = self.links.get_mut(&link) else { return };
        if let Some(flying) = known.window.flying.remove(&packet_id) {
            known.window.finished.push(flying.position);
        }
        self.read(stage, link);
    }

    /// Handles PUBREC, which must be committed before PUBREL is sent.
    fn recorded(&mut self, stage: &mut Stage, link: u64, packet_id: u16) {
        let Some(session) = self.session(link) else { return };
        let Some(known) = self.links.get_mut(&link) else { return };
        let Some(flying) = known.window.flying.get_mut(&packet_id) else { return };
        flying.step = Step::Noting;
        self.command(
            &Command::Received { session, packet_ids: vec![packet_id] },
            Ask::Received { link, packet_id },
        );
        if stage.has(Fault::ReleasedBeforeNoted) {
            Node::tell(stage, link, Packet::Pubrel(packet_id));
        }
    }

    /// Handles PUBCOMP.
    fn completed(&mut self, stage: &mut Stage, link: u64, packet_id: u16) {
        let Some(known) = self.links.get_mut(&link) else { return };
        if known.window.flying.remove(&packet_id).is_some() {
            known.window.completed.push(packet_id);
        }
        self.read(stage, link);
    }
}
