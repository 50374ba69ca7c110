//! Handles the leader's messages and the replicas' responses to reads.

use revoq_message_log::query::{MessagePage, QueuedMessage, SessionResumeState};
use revoq_message_log::{
    DeliveryCursor, FirstOrDuplicate, InFlightMessage, LeaderToNode, LogCommand, NodeToLeader, Outcome,
    Position,
};

use super::window::{DeliveryPhase, InFlightDelivery};
use super::{SendWindow, SimulatedBroker};
use crate::clock::MILLISECOND;
use crate::messages::engine::SimulationEngine;
use crate::messages::fault::InjectedFault;
use crate::messages::identities;
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::packet::{
    ConnectPacket, MqttPacket, ReadQuery, ReadRequest, ReadResponse, SimulationEvent,
};
use crate::messages::test_message::{TOPICS, id_of_encoded};

/// A command that awaits its response, with the context needed to handle the response.
#[derive(Clone, Copy, Debug)]
pub(super) enum PendingCommand {
    Claim { link: u64, client: usize, connect: ConnectPacket },
    Publish { link: u64, packet_id: u16, message_id: u64, level: u8 },
    Subscribe { link: u64, packet_id: u16, topic: u8 },
    Unsubscribe { link: u64, packet_id: u16, topic: u8 },
    ReleasePacketId { link: u64, packet_id: u16 },
    Sent { link: u64, packet_id: u16 },
    Received { link: u64, packet_id: u16 },
    Progress(u64),
    Nothing,
}

impl SimulatedBroker {
    pub(super) fn handle_leader_message(&mut self, engine: &mut SimulationEngine, item: &LeaderToNode<'_>) {
        match item {
            LeaderToNode::Response { number, position, outcome } => {
                self.handle_response(engine, *number, *position, *outcome);
            }
            LeaderToNode::Gap(from) => self.command_queue.resend(*from),
            LeaderToNode::Message { position, filters, message, .. } => {
                self.seen = self.seen.max(*position);
                self.offer(engine, *position, filters, message);
            }
            LeaderToNode::DeliveryStarted(until) => self.handle_delivery_started(engine, *until),
            LeaderToNode::Interest { tenant, filter, is_wanted, .. } => {
                self.table.change(tenant, filter, *is_wanted);
            }
            LeaderToNode::Announced(index) => {
                self.table.complete();
                self.command_queue.send_item(&NodeToLeader::AckInterest(*index));
            }
            LeaderToNode::TakenOver(claim) => {
                let is_it =
                    |link: &super::ClientConnection| link.session.is_some_and(|(_, own)| own == *claim);
                let taken = self.links.iter().find(|(_, link)| is_it(link)).map(|(link, _)| *link);
                taken.into_iter().for_each(|link| self.cut(engine, link));
            }
            LeaderToNode::Missed(until) => {
                self.seen = self.seen.max(*until);
                let links: Vec<u64> = self.links.keys().copied().collect();
                for link in links {
                    if let Some(known) = self.links.get_mut(&link) {
                        known.window.cursor.miss(*until);
                    }
                    self.read(engine, link);
                }
            }
            // There are no shared subscriptions here, and the node checks for takeovers itself on each new
            // stream.
            LeaderToNode::Will { .. }
            | LeaderToNode::Members { .. }
            | LeaderToNode::HeldClaims(_)
            | LeaderToNode::HeldClaimsEnd(_) => {}
            LeaderToNode::Grant { sequence, lease_ms, .. } => {
                if let Some(sent) = self.renewals.remove(sequence) {
                    self.freshness.grant(sent, *lease_ms);
                }
            }
        }
    }

