//! A minimal broker node. Models the part of broker-node/broker that stores sessions in the message log.
//!
//! A QoS 1 or 2 PUBLISH is acknowledged immediately only if the lease is fresh and no persistent session
//! subscribes to it. Otherwise it is acknowledged when the leader responds to its command. A persistent
//! session receives messages only through the log. For outbound QoS 2, the packet ID is committed before
//! PUBLISH is sent, and PUBREC is committed before PUBREL is sent. Delivery progress is reported
//! periodically.

mod answers;
mod packets;
mod table;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use revoq_credentials::StaleGrace;
use revoq_lease::{Freshness, Now, Permitted};
use revoq_message_log::{Command, Detach, Items, Line, Position, Process, Session, Up, WillCheck};

use super::fact::Fact;
use super::fault::Fault;
use super::packet::{Connect, Load, Packet, Place, What};
use super::people;
use super::stage::Stage;
use crate::clock::{Clock, MILLISECOND, SECOND, Time};
use answers::Ask;
use table::Table;
use window::Window;

/// The maximum interval of a node's periodic timer.
const DUTY: Time = 50 * MILLISECOND;
/// How often delivery progress is reported.
const REPORTS: Time = 200 * MILLISECOND;
/// How long a node keeps its connections after its lease expires.
pub(super) const GRACE: Time = 4 * SECOND;

/// One process of a broker node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) seat: u8,
    pub(super) life: u32,
    pub(super) is_up: bool,
    pub(super) clock: Clock,
    pub(super) table: Table,
    pub(super) links: BTreeMap<u64, Link>,
    process: Process,
    line: Line,
    wire: Option<u64>,
    freshness: Freshness,
    renewals: BTreeMap<u64, Now>,
    renewed: Time,
    /// The sequence number of the last renewal.
    sequence: u64,
    reported: Time,
    asks: BTreeMap<u64, Ask>,
    /// For each [`NodeToLeader::StartDelivery`] that the leader has not confirmed yet, the connections that
    /// it covers.
    wanting: VecDeque<Vec<u64>>,
    /// Set until the leader confirms the start of delivery on a new stream.
    is_new_stream: bool,
    /// The position of the last message that the leader pushed.
    seen: Position,
    /// The credential revision that this node has seen.
    revision: u64,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) client: usize,
    pub(super) connect: Connect,
    /// The session number and claim, once the connection holds its client ID.
    pub(super) session: Option<(Position, Position)>,
    /// Whether CONNACK has been sent.
    pub(super) is_up: bool,
    is_present: bool,
    window: Window,
}

impl Node {
    pub(super) fn new(seat: u8, clock: Clock) -> Node {
        Node {
            seat,
            life: 0,
            is_up: false,
            clock,
            table: Table::default(),
            links: BTreeMap::new(),
            process: Process { node: u64::from(seat) + 1, incarnation: [0; 16] },
            line: Line::default(),
            wire: None,
            freshness: Freshness::default(),
            renewals: BTreeMap::new(),
            renewed: 0,
            sequence: 0,
            reported: 0,
            asks: BTreeMap::new(),
            wanting: VecDeque::new(),
            is_new_stream: false,
            seen: Position::START,
            revision: 0,
        }
    }

    pub(super) fn place(&self) -> Place {
        Place::Node(self.seat)
    }

    /// Starts a new process, without any state from the previous one.
    pub(super) fn start(&mut self, stage: &mut Stage) {
        if self.is_up {
            return;
        }
        *self = Node { life: self.life + 1, is_up: true, ..Node::new(self.seat, self.clock.clone()) };
        self.process.incarnation[..4].copy_from_slice(&self.life.to_be_bytes());
        self.revision = stage.credentials.revision();
        self.freshness.set_grace(StaleGrace::Bounded(Duration::from_micros(GRACE)));
        stage.start(self.place());
        self.look_later(stage);
    }

    pub(super) fn stop(&mut self, stage: &mut Stage) {
        self.is_up = false;
        self.links.clear();
        stage.stop(self.place());
    }

    fn look_later(&self, stage: &mut Stage) {
        let delay = stage.chance.between(DUTY / 2, DUTY);
        stage.after(delay, What::Duty { place: self.place(), life: self.life });
    }

    /// Runs the node's periodic tasks.
    pub(super) fn look(&mut self, stage: &mut Stage) {
        self.look_later(stage);
        self.connect(stage);
        self.renew(stage);
        self.follow_credentials(stage);
        if self.permitted(stage) == Permitted::Lapsed {
            let all: Vec<u64> = self.links.keys().copied().collect();
            all.into_iter().for_each(|link| self.cut(stage, link));
        }
        if stage.now >= self.reported + REPORTS {
            self.reported = stage.now;
            let all: Vec<u64> = self.links.keys().copied().collect();
            all.into_iter().for_each(|link| self.report(link));
        }
        let all: Vec<u64> = self.links.keys().copied().collect();
        all.into_iter().for_each(|link| self.read(stage, link));
    }

    pub(super) fn permitted(&self, stage: &Stage) -> Permitted {
        self.freshness.permitted(self.clock.read(stage.now))
    }

    /// Opens a stream to a random replica, which may be the leader.
    fn connect(&mut self, stage: &mut Stage) {
        if self.wire.is_some() {
            return;
        }
        let seat = u8::try_from(stage.chance.below(u64::from(stage.plan.replicas))).expect("few replicas");
        self.wire = Some(stage.open(self.place(), Place::Replica(seat), Some(self.process)));
        let wanted = self.links.values().flat_map(|link| link.window.queues()).collect();
        self.line.open(wanted);
        self.table.begin();
        self.is_new_stream = true;
        self.renewals.clear();
        self.renewed = 0;
        self.wanting.clear();
        self.wanting.push_back(self.links.keys().copied().collect());
        self.links.values_mut().for_each(|link| link.window.is_fed = false);
        // The limit is needed because each reconnection doubles the pending commands.
        if stage.has(Fault::AskedAnew) && self.asks.len() < 100 {
            self.ask_anew(stage);
        }
    }

