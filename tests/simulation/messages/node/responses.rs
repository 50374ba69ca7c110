//! Handles the leader's messages and the replicas' responses to reads.

use revoq_message_log::query::{MessagePage, SessionResumeState};
use revoq_message_log::{
    DeliveryCursor, FetchRetainedCommand, FirstOrDuplicate, InFlightMessage, LeaderToNode, LogCommand,
    NodeToLeader, Outcome, Position, RetainedCursor, Session,
};
use revoq_ordering::{SnapshotProgress, Subscription};
use revoq_session::DeliveryProgress;

use super::deliveries::{cursor, filter, terms, topic};
use super::effects::PendingPublish;
use super::mesh::AfterFlush;
use super::window::{DeliveryPhase, InFlightDelivery};
use super::{EndedConnection, SendWindow, SimulatedBroker};
use crate::clock::MILLISECOND;
use crate::messages::engine::SimulationEngine;
use crate::messages::fault::InjectedFault;
use crate::messages::identities;
use crate::messages::observation::ObservedMessagingEvent;
use crate::messages::packet::{
    ConnectPacket, MqttPacket, ReadQuery, ReadRequest, ReadResponse, SimulationEvent,
};
use crate::messages::test_message::id_of_encoded;

/// A command that awaits its response, with the context needed to handle the response.
#[derive(Clone, Debug)]
pub(super) enum PendingCommand {
    Claim {
        link: u64,
        client: usize,
        connect: ConnectPacket,
    },
    /// A message that is routed without waiting for the log.
    Publish(PendingPublish),
    /// A command whose response an effect of this connection takes from `results`.
    Effect(u64),
    Subscribe {
        link: u64,
        topic: u8,
    },
    Unsubscribe {
        link: u64,
        topic: u8,
        client: usize,
        session: Session<'static>,
        in_flight: Vec<u64>,
    },
    ReleasePacketId {
        link: u64,
        packet_id: u16,
    },
    Sent {
        link: u64,
        packet_id: u16,
    },
    Received {
        link: u64,
        packet_id: u16,
    },
    Progress(u64),
    Nothing,
}

