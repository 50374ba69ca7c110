//! A broker node, as simple as it can be. Stands for the part of `broker` that keeps sessions by the log.
//!
//! Its rules: a PUBLISH above QoS 0 is acknowledged at once only if the lease runs and no kept session wants it, else when its
//! command is answered. A kept session gets messages by the log alone. The identifier of QoS 2 is committed before PUBLISH leaves,
//! and PUBREC before PUBREL. How far sessions have come is reported from time to time.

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

/// How often a node looks after what time brings.
const DUTY: Time = 50 * MILLISECOND;
/// How often progress is reported.
const REPORTS: Time = 200 * MILLISECOND;
/// For so long a node keeps its connections without a lease.
pub(super) const GRACE: Time = 4 * SECOND;

/// One process.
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
    /// The number of the last renewal.
    sequence: u64,
    reported: Time,
    asks: BTreeMap<u64, Ask>,
    /// Connections whose filters the leader was told, by [`Up::Want`], each until it says from when on it sends.
    wanting: VecDeque<Vec<u64>>,
    /// The leader has not yet said from when on it sends.
    is_new_stream: bool,
    /// The last message that the leader sent.
    seen: Position,
    /// Up to which it knows what became of certificates.
    revision: u64,
}

/// The connection of a client.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) client: usize,
    pub(super) connect: Connect,
    /// Number and claim, once it has the client id.
    pub(super) session: Option<(Position, Position)>,
    /// CONNACK has left.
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

    /// A process begins, and knows nothing of the one before.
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

    /// What time brings.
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

    /// Opens a stream to whoever may lead.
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
        // Each time they would double.
        if stage.has(Fault::AskedAnew) && self.asks.len() < 100 {
            self.ask_anew(stage);
        }
    }

    /// What is not answered is asked again, with other numbers.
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

    /// Connections whose certificates have ended are cut.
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

    /// Sends what is to be sent.
    pub(super) fn drain(&mut self, stage: &mut Stage) {
        let Some(wire) = self.wire else { return };
        while let Some(frame) = self.line.take_frame() {
            stage.say(wire, 0, Load::Frame(frame));
        }
    }

    /// The leader says something.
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

    /// A connection has ended at the other end.
    pub(super) fn close(&mut self, stage: &mut Stage, wire: u64) {
        if self.wire == Some(wire) {
            self.wire = None;
            self.line.close();
            return;
        }
        self.end(stage, wire, false);
    }

    /// Ends a connection from here.
    fn cut(&mut self, stage: &mut Stage, link: u64) {
        stage.hang_up(link, 1);
        self.end(stage, link, false);
    }

    fn command(&mut self, command: &Command<'_>, ask: Ask) {
        let number = self.line.command(command).expect("far fewer commands than find room");
        self.asks.insert(number, ask);
    }

    /// A connection has ended: the log is told how far it came, and that it is over.
    fn end(&mut self, stage: &mut Stage, link: u64, is_goodbye: bool) {
        self.report(link);
        let Some(ended) = self.links.remove(&link) else { return };
        stage.tell(Fact::Ended { link, client: ended.client, is_goodbye });
        let Some((_, claim)) = ended.session else { return };
        self.detach(ended.client, &ended.connect, claim, is_goodbye);
        self.leave(stage, &ended);
    }

    /// Nobody else here may want what came by these filters.
    fn leave(&mut self, stage: &Stage, ended: &Link) {
        let is_wanted = |topic: &u8, queue: Position| {
            self.links.values().any(|link| {
                // The answer to a subscription makes the leader send what comes by its filter.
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
        // It never learns that a will is denied. Others it authorizes, some of them too late to count.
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
