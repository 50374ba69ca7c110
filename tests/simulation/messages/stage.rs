//! The discrete-event engine: time, the event queue and the network.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::Process;

use super::fact::Fact;
use super::fault::Fault;
use super::letter::Letter;
use super::packet::{Load, Place, Reading, What};
use super::people::Credentials;
use super::plan::Plan;
use super::totals::Totals;
use crate::chance::Chance;
use crate::clock::{MILLISECOND, SECOND, Time};
use crate::trace::Trace;

/// The state that all processes share. Processes communicate only through it.
#[derive(Debug)]
pub(super) struct Stage {
    pub(super) now: Time,
    pub(super) plan: Plan,
    pub(super) chance: Chance,
    pub(super) trace: Trace,
    pub(super) totals: Totals,
    pub(super) facts: Vec<Fact>,
    letters: Vec<Letter>,
    pub(super) credentials: Credentials,
    fault: Option<Fault>,
    queue: BTreeMap<(Time, u64), What>,
    names: u64,
    wires: BTreeMap<u64, Wire>,
    /// Pairs of endpoints that cannot reach each other.
    cut: BTreeSet<(Place, Place)>,
    down: BTreeSet<Place>,
}

/// A connection that delivers data in order until it breaks. End 0 opened it.
#[derive(Debug)]
struct Wire {
    ends: [Place; 2],
    /// For each end, the arrival time of the last data that it sent.
    last: [Time; 2],
    /// For each end, whether it still has the connection open.
    is_open: [bool; 2],
    /// For each end, whether the data that it sends is lost.
    is_lost: [bool; 2],
}

impl Stage {
    pub(super) fn new(seed: u64, fault: Option<Fault>, is_verbose: bool) -> Stage {
        let mut chance = Chance::new(seed);
        let plan = Plan::draw(&mut chance);
        Stage {
            now: 0,
            plan,
            chance,
            trace: Trace::new(is_verbose),
            totals: Totals::default(),
            facts: Vec::new(),
            letters: Vec::new(),
            credentials: Credentials::default(),
            fault,
            queue: BTreeMap::new(),
            names: 0,
            wires: BTreeMap::new(),
            cut: BTreeSet::new(),
            down: BTreeSet::new(),
        }
    }

    /// Returns whether `fault` is injected in this run.
    pub(super) fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    pub(super) fn tell(&mut self, fact: Fact) {
        self.trace.line(self.now, &fact);
        self.facts.push(fact);
    }

    /// Registers a client's message and returns its ID.
    pub(super) fn write(&mut self, letter: Letter) -> u64 {
        self.letters.push(letter);
        self.letters.len() as u64 - 1
    }

    pub(super) fn letter(&self, number: u64) -> Letter {
        self.letters[usize::try_from(number).expect("few messages")]
    }

    /// Sends a broker node's read request to a random replica.
    pub(super) fn read(&mut self, reading: Reading) {
        let delay = self.delay();
        self.after(delay, What::Read(reading));
    }

    fn name(&mut self) -> u64 {
        self.names += 1;
        self.names
    }

    pub(super) fn at(&mut self, at: Time, what: What) {
        let name = self.name();
        self.queue.insert((at.max(self.now), name), what);
    }

    pub(super) fn after(&mut self, delay: Time, what: What) {
        self.at(self.now + delay, what);
    }

    /// Returns a random network delay, which is occasionally long.
    pub(super) fn delay(&mut self) -> Time {
        let most = if self.chance.below(1_000) < self.plan.slow_permille { 300 } else { self.plan.delay_ms };
        self.chance.between(50, most * MILLISECOND)
    }