impl PendingCommand {
    fn link(&self) -> Option<u64> {
        match self {
            PendingCommand::Publish(PendingPublish { link, .. })
            | PendingCommand::Claim { link, .. }
            | PendingCommand::Effect(link)
            | PendingCommand::Subscribe { link, .. }
            | PendingCommand::Unsubscribe { link, .. }
            | PendingCommand::ReleasePacketId { link, .. }
            | PendingCommand::Sent { link, .. }
            | PendingCommand::Received { link, .. }
            | PendingCommand::Progress(link) => Some(*link),
            PendingCommand::Nothing => None,
        }
    }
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
            LeaderToNode::DeliveryStarted(until, _) => self.handle_delivery_started(engine, *until),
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
            LeaderToNode::QueuesChanged { queues, until }
                if !engine.has_fault(InjectedFault::ChangedQueuesIgnored) =>
            {
                self.seen = self.seen.max(*until);
                for known in self.links.values_mut() {
                    if known.window.queues().any(|queue| queues.contains(&queue)) {
                        known.window.cursor.miss(*until);
                    }
                }
            }
            LeaderToNode::QueuesChanged { .. }
            | LeaderToNode::Checkpoint(_)
            | LeaderToNode::Resumed
            | LeaderToNode::Share(_) => {}
            LeaderToNode::Will { position, message, .. } => {
                self.publish_will(engine, *position, id_of_encoded(message));
            }
            // There are no shared subscriptions here, and the node checks for takeovers itself on each new
            // stream.
            LeaderToNode::Members { .. } | LeaderToNode::HeldClaims(_) | LeaderToNode::HeldClaimsEnd(_) => {}
            LeaderToNode::Grant { sequence, lease_ms, .. } => {
                if let Some(sent) = self.renewals.remove(sequence) {
                    self.freshness.grant(sent, *lease_ms);
                }
            }
        }
    }

    fn publish_will(&mut self, engine: &mut SimulationEngine, position: Position, message_id: u64) {
        self.route(engine, message_id, engine.message(message_id).retain.then_some(position));
        self.flush(engine, AfterFlush::ConfirmWill(position));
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
        self.committed = self.committed.max(position);
        let Some(pending) = self.pending_commands.remove(&number) else { return };
        let Some(link) = pending.link() else { return };
        if matches!(
            pending,
            PendingCommand::Effect(_) | PendingCommand::Subscribe { .. } | PendingCommand::Unsubscribe { .. }
        ) {
            self.results.insert(number, (position, outcome));
        }
        match (pending, outcome) {
            (PendingCommand::Claim { client, connect, .. }, _) => {
                self.claimed(engine, link, client, connect, position, outcome);
            }
            (_, Outcome::TakenOver) if self.links.contains_key(&link) => self.cut(engine, link),
            (_, Outcome::TakenOver) | (PendingCommand::Effect(_) | PendingCommand::Progress(_), _) => {}
            (PendingCommand::Publish(publish), Outcome::Published(_)) => publish.acknowledge(engine),
            (PendingCommand::Subscribe { topic, .. }, Outcome::Subscribed { filter, .. }) => {
                self.subscribed(engine, link, topic, position, filter);
            }
            (
                PendingCommand::Unsubscribe {
                    topic,
                    client,
                    session: Session { number: session, claim, .. },
                    in_flight,
                    ..
                },
                _,
            ) => {
                self.links.entry(link).and_modify(|known| _ = known.window.subscriptions.remove(&topic));
                for message_id in in_flight {
                    engine.observe(ObservedMessagingEvent::UnsubscribedInFlight {
                        session,
                        claim,
                        client,
                        message_id,
                    });
                }
            }
            (PendingCommand::ReleasePacketId { packet_id, .. }, _) => {
                SimulatedBroker::send_packet(engine, link, MqttPacket::Pubcomp(packet_id));
            }
            (PendingCommand::Sent { packet_id, .. }, _) => self.handle_id_committed(engine, link, packet_id),
            (PendingCommand::Received { packet_id, .. }, _) => {
                self.handle_pubrec_committed(engine, link, packet_id);
            }
            (pending, outcome) => unreachable!("unexpected outcome for {pending:?}: {outcome:?}"),
        }
        self.advance(engine, link);
        self.advance_ending(engine);
    }

    fn claimed(
        &mut self,
        engine: &mut SimulationEngine,
        link: u64,
        client: usize,
        connect: ConnectPacket,
        position: Position,
        outcome: Outcome,
    ) {
        let known = self.links.get_mut(&link);
        match (known, outcome) {
            (Some(known), Outcome::Claimed { session, claim, is_present }) => {
                known.session = Some((session, claim));
                known.is_present = is_present;
                known.window = SendWindow::new(claim);
                known.since = position;
                known.merger.progress = SnapshotProgress::new(claim);
                if is_present && connect.expiry_s > 0 {
                    return self.resume(engine, link);
                }
                self.accept(engine, link, client);
            }
            (Some(_), Outcome::Contested) => self.claim(engine, link, client, connect, None),
            (Some(_), Outcome::JudgeAgain) => {
                self.revision = engine.credentials.revision();
                if engine
                    .credentials
                    .is_valid(identities::fingerprint(client, connect.credential), self.revision)
                {
                    return self.claim(engine, link, client, connect, None);
                }
                self.refuse(engine, link);
            }
            (Some(_), _) => self.refuse(engine, link),
            // The client has disconnected meanwhile. When it reconnects, it must not find a session that it
            // never knew about.
            (None, Outcome::Claimed { claim, is_present, .. }) => {
                let expiry_s = if is_present { connect.expiry_s } else { 0 };
                self.detach(&EndedConnection {
                    client,
                    connect: ConnectPacket { expiry_s, ..connect },
                    claim,
                    is_will_void: true,
                });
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

    /// Sends a read request. The replica must have applied the response to the connection's claim, because
    /// earlier state belongs to another connection.
    pub(super) fn request_read(
        &self,
        engine: &mut SimulationEngine,
        link: u64,
        least: Position,
        wanted: ReadQuery,
    ) {
        let Some(known) = self.links.get(&link) else { return };
        let Some((session, _)) = known.session else { return };
        let node = self.slot;
        let generation = self.generation;
        let client = known.client;
        let least = known.since.max(least);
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
            ReadResponse::Resumed(resumed, copies) => self.resumed(engine, link, resumed, copies),
            ReadResponse::Retained(at, found) => self.handle_retained(link, at, found),
            ReadResponse::Page(page) => {
                known.window.is_reading = false;
                self.load_page(engine, link, page);
            }
        }
        self.advance(engine, link);
    }

    fn resumed(
        &mut self,
        engine: &mut SimulationEngine,
        link: u64,
        resumed: SessionResumeState,
        mut copies: Vec<(Position, Vec<u8>)>,
    ) {
        let Some(known) = self.links.get_mut(&link) else { return };
        let client = known.client;
        let mut window = SendWindow::new(Position::START);
        window.cursor = DeliveryCursor::reading(Position::START);
        for subscription in resumed.subscriptions {
            let topic = topic(&subscription.filter);
            window.subscriptions.insert(topic, subscription.number);
            known.subscriptions.push(Subscription::new(filter(topic), terms(topic), None));
            if let Some(after) = subscription.reads_after {
                known.merger.resume(filter(topic), terms(topic), after.parse().ok(), known.since);
            }
        }
        let (done, open): (Vec<InFlightMessage>, Vec<InFlightMessage>) =
            resumed.exchanges.into_iter().partition(|exchange| exchange.message.is_none());
        window.exchanges = open;
        window.copied = copies.iter().map(|(position, _)| *position).collect();
        window.is_pushed = false;
        let queues = window.queues().collect();
        known.window = window;
        self.command_queue.send_item(&NodeToLeader::StartDelivery(queues));
        self.pending_starts.push_back(vec![link]);
        self.accept(engine, link, client);
        for exchange in done {
            self.release(engine, link, exchange.packet_id, Position::START);
        }
        copies.sort();
        for (position, copy) in copies {
            self.deliver(engine, link, InFlightDelivery::decode(position, &copy));
        }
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
                if !(std::mem::take(&mut known.window.was_pushed) && self.resumption.is_resumed()) {
                    known.window.cursor.miss(until);
                }
            }
            self.advance(engine, link);
        }
    }

    fn subscribed(
        &mut self,
        engine: &SimulationEngine,
        link: u64,
        topic: u8,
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
                window.loaded.push_back((position, id_of_encoded(message)));
                taken.push(*link);
            }
        }
        taken.into_iter().for_each(|link| self.advance(engine, link));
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

    fn load_page(&mut self, engine: &mut SimulationEngine, link: u64, page: MessagePage) {
        let Some(known) = self.links.get_mut(&link) else { return };
        known.window.cursor.advance(page.until);
        known.window.delivered_until = known.window.delivered_until.max(page.until);
        let mut messages = page.messages;
        if engine.has_fault(InjectedFault::PageBackwards) {
            messages.reverse();
        }
        let window = &mut known.window;
        messages.retain(|queued| !window.copied.contains(&queued.position));
        window.loaded.extend(messages.iter().map(|queued| (queued.position, id_of_encoded(&queued.message))));
        // A message that is no longer queued has expired or was received, so finish its exchange.
        let is_gone = |exchange: &mut InFlightMessage| {
            exchange.message.is_some_and(|message| {
                (message <= page.until || SnapshotProgress::is_synthetic(message.0))
                    && window.loaded.iter().all(|(position, _)| *position != message)
            })
        };
        let (at_least_once, exactly_once): (Vec<_>, Vec<_>) =
            window.exchanges.extract_if(.., is_gone).partition(|exchange| exchange.is_at_least_once);
        window.finished.extend(at_least_once.iter().filter_map(|exchange| exchange.message));
        for exchange in exactly_once {
            self.release(engine, link, exchange.packet_id, exchange.message.unwrap_or_default());
        }
    }

    /// Sends a QoS 2 PUBLISH whose packet ID has been committed.
    pub(super) fn handle_id_committed(&mut self, engine: &mut SimulationEngine, link: u64, packet_id: u16) {
        let Some(known) = self.links.get_mut(&link) else { return };
        let Some(flying) = known.window.in_flight.get_mut(&packet_id) else { return };
        if flying.phase == DeliveryPhase::CommittingId {
            flying.phase = DeliveryPhase::Sent;
            SimulatedBroker::send_packet(engine, link, flying.packet(engine, packet_id));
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
        let mut released = InFlightDelivery::new(position, 0, false);
        released.phase = DeliveryPhase::Released;
        known.window.in_flight.insert(packet_id, released);
        SimulatedBroker::send_packet(engine, link, MqttPacket::Pubrel(packet_id));
    }

    /// Reports a session's delivery progress to the log.
    pub(super) fn report(&mut self, link: u64) {
        let Some(session) = self.session(link) else { return };
        let Some(known) = self.links.get_mut(&link).filter(|known| known.is_up) else { return };
        let window = &mut known.window;
        let retained = &mut known.merger.progress;
        let finished = window.finished.drain(..).map(|position| position.0).collect();
        let mut progress = DeliveryProgress { finished, completed: Vec::new() };
        retained.handle_progress(&mut progress);
        let floor = window.done_until();
        let checkpoints = retained.take_checkpoints();
        let finished: Vec<_> = progress.finished.into_iter().map(Position).collect();
        let completed = std::mem::take(&mut window.completed);
        if std::mem::replace(&mut window.floor, floor) != floor
            || !finished.is_empty()
            || !completed.is_empty()
        {
            self.command(
                &LogCommand::Progress { session, floor, finished, completed },
                PendingCommand::Progress(link),
            );
        }
        for RetainedCursor { filter, next } in checkpoints.iter().map(cursor) {
            let fetch = FetchRetainedCommand { session, filter, messages: Vec::new(), next };
            self.command(&LogCommand::FetchRetained(fetch), PendingCommand::Progress(link));
        }
    }
}
