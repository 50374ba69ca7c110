//! The simulated cluster of one run.

use super::client::Client;
use super::fact::Fact;
use super::fault::Fault;
use super::invariants::{Invariants, Scene};
use super::log::Log;
use super::node::Node;
use super::packet::{Load, Place, What};
use super::replica::Replica;
use super::stage::Stage;
use super::totals::Totals;
use crate::clock::{Clock, MILLISECOND, SECOND, Time};
use crate::invariants::Broken;
use crate::plan::Plan;

/// The interval between checks of the whole cluster.
const SURVEY: Time = 500 * MILLISECOND;
/// The interval of a replica's periodic timer.
const LOOK: Time = 20 * MILLISECOND;
/// The Unix time at the start of the run, in milliseconds.
const START: u64 = 1_700_000_000_000;

#[derive(Debug)]
pub(super) struct World {
    pub(super) stage: Stage,
    pub(super) log: Log,
    pub(super) replicas: Vec<Replica>,
    pub(super) nodes: Vec<Node>,
    pub(super) clients: Vec<Client>,
    pub(super) invariants: Invariants,
    /// The index of the last entry that the invariants have checked.
    shown: usize,
    surveyed: Time,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) hash: u64,
    pub(super) totals: Totals,
    pub(super) broken: Option<Broken>,
    /// The last lines of the trace. Empty unless the run was verbose.
    pub(super) lines: Vec<String>,
}

/// Runs one seed to completion.
pub(super) fn run(seed: u64, fault: Option<Fault>, is_verbose: bool) -> Report {
    let mut world = World::new(seed, fault, is_verbose);
    let broken = world.live().err();
    let mut totals = world.stage.totals;
    (totals.steps, totals.entries) = (world.stage.trace.steps(), world.log.committed());
    let lines = world.stage.trace.lines().map(str::to_owned).collect();
    Report { hash: world.stage.trace.hash(), totals, broken, lines }
}

fn clock(stage: &mut Stage) -> Clock {
    let rate = Plan::rate(&mut stage.chance);
    let boot = stage.chance.between(0, 1_000 * SECOND);
    let unix_ms = START + stage.chance.below(100);
    let ahead = i64::try_from(unix_ms).expect("the value is small") - i64::try_from(boot / MILLISECOND).expect("the value is small");
    Clock::new(boot, rate, ahead)
}

impl World {
    fn new(seed: u64, fault: Option<Fault>, is_verbose: bool) -> World {
        let mut stage = Stage::new(seed, fault, is_verbose);
        let replicas = (0..stage.plan.replicas).map(|seat| Replica::new(seat, clock(&mut stage))).collect();
        let nodes = (0..stage.plan.nodes).map(|seat| Node::new(seat, clock(&mut stage))).collect();
        let clients = (0..stage.plan.clients).map(Client::new).collect();
        World {
            stage,
            log: Log::new(fault),
            replicas,
            nodes,
            clients,
            invariants: Invariants::new(),
            shown: 0,
            surveyed: 0,
        }
    }

    fn live(&mut self) -> Result<(), Broken> {
        self.elect(0);
        for seat in 0..self.stage.plan.replicas {
            self.stage.after(LOOK, What::Duty { place: Place::Replica(seat), life: 0 });
        }
        self.nodes.iter_mut().for_each(|node| node.start(&mut self.stage));
        self.clients.iter().for_each(|client| client.look_later(&mut self.stage));
        self.stage.after(SECOND, What::Trouble);
        self.run_until(self.stage.plan.trouble)?;
        self.recover()
    }

    pub(super) fn elect(&mut self, leader: u8) {
        self.log.elect(&mut self.stage, leader);
        self.apply_later();
        self.replicas[usize::from(leader)].lead(&mut self.stage, &self.log);
    }

    pub(super) fn run_until(&mut self, end: Time) -> Result<(), Broken> {
        while let Some(next) = self.stage.next(end) {
            let touched = self.dispatch(next);
            match touched {
                Some(Place::Replica(seat)) => {
                    self.replicas[usize::from(seat)].drain(&mut self.stage, &mut self.log);
                }
                Some(Place::Node(seat)) => self.nodes[usize::from(seat)].drain(&mut self.stage),
                _ => {}
            }
            self.judge()?;
        }
        Ok(())
    }

    /// Handles an event, and returns the process that may now have output to send.
    fn dispatch(&mut self, next: What) -> Option<Place> {
        match next {
            What::Opened { wire, process } => self.opened(wire, process),
            What::Arrived { wire, to, load } => self.arrived(wire, to, load),
            What::Closed { .. } => unreachable!("the engine converts Closed to Ended"),
            What::Ended { wire, place } => self.ended(wire, place),
            What::Commit => {
                if self.log.commit_next() {
                    self.apply_later();
                }
                None
            }
            What::Apply(seat) => {
                self.replicas[usize::from(seat)].apply(&mut self.stage, &self.log);
                Some(Place::Replica(seat))
            }
            What::Proven { seat, term, commit } => {
                self.replicas[usize::from(seat)].prove(&mut self.stage, &self.log, term, commit);
                Some(Place::Replica(seat))
            }
            What::Deposed { seat, term } => {
                let replica = &mut self.replicas[usize::from(seat)];
                if replica.leading.as_ref().is_some_and(|leading| leading.term == term) {
                    replica.depose(&mut self.stage);
                }
                None
            }
            What::Announce { seat, term, to, index, filters } => {
                self.replicas[usize::from(seat)].announce(term, &to, index, &filters);
                Some(Place::Replica(seat))
            }
            What::Read(reading) => {
                let seat = self.stage.chance.index(self.replicas.len());
                let (found, delay) = (self.replicas[seat].read(&self.stage, &reading), self.stage.delay());
                self.stage.after(delay, What::Found(reading, found));
                None
            }
            What::Found(reading, found) => {
                let node = &mut self.nodes[usize::from(reading.node)];
                if node.is_up && node.life == reading.life {
                    node.found(&mut self.stage, &reading, found);
                }
                Some(node.place())
            }
            What::Duty { place, life } => self.look(place, life),
            What::Trouble => {
                self.trouble();
                None
            }
            What::Undo(undo) => {
                self.undo(undo);
                None
            }
        }
    }