    /// Resends the unanswered publish commands with new sequence numbers.
    fn ask_anew(&mut self, stage: &Stage) {
        for ask in self.asks.values().copied().collect::<Vec<_>>() {
            if let Ask::Publish { link, packet_id, letter, level } = ask {
                self.store(stage, link, (packet_id, letter, level));
            }
        }
    }

    fn renew(&mut self, stage: &mut Stage) {
        let third = stage.plan.lease_ms * MILLISECOND / 3;
        let pause = if self.permitted(stage) == Permitted::Fresh { third } else { third.min(REPORTS) };
        if stage.now < self.renewed + pause {
            return;
        }
        self.renewed = stage.now;
        self.sequence += 1;
        self.renewals.insert(self.sequence, self.clock.read(stage.now));
        self.line.say(&Up::Renew(self.sequence));
    }

    /// Cuts the connections whose certificates have been revoked.
    fn follow_credentials(&mut self, stage: &mut Stage) {
        if stage.chance.percent(70) {
            return;
        }
        self.revision = stage.credentials.revision();
        let is_bad = |link: &Link| {
            let fingerprint = people::fingerprint(link.client, link.connect.credential);
            !stage.credentials.is_good(fingerprint, self.revision)
        };
        let bad: Vec<u64> =
            self.links.iter().filter(|(_, link)| is_bad(link)).map(|(name, _)| *name).collect();
        bad.into_iter().for_each(|link| self.cut(stage, link));
    }

    /// Sends the pending frames to the leader.
    pub(super) fn drain(&mut self, stage: &mut Stage) {
        let Some(wire) = self.wire else { return };
        while let Some(frame) = self.line.take_frame() {
            stage.say(wire, 0, Load::Frame(frame));
        }
    }

    /// Handles a frame from the leader.
    pub(super) fn hear(&mut self, stage: &mut Stage, wire: u64, frame: &[u8]) {
        if self.wire != Some(wire) {
            return;
        }
        let mut items = Items::new(frame);
        while let Some(item) = items.take().expect("the leader sends frames") {
            stage.trace.line(stage.now, &(self.seat, &item));
            self.take(stage, &item);
        }
    }

    /// Handles a connection that the other end has closed.
    pub(super) fn close(&mut self, stage: &mut Stage, wire: u64) {
        if self.wire == Some(wire) {
            self.wire = None;
            self.line.close();
            return;
        }
        self.end(stage, wire, false);
    }

    /// Closes a client connection from the node's side.
    fn cut(&mut self, stage: &mut Stage, link: u64) {
        stage.hang_up(link, 1);
        self.end(stage, link, false);
    }

    fn command(&mut self, command: &Command<'_>, ask: Ask) {
        let number = self.line.command(command).expect("the command queue never fills up");
        self.asks.insert(number, ask);
    }

    /// Removes a connection, and reports its final progress and its end to the log.
    fn end(&mut self, stage: &mut Stage, link: u64, is_goodbye: bool) {
        self.report(link);
        let Some(ended) = self.links.remove(&link) else { return };
        stage.tell(Fact::Ended { link, client: ended.client, is_goodbye });
        let Some((_, claim)) = ended.session else { return };
        self.detach(ended.client, &ended.connect, claim, is_goodbye);
        self.leave(stage, &ended);
    }

    /// Stops delivery for the queues of an ended connection that no other connection on this node needs.
    fn leave(&mut self, stage: &Stage, ended: &Link) {
        let is_wanted = |topic: &u8, queue: Position| {
            self.links.values().any(|link| {
                // The leader starts to push a filter's messages when it confirms a subscription.
                let is_asked =
                    link.window.subscribing.contains(topic) && !stage.has(Fault::LeftWhileSubscribing);
                is_asked || link.window.queues().any(|other| other == queue)
            })
        };
        let queues = ended.window.subscriptions.iter().filter_map(|(topic, queue)| Some((topic, (*queue)?)));
        let left: Vec<Position> =
            queues.filter(|(topic, queue)| !is_wanted(topic, *queue)).map(|(_, queue)| queue).collect();
        if !left.is_empty() {
            self.line.say(&Up::Leave(left));
        }
    }

    fn detach(&mut self, client: usize, connect: &Connect, claim: Position, is_will_void: bool) {
        // The node never learns that a will is denied, so it defers those. It authorizes the others, some
        // with an authorization that has already expired.
        let check = |(letter, _): (u64, u32)| match letter % 2 {
            _ if people::is_will_denied(letter) => WillCheck::Deferred,
            0 => WillCheck::AuthorizedUntil(u64::MAX),
            _ => WillCheck::AuthorizedUntil(0),
        };
        let detach = Detach {
            client: people::name(client),
            claim,
            expiry_s: connect.expiry_s,
            is_will_void,
            streams_opened: 0,
            will_check: connect.will.filter(|_| !is_will_void).map(check),
        };
        self.command(&Command::Detach(detach), Ask::Nothing);
    }

    fn session(&self, link: u64) -> Option<Session<'static>> {
        let link = self.links.get(&link).filter(|link| link.connect.expiry_s > 0)?;
        let (number, claim) = link.session?;
        Some(Session { tenant: people::name(link.client).tenant, number, claim })
    }

    fn tell(stage: &mut Stage, link: u64, packet: Packet) {
        stage.say(link, 1, Load::Packet(packet));
    }
}