    /// Advances time to the next event and returns it. Returns `None` if no event is due by `end`.
    pub(super) fn next(&mut self, end: Time) -> Option<What> {
        loop {
            let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) else {
                self.now = end;
                return None;
            };
            let ((at, name), what) = next.remove_entry();
            self.now = at;
            let Some(what) = self.pass(what) else { continue };
            self.trace.step();
            self.trace.mix(at);
            self.trace.mix(name);
            if !matches!(what, What::Duty { .. } | What::Apply(_)) {
                self.trace.line(at, &what);
            }
            return Some(what);
        }
    }

    /// Returns the event to deliver, or `None` if the network drops it.
    fn pass(&mut self, what: What) -> Option<What> {
        let (wire, to) = match what {
            What::Opened { wire, .. } => (wire, 1),
            What::Arrived { wire, to, .. } => (wire, to),
            What::Closed { wire, to } => {
                let place = self.end(wire, to)?;
                return self.closes(wire, to).then_some(What::Ended { wire, place });
            }
            _ => return Some(what),
        };
        let known = self.wires.get(&wire).filter(|known| known.is_open[to] && !known.is_lost[1 - to])?;
        if self.cut.contains(&(known.ends[1 - to], known.ends[to])) {
            self.break_wire(wire);
            return None;
        }
        Some(what)
    }

    /// Marks one end of a connection as closed. Returns whether it was still open and must be notified.
    fn closes(&mut self, wire: u64, to: usize) -> bool {
        let Some(known) = self.wires.get_mut(&wire) else { return false };
        let was_open = std::mem::replace(&mut known.is_open[to], false);
        if known.is_open == [false; 2] {
            self.wires.remove(&wire);
        }
        was_open
    }

    /// Opens a connection and returns its ID. If the target is down, the caller only sees the connection
    /// close.
    pub(super) fn open(&mut self, from: Place, to: Place, process: Option<Process>) -> u64 {
        let wire = self.name();
        self.wires.insert(
            wire,
            Wire {
                ends: [from, to],
                last: [0, 0],
                is_open: [true, !self.down.contains(&to)],
                is_lost: [false; 2],
            },
        );
        // Occasionally delay the open, so that the caller may exit before it completes.
        let late = if self.chance.one_in(50) { self.chance.between(0, SECOND) } else { 0 };
        let delay = self.delay() + late;
        if self.down.contains(&to) {
            self.after(delay, What::Closed { wire, to: 0 });
        } else {
            let at = self.now + delay;
            self.wires.get_mut(&wire).expect("inserted above").last[0] = at;
            self.at(at, What::Opened { wire, process });
        }
        wire
    }

    /// Returns the endpoint at one end of a connection.
    pub(super) fn end(&self, wire: u64, end: usize) -> Option<Place> {
        self.wires.get(&wire).map(|wire| wire.ends[end])
    }

    /// Sends data from end `from` (0 or 1) of a connection.
    pub(super) fn say(&mut self, wire: u64, from: usize, load: Load) {
        let delay = self.delay();
        let Some(known) = self.wires.get_mut(&wire).filter(|known| known.is_open[from]) else { return };
        let at = (self.now + delay).max(known.last[from] + 1);
        known.last[from] = at;
        self.at(at, What::Arrived { wire, to: 1 - from, load });
    }

    /// Closes one end. The other end is notified after all earlier data.
    pub(super) fn hang_up(&mut self, wire: u64, from: usize) {
        let delay = self.delay();
        let Some(known) = self.wires.get_mut(&wire) else { return };
        known.is_open[from] = false;
        if self.cut.contains(&(known.ends[from], known.ends[1 - from])) {
            return self.break_wire(wire);
        }
        let at = (self.now + delay).max(known.last[from] + 1);
        self.at(at, What::Closed { wire, to: 1 - from });
    }

    /// Breaks a connection. Each end notices after its own random delay.
    pub(super) fn break_wire(&mut self, wire: u64) {
        let times = [(); 2].map(|()| self.chance.between(MILLISECOND, 2 * SECOND));
        let Some(known) = self.wires.get_mut(&wire) else { return };
        known.is_lost = [true; 2];
        for (to, time) in times.into_iter().enumerate() {
            self.after(time, What::Closed { wire, to });
        }
    }

    /// Returns a random connection whose endpoints satisfy the predicate.
    pub(super) fn any_wire(&mut self, is_meant: impl Fn(&[Place; 2]) -> bool) -> Option<u64> {
        let wires: Vec<u64> =
            self.wires.iter().filter(|(_, wire)| is_meant(&wire.ends)).map(|(name, _)| *name).collect();
        (!wires.is_empty()).then(|| self.chance.pick(&wires))
    }

    pub(super) fn cut(&mut self, one: Place, other: Place) {
        self.cut.extend([(one, other), (other, one)]);
    }

    pub(super) fn join(&mut self, one: Place, other: Place) {
        self.cut.remove(&(one, other));
        self.cut.remove(&(other, one));
    }

    pub(super) fn join_all(&mut self) {
        self.cut.clear();
    }

    /// Marks a process as running.
    pub(super) fn start(&mut self, place: Place) {
        self.down.remove(&place);
    }

    /// Stops a process. The other ends of its connections notice after a delay.
    pub(super) fn stop(&mut self, place: Place) {
        self.down.insert(place);
        let is_silent = self.chance.percent(30);
        let of: Vec<(u64, usize)> = self
            .wires
            .iter()
            .flat_map(|(name, wire)| wire.ends.iter().enumerate().map(move |(end, at)| (*name, end, *at)))
            .filter(|(_, _, at)| *at == place)
            .map(|(name, end, _)| (name, end))
            .collect();
        for (wire, end) in of {
            if is_silent {
                self.break_wire(wire);
                if let Some(known) = self.wires.get_mut(&wire) {
                    known.is_open[end] = false;
                }
            } else {
                self.hang_up(wire, end);
            }
        }
    }
}