    fn handle_response(
        &mut self,
        engine: &mut SimulationEngine,
        number: u64,
        position: Position,
        outcome: Outcome,
    ) {
        if self.command_queue.handle_response(number) == FirstOrDuplicate::Duplicate {
            return;
        }
        let Some(ask) = self.pending_commands.remove(&number) else { return };
        match (ask, outcome) {
            (PendingCommand::Claim { link, client, connect }, outcome) => {
                self.claimed(engine, link, (client, connect), outcome);
            }
            (
                PendingCommand::Publish { link, .. }
                | PendingCommand::Subscribe { link, .. }
                | PendingCommand::Unsubscribe { link, .. }
                | PendingCommand::ReleasePacketId { link, .. }
                | PendingCommand::Sent { link, .. }
                | PendingCommand::Received { link, .. }
                | PendingCommand::Progress(link),
                Outcome::TakenOver,
            ) => {
                if self.links.contains_key(&link) {
                    self.cut(engine, link);
                }
            }
            (PendingCommand::Publish { link, packet_id, level, .. }, Outcome::Published(_)) => {
                let answer =
                    if level == 2 { MqttPacket::Pubrec(packet_id) } else { MqttPacket::Puback(packet_id) };
                SimulatedBroker::send_packet(engine, link, answer);
            }
            (PendingCommand::Subscribe { link, packet_id, topic }, Outcome::Subscribed { filter, .. }) => {
                self.subscribed(engine, link, (packet_id, topic), position, filter);
            }
            (PendingCommand::Unsubscribe { link, packet_id, topic }, _) => {
                if let Some(known) = self.links.get_mut(&link) {
                    known.window.subscriptions.remove(&topic);
                    SimulatedBroker::send_packet(engine, link, MqttPacket::Unsuback(packet_id));
                }
            }
            (PendingCommand::ReleasePacketId { link, packet_id }, _) => {
                SimulatedBroker::send_packet(engine, link, MqttPacket::Pubcomp(packet_id));
            }
            (PendingCommand::Sent { link, packet_id }, _) => {
                self.handle_id_committed(engine, link, packet_id);
            }
            (PendingCommand::Received { link, packet_id }, _) => {
                self.handle_pubrec_committed(engine, link, packet_id);
            }
            (PendingCommand::Progress(_) | PendingCommand::Nothing, _) => {}
            (ask, outcome) => unreachable!("unexpected outcome for {ask:?}: {outcome:?}"),
        }
    }

    fn claimed(
        &mut self,
        engine: &mut SimulationEngine,
        link: u64,
        (client, connect): (usize, ConnectPacket),
        outcome: Outcome,
    ) {
        let known = self.links.get_mut(&link);
        match (known, outcome) {
            (Some(known), Outcome::Claimed { session, claim, is_present }) => {
                (known.session, known.is_present) = (Some((session, claim)), is_present);
                known.window = SendWindow::new(claim);
                if is_present && connect.expiry_s > 0 {
                    return self.resume(engine, link);
                }
                self.accept(engine, link, client);
            }
            (Some(_), Outcome::JudgeAgain) => {
                self.revision = engine.credentials.revision();
                if engine
                    .credentials
                    .is_valid(identities::fingerprint(client, connect.credential), self.revision)
                {
                    return self.claim(engine, link, client, &connect);
                }
                self.refuse(engine, link);
            }
            (Some(_), _) => self.refuse(engine, link),
            // The client has disconnected meanwhile. When it reconnects, it must not find a session that it
            // never knew about.
            (None, Outcome::Claimed { claim, is_present, .. }) => {
                let expiry_s = if is_present { connect.expiry_s } else { 0 };
                self.detach(client, &ConnectPacket { expiry_s, ..connect }, claim, true);
            }
            (None, _) => {}
        }
    }

    fn refuse(&mut self, engine: &mut SimulationEngine, link: u64) {
        SimulatedBroker::send_packet(engine, link, MqttPacket::Refused);
        self.cut(engine, link);
    }

    fn accept(&mut self, engine: &mut SimulationEngine, link: u64, client: usize) {
        let Some(known) = self.links.get_mut(&link) else { return };
        known.is_up = true;
        let is_present = known.is_present;
        let Some((session, claim)) = known.session else { return };
        engine.observe(ObservedMessagingEvent::Connected { link, client, session, claim });
        SimulatedBroker::send_packet(engine, link, MqttPacket::Connack { is_present, session });
    }

    /// Requests the state needed to resume the session.
    fn resume(&mut self, engine: &mut SimulationEngine, link: u64) {
        self.request_read(engine, link, Position::START, ReadQuery::Resumed);
    }

    /// Sends a read request. The replica must have applied the connection's claim, because earlier state
    /// belongs to another connection.
    fn request_read(&self, engine: &mut SimulationEngine, link: u64, least: Position, wanted: ReadQuery) {
        let Some(known) = self.links.get(&link) else { return };
        let Some((session, claim)) = known.session else { return };
        let (node, generation, client, least) = (self.slot, self.generation, known.client, claim.max(least));
        engine.read(ReadRequest { node, generation, link, client, session, least, query: wanted });
    }

    pub(in super::super) fn found(
        &mut self,
        engine: &mut SimulationEngine,
        request: &ReadRequest,
        found: ReadResponse,
    ) {
        let link = request.link;
        let Some(known) = self.links.get_mut(&link) else { return };
        match found {
            ReadResponse::Unavailable => {
                let again = *request;
                engine.after(5 * MILLISECOND, SimulationEvent::Read(again));
            }
            ReadResponse::Holder(claim) => {
                if known.session.map(|(_, own)| own) != claim {
                    self.cut(engine, link);
                }
            }
            ReadResponse::Resumed(resumed) => self.resumed(engine, link, resumed),
            ReadResponse::Page(page) => {
                known.window.is_reading = false;
                self.deliver_page(engine, link, page);
                self.read(engine, link);
            }
        }
    }

