//! A minimal broker node. Models the part of broker-node/broker that stores sessions in the message log.
//!
//! A QoS 1 or 2 PUBLISH is acknowledged immediately only if the lease is fresh and no persistent session
//! subscribes to it. Otherwise it is acknowledged when the leader responds to its command. A persistent
//! session receives messages only through the log. For outbound QoS 2, the packet ID is committed before
//! PUBLISH is sent, and PUBREC is committed before PUBREL is sent. Delivery progress is reported
//! periodically. A clean session receives messages over the [`mesh`].

mod deliveries;
mod effects;
mod mesh;
mod packets;
mod responses;
mod table;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use revoq_credentials::LeaseGracePeriod;
use revoq_lease::{ClockReading, LeaseFreshness, LeaseState};
use revoq_message_log::{
    CommandQueue, DetachCommand, FrameDecoder, LogCommand, NodeToLeader, Outcome, Position, Process, Session,
    StreamResumption, WillAuthorization,
};
use revoq_ordering::{SnapshotMerger, SnapshotRead, SubscriptionList};

use super::engine::SimulationEngine;
use super::fault::InjectedFault;
use super::identities;
use super::observation::ObservedMessagingEvent;
use super::packet::{ConnectPacket, ConnectionPayload, MqttPacket, SimAddress, SimulationEvent};
use crate::clock::{MILLISECOND, SECOND, SimulatedClock, SimulatedTime};
use effects::{Effects, PendingPublish};
use mesh::{AfterFlush, Mesh};
use responses::PendingCommand;
use table::InterestTable;
use window::SendWindow;

/// The maximum interval of a node's periodic timer.
const TICK_INTERVAL: SimulatedTime = 50 * MILLISECOND;
/// How often delivery progress is reported.
const REPORT_INTERVAL: SimulatedTime = 200 * MILLISECOND;
/// How long a node keeps its connections after its lease expires.
pub(super) const GRACE_PERIOD: SimulatedTime = 4 * SECOND;

/// One process of a broker node.
#[derive(Debug)]
pub(super) struct SimulatedBroker {
    pub(super) slot: u8,
    pub(super) generation: u32,
    pub(super) is_up: bool,
    pub(super) clock: SimulatedClock,
    pub(super) table: InterestTable,
    pub(super) links: BTreeMap<u64, ClientConnection>,
    process: Process,
    command_queue: CommandQueue,
    connection: Option<u64>,
    resumption: StreamResumption,
    /// The start of the first frame, until it is sent.
    frame_prefix: Vec<u8>,
    freshness: LeaseFreshness,
    renewals: BTreeMap<u64, ClockReading>,
    renewed: SimulatedTime,
    /// The sequence number of the last renewal.
    sequence: u64,
    reported: SimulatedTime,
    pending_commands: BTreeMap<u64, PendingCommand>,
    /// The responses that effects have yet to handle, by command number.
    results: BTreeMap<u64, (Position, Outcome)>,
    /// The highest position that is known to be committed.
    committed: Position,
    /// The connections that have ended, but whose messages have not all been routed.
    ending: Vec<(EndedConnection, VecDeque<PendingPublish>)>,
    mesh: Mesh,
    /// For each [`NodeToLeader::StartDelivery`] that the leader has not confirmed yet, the connections that
    /// it covers.
    pending_starts: VecDeque<Vec<u64>>,
    /// Set until the leader confirms the start of delivery on a new stream.
    is_new_stream: bool,
    /// The position of the last message that the leader pushed.
    seen: Position,
    /// The credential revision that this node has seen.
    revision: u64,
}

#[derive(Debug)]
pub(super) struct ClientConnection {
    pub(super) client: usize,
    pub(super) connect: ConnectPacket,
    /// The session number and claim, once the connection holds its client ID.
    pub(super) session: Option<(Position, Position)>,
    /// Whether CONNACK has been sent.
    pub(super) is_up: bool,
    is_present: bool,
    /// The position of the response to the claim.
    since: Position,
    window: SendWindow,
    effects: Effects,
    /// Set once the client has ended the connection, to whether it sent DISCONNECT.
    is_clean_end: Option<bool>,
    subscriptions: SubscriptionList,
    merger: SnapshotMerger,
    /// The read of retained messages that is in progress.
    read: Option<SnapshotRead>,
}