    fn opened(&mut self, wire: u64, process: Option<revoq_message_log::Process>) -> Option<Place> {
        let (place, process) = (self.stage.end(wire, 1)?, process?);
        if let Place::Replica(seat) = place {
            self.replicas[usize::from(seat)].open(&mut self.stage, wire, process);
        }
        Some(place)
    }

    fn arrived(&mut self, wire: u64, to: usize, load: Load) -> Option<Place> {
        let (place, from) = (self.stage.end(wire, to)?, self.stage.end(wire, 1 - to)?);
        let stage = &mut self.stage;
        match (place, load) {
            (Place::Replica(seat), Load::Frame(frame)) => {
                self.replicas[usize::from(seat)].hear(stage, wire, &frame);
            }
            (Place::Node(seat), Load::Frame(frame)) => {
                self.nodes[usize::from(seat)].hear(stage, wire, &frame);
            }
            (Place::Node(seat), Load::Packet(packet)) => {
                let Place::Client(client) = from else { unreachable!("only clients send packets") };
                self.nodes[usize::from(seat)].receive(stage, wire, client, packet);
            }
            (Place::Client(client), Load::Packet(packet)) => {
                self.clients[client].receive(stage, wire, packet);
            }
            (place, load) => unreachable!("unexpected payload for {place:?}: {load:?}"),
        }
        Some(place)
    }

    /// Notifies one end that its connection has closed.
    fn ended(&mut self, wire: u64, place: Place) -> Option<Place> {
        match place {
            Place::Replica(seat) => self.replicas[usize::from(seat)].close(&mut self.stage, wire),
            Place::Node(seat) => self.nodes[usize::from(seat)].close(&mut self.stage, wire),
            Place::Client(client) => self.clients[client].close(wire),
        }
        Some(place)
    }

    fn look(&mut self, place: Place, life: u32) -> Option<Place> {
        match place {
            Place::Replica(seat) => {
                let replica = &mut self.replicas[usize::from(seat)];
                replica.apply(&mut self.stage, &self.log);
                replica.look(&mut self.stage);
                self.stage.after(LOOK, What::Duty { place, life });
            }
            Place::Node(seat) => {
                let node = &mut self.nodes[usize::from(seat)];
                if node.is_up && node.life == life {
                    node.look(&mut self.stage);
                }
            }
            Place::Client(client) => self.clients[client].act(&mut self.stage),
        }
        Some(place)
    }

    /// Schedules each replica to apply the committed entries. The leader tends to do so first.
    fn apply_later(&mut self) {
        for seat in 0..self.stage.plan.replicas {
            let most = if seat == self.log.leader { MILLISECOND } else { 8 * MILLISECOND };
            let delay = self.stage.chance.between(0, most);
            self.stage.after(delay, What::Apply(seat));
        }
    }

    /// Passes the new log entries and observations to every invariant.
    fn judge(&mut self) -> Result<(), Broken> {
        let mut facts = Vec::new();
        while self.shown < self.log.entries.len() {
            let committed = &self.log.entries[self.shown];
            self.shown += 1;
            let (entry, applied) = (committed.entry.clone(), committed.applied.clone());
            facts.push(Fact::Committed { index: self.shown as u64, entry, applied });
        }
        facts.append(&mut self.stage.facts);
        for fact in facts {
            self.count(&fact);
            let scene = scene(&self.stage, &self.log, &self.replicas, &self.nodes, &self.clients);
            self.invariants.check(&fact, &scene)?;
        }
        if self.stage.now >= self.surveyed + SURVEY {
            self.surveyed = self.stage.now;
            let scene = scene(&self.stage, &self.log, &self.replicas, &self.nodes, &self.clients);
            self.invariants.survey(&scene)?;
        }
        Ok(())
    }

    fn count(&mut self, fact: &Fact) {
        let totals = &mut self.stage.totals;
        match fact {
            Fact::Committed { applied, .. } => {
                for effect in &applied.effects {
                    totals.wills += u64::from(matches!(effect, revoq_message_log::Effect::Will { .. }));
                    totals.taken_over +=
                        u64::from(matches!(effect, revoq_message_log::Effect::TakenOver { .. }));
                }
                self.stage.trace.line(self.stage.now, fact);
            }
            Fact::Connected { .. } => totals.connected += 1,
            Fact::Trusted { .. } => totals.trusted += 1,
            Fact::Subscribed { .. } => totals.subscribed += 1,
            Fact::Delivered { letter, .. } => {
                totals.delivered += 1;
                self.stage.trace.mix(*letter);
            }
            _ => {}
        }
    }
}

pub(super) fn scene<'a>(
    stage: &'a Stage,
    log: &'a Log,
    replicas: &'a [Replica],
    nodes: &'a [Node],
    clients: &'a [Client],
) -> Scene<'a> {
    Scene { stage, log, replicas, nodes, clients }
}