    fn resumed(&mut self, engine: &mut SimulationEngine, link: u64, resumed: SessionResumeState) {
        let Some(known) = self.links.get_mut(&link) else { return };
        let client = known.client;
        let mut window = SendWindow::new(Position::START);
        window.cursor = DeliveryCursor::reading(Position::START);
        for subscription in resumed.subscriptions {
            let topic = TOPICS.iter().position(|topic| *topic == subscription.filter).expect("a topic");
            window
                .subscriptions
                .insert(u8::try_from(topic).expect("the value is small"), subscription.number);
        }
        let (done, open): (Vec<InFlightMessage>, Vec<InFlightMessage>) =
            resumed.exchanges.into_iter().partition(|exchange| exchange.message.is_none());
        window.exchanges = open;
        window.is_pushed = false;
        let queues = window.queues().collect();
        known.window = window;
        self.command_queue.send_item(&NodeToLeader::StartDelivery(queues));
        self.pending_starts.push_back(vec![link]);
        self.accept(engine, link, client);
        for exchange in done {
            self.release(engine, link, exchange.packet_id, Position::START);
        }
        self.read(engine, link);
    }

    /// Handles the leader's confirmation that it pushes the requested queues' messages after `until`.
    fn handle_delivery_started(&mut self, engine: &mut SimulationEngine, until: Position) {
        self.seen = self.seen.max(until);
        if std::mem::take(&mut self.is_new_stream) && !engine.has_fault(InjectedFault::TakeoversMissed) {
            // The node was not notified of takeovers while it had no stream.
            self.links.keys().for_each(|link| self.request_read(engine, *link, until, ReadQuery::Holder));
        }
        for link in self.pending_starts.pop_front().unwrap_or_default() {
            if let Some(known) = self.links.get_mut(&link) {
                known.window.is_pushed = true;
                known.window.cursor.miss(until);
            }
            self.read(engine, link);
        }
    }

    fn subscribed(
        &mut self,
        engine: &mut SimulationEngine,
        link: u64,
        (packet_id, topic): (u16, u8),
        position: Position,
        queue: Option<Position>,
    ) {
        let seen = self.seen.max(position);
        let Some(known) = self.links.get_mut(&link) else { return };
        known.window.subscribing.retain(|other| *other != topic);
        known.window.subscriptions.insert(topic, queue);
        if !engine.has_fault(InjectedFault::SubscribedWithoutReading) {
            known.window.cursor.miss(seen);
        }
        if let Some((session, claim)) = known.session {
            engine.observe(ObservedMessagingEvent::Subscribed {
                session,
                claim,
                client: known.client,
                topic,
            });
        }
        SimulatedBroker::send_packet(engine, link, MqttPacket::Suback(packet_id));
        self.read(engine, link);
    }

    /// Offers a pushed message to every session that subscribes to one of `queues`.
    fn offer(
        &mut self,
        engine: &mut SimulationEngine,
        position: Position,
        queues: &[Position],
        message: &[u8],
    ) {
        let receive_max = engine.plan.receive_max;
        let mut taken = Vec::new();
        for (link, known) in self.links.iter_mut().filter(|(_, known)| known.is_up) {
            let window = &mut known.window;
            if !window.queues().any(|queue| queues.contains(&queue)) {
                continue;
            }
            let follows = (window.is_pushed && window.subscribing.is_empty())
                || engine.has_fault(InjectedFault::FollowedTooSoon);
            if window.cursor.take(position, follows && window.room(receive_max) > 0) {
                window.delivered_until = position;
                taken.push(*link);
            }
        }
        taken.into_iter().for_each(|link| self.deliver(engine, link, position, message));
    }

    /// Requests the next page of messages, if one is needed and the send window has room.
    pub(super) fn read(&mut self, engine: &mut SimulationEngine, link: u64) {
        let receive_max = engine.plan.receive_max;
        let Some(known) = self.links.get_mut(&link).filter(|known| known.is_up) else { return };
        let room = known.window.room(receive_max);
        if room == 0 || known.window.is_reading || known.connect.expiry_s == 0 {
            return;
        }
        let Some(after) = known.window.cursor.next_page() else { return };
        known.window.is_reading = true;
        self.request_read(engine, link, Position::START, ReadQuery::Page(after, room));
    }