/// The arguments of a closed connection's `Detach` command.
#[derive(Clone, Copy, Debug)]
struct EndedConnection {
    client: usize,
    connect: ConnectPacket,
    claim: Position,
    is_will_void: bool,
}

impl ClientConnection {
    fn new(client: usize, connect: ConnectPacket) -> ClientConnection {
        ClientConnection {
            client,
            connect,
            session: None,
            is_up: false,
            is_present: false,
            since: Position::START,
            window: SendWindow::new(Position::START),
            effects: Effects::default(),
            is_clean_end: None,
            subscriptions: SubscriptionList::default(),
            merger: SnapshotMerger::default(),
            read: None,
        }
    }

    fn is_persistent(&self) -> bool {
        self.connect.expiry_s > 0
    }
}

impl SimulatedBroker {
    pub(super) fn new(slot: u8, clock: SimulatedClock) -> SimulatedBroker {
        SimulatedBroker {
            slot,
            generation: 0,
            is_up: false,
            clock,
            table: InterestTable::default(),
            links: BTreeMap::new(),
            process: Process { node: u64::from(slot) + 1, incarnation: [0; 16] },
            command_queue: CommandQueue::default(),
            connection: None,
            resumption: StreamResumption::default(),
            frame_prefix: Vec::new(),
            freshness: LeaseFreshness::default(),
            renewals: BTreeMap::new(),
            renewed: 0,
            sequence: 0,
            reported: 0,
            pending_commands: BTreeMap::new(),
            results: BTreeMap::new(),
            committed: Position::START,
            ending: Vec::new(),
            mesh: Mesh::default(),
            pending_starts: VecDeque::new(),
            is_new_stream: false,
            seen: Position::START,
            revision: 0,
        }
    }

    pub(super) fn address(&self) -> SimAddress {
        SimAddress::Node(self.slot)
    }

    /// Starts a new process, without any state from the previous one.
    pub(super) fn start(&mut self, engine: &mut SimulationEngine) {
        if self.is_up {
            return;
        }
        *self = SimulatedBroker {
            generation: self.generation + 1,
            is_up: true,
            ..SimulatedBroker::new(self.slot, self.clock.clone())
        };
        self.process.incarnation[..4].copy_from_slice(&self.generation.to_be_bytes());
        self.revision = engine.credentials.revision();
        self.freshness.set_grace(
            self.clock.read(engine.now),
            LeaseGracePeriod::Bounded(Duration::from_micros(GRACE_PERIOD)),
        );
        engine.start(self.address());
        engine.observe(ObservedMessagingEvent::NodesChanged);
        self.maintain_mesh(engine);
        self.schedule_tick(engine);
    }

    pub(super) fn stop(&mut self, engine: &mut SimulationEngine) {
        self.is_up = false;
        self.links.clear();
        engine.stop(self.address());
        engine.observe(ObservedMessagingEvent::NodesChanged);
    }

    fn schedule_tick(&self, engine: &mut SimulationEngine) {
        let delay = engine.rng.between(TICK_INTERVAL / 2, TICK_INTERVAL);
        engine.after(delay, SimulationEvent::Tick { address: self.address(), generation: self.generation });
    }

    /// Runs the node's periodic tasks.
    pub(super) fn tick(&mut self, engine: &mut SimulationEngine) {
        self.schedule_tick(engine);
        self.maintain_mesh(engine);
        self.connect(engine);
        self.renew(engine);
        self.follow_credentials(engine);
        if self.lease_state(engine) == LeaseState::Lapsed {
            let all: Vec<u64> = self.links.keys().copied().collect();
            all.into_iter().for_each(|link| self.cut(engine, link));
        }
        if engine.now >= self.reported + REPORT_INTERVAL {
            self.reported = engine.now;
            let all: Vec<u64> = self.links.keys().copied().collect();
            all.into_iter().for_each(|link| self.report(link));
        }
        let all: Vec<u64> = self.links.keys().copied().collect();
        all.into_iter().for_each(|link| self.advance(engine, link));
    }