    fn deliver_page(&mut self, engine: &mut SimulationEngine, link: u64, page: MessagePage) {
        let Some(known) = self.links.get_mut(&link) else { return };
        known.window.cursor.advance(page.until);
        known.window.delivered_until = known.window.delivered_until.max(page.until);
        let mut messages = page.messages;
        if engine.has_fault(InjectedFault::PageBackwards) {
            messages.reverse();
        }
        for QueuedMessage { position, message, .. } in messages {
            self.deliver(engine, link, position, &message);
        }
        // A message that is no longer queued has expired or was received, so finish its exchange.
        let Some(known) = self.links.get_mut(&link) else { return };
        let is_gone =
            |exchange: &InFlightMessage| exchange.message.is_some_and(|message| message <= page.until);
        let gone: Vec<InFlightMessage> =
            known.window.exchanges.extract_if(.., |exchange| is_gone(exchange)).collect();
        for exchange in gone {
            self.release(engine, link, exchange.packet_id, exchange.message.unwrap_or_default());
        }
    }

    /// Sends a message to a client. A QoS 2 message is sent only after its packet ID is committed.
    fn deliver(&mut self, engine: &mut SimulationEngine, link: u64, position: Position, message: &[u8]) {
        let Some(session) = self.session(link) else { return };
        let Some(known) = self.links.get_mut(&link) else { return };
        let message_id = id_of_encoded(message);
        let of = engine.message(message_id);
        let is_exact = of.qos.min(1 + of.topic % 2) == 2;
        let window = &mut known.window;
        let before = window.exchanges.iter().position(|exchange| exchange.message == Some(position));
        let before = before.map(|at| window.exchanges.remove(at).packet_id);
        let packet_id = before.unwrap_or_else(|| window.free_packet_id());
        let is_bound = !is_exact || before.is_some();
        let step = if is_bound { DeliveryPhase::Sent } else { DeliveryPhase::CommittingId };
        window.in_flight.insert(packet_id, InFlightDelivery { position, message_id, phase: step });
        if is_bound {
            return SimulatedBroker::send_packet(
                engine,
                link,
                MqttPacket::Publish { packet_id, message_id, qos: 1 + u8::from(is_exact) },
            );
        }
        let exchanges = vec![InFlightMessage { packet_id, message: Some(position), is_at_least_once: false }];
        self.command(&LogCommand::Sent { session, exchanges }, PendingCommand::Sent { link, packet_id });
        if engine.has_fault(InjectedFault::PublishBeforeIdCommit) {
            self.handle_id_committed(engine, link, packet_id);
        }
    }

    /// Sends a QoS 2 PUBLISH whose packet ID has been committed.
    fn handle_id_committed(&mut self, engine: &mut SimulationEngine, link: u64, packet_id: u16) {
        let Some(known) = self.links.get_mut(&link) else { return };
        let Some(flying) = known.window.in_flight.get_mut(&packet_id) else { return };
        if flying.phase == DeliveryPhase::CommittingId {
            flying.phase = DeliveryPhase::Sent;
            SimulatedBroker::send_packet(
                engine,
                link,
                MqttPacket::Publish { packet_id, message_id: flying.message_id, qos: 2 },
            );
        }
    }

    /// Sends PUBREL once the client's PUBREC has been committed.
    fn handle_pubrec_committed(&mut self, engine: &mut SimulationEngine, link: u64, packet_id: u16) {
        let Some(known) = self.links.get(&link) else { return };
        let Some(flying) = known.window.in_flight.get(&packet_id) else { return };
        if flying.phase == DeliveryPhase::CommittingPubrec {
            let position = flying.position;
            self.release(engine, link, packet_id, position);
        }
    }

    fn release(&mut self, engine: &mut SimulationEngine, link: u64, packet_id: u16, position: Position) {
        let Some(known) = self.links.get_mut(&link) else { return };
        known
            .window
            .in_flight
            .insert(packet_id, InFlightDelivery { position, message_id: 0, phase: DeliveryPhase::Released });
        SimulatedBroker::send_packet(engine, link, MqttPacket::Pubrel(packet_id));
    }

    /// Reports a session's delivery progress to the log.
    pub(super) fn report(&mut self, link: u64) {
        let Some(session) = self.session(link) else { return };
        let Some(known) = self.links.get_mut(&link).filter(|known| known.is_up) else { return };
        let window = &mut known.window;
        let floor = window.done_until();
        if floor == window.floor && window.finished.is_empty() && window.completed.is_empty() {
            return;
        }
        window.floor = floor;
        let (finished, completed) =
            (std::mem::take(&mut window.finished), std::mem::take(&mut window.completed));
        self.command(
            &LogCommand::Progress { session, floor, finished, completed },
            PendingCommand::Progress(link),
        );
    }
}