    pub(super) fn lease_state(&self, engine: &SimulationEngine) -> LeaseState {
        self.freshness.state(self.clock.read(engine.now))
    }

    /// Opens a stream to a random replica, which may be the leader.
    fn connect(&mut self, engine: &mut SimulationEngine) {
        if self.connection.is_some() {
            return;
        }
        let slot = u8::try_from(engine.rng.below(u64::from(engine.plan.replicas))).expect("few replicas");
        self.connection = Some(engine.open(self.address(), SimAddress::Replica(slot), Some(self.process)));
        let wanted = self.links.values().flat_map(|link| link.window.queues()).collect();
        self.command_queue.open(wanted);
        self.frame_prefix = self.resumption.begin_stream();
        self.is_new_stream = true;
        self.renewals.clear();
        self.renewed = 0;
        self.pending_starts.clear();
        self.pending_starts.push_back(self.links.keys().copied().collect());
        self.links
            .values_mut()
            .for_each(|link| link.window.was_pushed |= std::mem::take(&mut link.window.is_pushed));
        // The limit is needed because each reconnection doubles the pending commands.
        if engine.has_fault(InjectedFault::CommandsRenumbered) && self.pending_commands.len() < 100 {
            self.resend_renumbered(engine);
        }
    }

    /// Resends the unanswered publish commands with new sequence numbers.
    fn resend_renumbered(&mut self, engine: &SimulationEngine) {
        for pending in self.pending_commands.values().cloned().collect::<Vec<_>>() {
            if let PendingCommand::Publish(publish) = pending
                && self.links.contains_key(&publish.link)
            {
                self.store(engine, &publish, pending);
            }
        }
    }

    fn renew(&mut self, engine: &mut SimulationEngine) {
        let third = engine.plan.lease_ms * MILLISECOND / 3;
        let pause =
            if self.lease_state(engine) == LeaseState::Fresh { third } else { third.min(REPORT_INTERVAL) };
        if engine.now < self.renewed + pause {
            return;
        }
        self.renewed = engine.now;
        self.sequence += 1;
        self.renewals.insert(self.sequence, self.clock.read(engine.now));
        self.command_queue.send_item(&NodeToLeader::Renew(self.sequence));
    }

    /// Cuts the connections whose certificates have been revoked.
    fn follow_credentials(&mut self, engine: &mut SimulationEngine) {
        if engine.rng.percent(70) {
            return;
        }
        self.revision = engine.credentials.revision();
        let is_bad = |link: &ClientConnection| {
            let fingerprint = identities::fingerprint(link.client, link.connect.credential);
            !engine.credentials.is_valid(fingerprint, self.revision)
        };
        let bad: Vec<u64> =
            self.links.iter().filter(|(_, link)| is_bad(link)).map(|(name, _)| *name).collect();
        bad.into_iter().for_each(|link| self.cut(engine, link));
    }

    /// Sends the pending frames to the leader.
    pub(super) fn drain(&mut self, engine: &mut SimulationEngine) {
        let Some(connection) = self.connection else { return };
        while let Some(frame) = self.command_queue.take_frame() {
            let frame = [std::mem::take(&mut self.frame_prefix), frame].concat();
            engine.send(connection, 0, ConnectionPayload::Frame(frame));
        }
    }

    /// Handles a frame from the leader.
    pub(super) fn handle_frame(&mut self, engine: &mut SimulationEngine, connection: u64, frame: &[u8]) {
        if self.connection != Some(connection) {
            return;
        }
        let mut items = FrameDecoder::new(frame);
        while let Some(item) = items.take().expect("the leader sends frames") {
            engine.trace.line(engine.now, &(self.slot, &item));
            if self.resumption.observe(&item) {
                self.table.begin();
            }
            self.handle_leader_message(engine, &item);
        }
    }

    /// Handles a connection that the other end has closed.
    pub(super) fn close(&mut self, engine: &mut SimulationEngine, connection: u64) {
        if self.connection == Some(connection) {
            self.connection = None;
            self.command_queue.close();
            return;
        }
        self.mesh.close(connection);
        if let Some(known) = self.links.get_mut(&connection) {
            known.is_clean_end.get_or_insert(false);
        }
        self.advance(engine, connection);
    }

    /// Closes a client connection from the node's side.
    fn cut(&mut self, engine: &mut SimulationEngine, link: u64) {
        engine.close(link, 1);
        self.end(engine, link, false);
    }

    fn command(&mut self, command: &LogCommand<'_>, pending: PendingCommand) -> u64 {
        let number = self.command_queue.command(command).expect("the command queue never fills up");
        self.pending_commands.insert(number, pending);
        number
    }

    /// Removes a connection and reports its final progress. The log learns of its end once every node has its
    /// messages.
    fn end(&mut self, engine: &mut SimulationEngine, link: u64, is_clean_disconnect: bool) {
        self.report(link);
        let Some(ended) = self.links.remove(&link) else { return };
        engine.observe(ObservedMessagingEvent::Ended { link, client: ended.client, is_clean_disconnect });
        let Some((_, claim)) = ended.session else { return };
        self.stop_delivery(engine, &ended);
        let report = EndedConnection {
            client: ended.client,
            connect: ended.connect,
            claim,
            is_will_void: is_clean_disconnect,
        };
        self.ending.push((report, effects::unrouted(ended.effects)));
        self.advance_ending(engine);
    }

    /// Routes the last messages of the connections that have ended.
    fn advance_ending(&mut self, engine: &mut SimulationEngine) {
        for (ended, mut unrouted) in std::mem::take(&mut self.ending) {
            while unrouted.front().is_some_and(|publish| self.try_route(engine, publish)) {
                unrouted.pop_front();
            }
            if !unrouted.is_empty() {
                self.ending.push((ended, unrouted));
            } else if engine.has_fault(InjectedFault::DetachBeforeFlush) {
                self.detach(&ended);
            } else {
                self.flush(engine, AfterFlush::Detach(ended));
            }
        }
    }

    /// Stops delivery for the queues of an ended connection that no other connection on this node needs.
    fn stop_delivery(&mut self, engine: &SimulationEngine, ended: &ClientConnection) {
        let is_wanted = |topic: &u8, queue: Position| {
            self.links.values().any(|link| {
                // The leader starts to push a filter's messages when it confirms a subscription.
                let is_asked = link.window.subscribing.contains(topic)
                    && !engine.has_fault(InjectedFault::StoppedWhileSubscribing);
                is_asked || link.window.queues().any(|other| other == queue)
            })
        };
        let queues = ended.window.subscriptions.iter().filter_map(|(topic, queue)| Some((topic, (*queue)?)));
        let left: Vec<Position> =
            queues.filter(|(topic, queue)| !is_wanted(topic, *queue)).map(|(_, queue)| queue).collect();
        if !left.is_empty() {
            self.command_queue.send_item(&NodeToLeader::StopDelivery(left));
        }
    }

    fn detach(&mut self, &EndedConnection { client, connect, claim, is_will_void }: &EndedConnection) {
        // The node never learns that a will is denied, so for such a will it defers the decision. It
        // authorizes all other wills, but some of these authorizations have already expired.
        let check = |(message_id, _): (u64, u32)| match message_id % 2 {
            _ if identities::is_will_denied(message_id) => WillAuthorization::Deferred,
            0 => WillAuthorization::AuthorizedUntil(u64::MAX),
            _ => WillAuthorization::AuthorizedUntil(0),
        };
        let detach = DetachCommand {
            client: identities::name(client),
            claim,
            expiry_s: connect.expiry_s,
            is_will_void,
            streams_opened: 0,
            will_check: connect.will.filter(|_| !is_will_void).map(check),
            reason: None,
            detail: None,
            cause: None,
        };
        self.command(&LogCommand::Detach(detach), PendingCommand::Nothing);
    }

    fn session(&self, link: u64) -> Option<Session<'static>> {
        let link = self.links.get(&link).filter(|link| link.is_persistent())?;
        let (number, claim) = link.session?;
        Some(Session { tenant: identities::name(link.client).tenant, number, claim })
    }

    fn send_packet(engine: &mut SimulationEngine, link: u64, packet: MqttPacket) {
        engine.send(link, 1, ConnectionPayload::MqttPacket(packet));
    }
}
