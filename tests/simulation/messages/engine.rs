//! The discrete-event engine: time, the event queue and the network.

use std::collections::{BTreeMap, BTreeSet};

use revoq_message_log::Process;

use super::fault::InjectedFault;
use super::identities::RevokedCertificates;
use super::observation::ObservedMessagingEvent;
use super::packet::{ConnectionPayload, ReadRequest, SimAddress, SimulationEvent};
use super::plan::ScenarioPlan;
use super::test_message::TestMessage;
use super::totals::Totals;
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::rng::SeededRng;
use crate::trace::RunTraceHash;

/// The state that all processes share. Processes communicate only through it.
#[derive(Debug)]
pub(super) struct SimulationEngine {
    pub(super) now: SimulatedTime,
    pub(super) plan: ScenarioPlan,
    pub(super) rng: SeededRng,
    pub(super) trace: RunTraceHash,
    pub(super) totals: Totals,
    pub(super) observations: Vec<ObservedMessagingEvent>,
    messages: Vec<TestMessage>,
    pub(super) credentials: RevokedCertificates,
    fault: Option<InjectedFault>,
    queue: BTreeMap<(SimulatedTime, u64), Box<SimulationEvent>>,
    last_id: u64,
    connections: BTreeMap<u64, SimulatedConnection>,
    /// Pairs of endpoints that cannot reach each other.
    cut: BTreeSet<(SimAddress, SimAddress)>,
    down: BTreeSet<SimAddress>,
}

/// A connection that delivers data in order until it breaks. End 0 opened it.
#[derive(Debug)]
struct SimulatedConnection {
    ends: [SimAddress; 2],
    /// For each end, the arrival time of the last data that it sent.
    last: [SimulatedTime; 2],
    /// For each end, whether it still has the connection open.
    is_open: [bool; 2],
    /// For each end, whether the data that it sends is lost.
    is_lost: [bool; 2],
}

impl SimulationEngine {
    pub(super) fn new(seed: u64, fault: Option<InjectedFault>, is_verbose: bool) -> SimulationEngine {
        let mut rng = SeededRng::new(seed);
        let plan = ScenarioPlan::random(&mut rng);
        SimulationEngine {
            now: 0,
            plan,
            rng,
            trace: RunTraceHash::new(is_verbose),
            totals: Totals::default(),
            observations: Vec::new(),
            messages: Vec::new(),
            credentials: RevokedCertificates::default(),
            fault,
            queue: BTreeMap::new(),
            last_id: 0,
            connections: BTreeMap::new(),
            cut: BTreeSet::new(),
            down: BTreeSet::new(),
        }
    }

    /// Returns whether `fault` is injected in this run.
    pub(super) fn has_fault(&self, fault: InjectedFault) -> bool {
        self.fault == Some(fault)
    }

    /// Whether leaders resume streams and use incremental maintenance. Runs with unrelated faults model leaders
    /// of release 0.3.0, which do neither.
    pub(super) fn is_incremental(&self) -> bool {
        matches!(self.fault, None | Some(InjectedFault::ChangedQueuesIgnored))
    }

    pub(super) fn observe(&mut self, observation: ObservedMessagingEvent) {
        self.trace.line(self.now, &observation);
        self.observations.push(observation);
    }

    /// Registers a client's message and returns its ID.
    pub(super) fn register_message(&mut self, message: TestMessage) -> u64 {
        self.messages.push(message);
        self.messages.len() as u64 - 1
    }

    pub(super) fn message(&self, number: u64) -> TestMessage {
        self.messages[usize::try_from(number).expect("few messages")]
    }

    /// Sends a broker node's read request to a random replica.
    pub(super) fn read(&mut self, request: ReadRequest) {
        let delay = self.delay();
        self.after(delay, SimulationEvent::Read(request));
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn at(&mut self, at: SimulatedTime, event: SimulationEvent) {
        let name = self.next_id();
        self.queue.insert((at.max(self.now), name), Box::new(event));
    }

    pub(super) fn after(&mut self, delay: SimulatedTime, event: SimulationEvent) {
        self.at(self.now + delay, event);
    }

    /// Returns a random network delay, which is occasionally long.
    pub(super) fn delay(&mut self) -> SimulatedTime {
        let most = if self.rng.below(1_000) < self.plan.slow_permille { 300 } else { self.plan.delay_ms };
        self.rng.between(50, most * MILLISECOND)
    }

    /// Advances time to the next event and returns it. Returns `None` if no event is due by `end`.
    pub(super) fn next(&mut self, end: SimulatedTime) -> Option<SimulationEvent> {
        loop {
            let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) else {
                self.now = end;
                return None;
            };
            let ((at, name), event) = next.remove_entry();
            self.now = at;
            let Some(event) = self.pass(*event) else { continue };
            self.trace.step();
            self.trace.mix(at);
            self.trace.mix(name);
            if !matches!(event, SimulationEvent::Tick { .. } | SimulationEvent::Apply(_)) {
                self.trace.line(at, &event);
            }
            return Some(event);
        }
    }

    /// Returns the event to deliver, or `None` if the network drops it.
    fn pass(&mut self, event: SimulationEvent) -> Option<SimulationEvent> {
        let (connection, to) = match event {
            SimulationEvent::Opened { connection, .. } => (connection, 1),
            SimulationEvent::Arrived { connection, to, .. } => (connection, to),
            SimulationEvent::Closed { connection, to } => {
                let address = self.end(connection, to)?;
                return self
                    .mark_closed(connection, to)
                    .then_some(SimulationEvent::Ended { connection, address });
            }
            _ => return Some(event),
        };
        let known =
            self.connections.get(&connection).filter(|known| known.is_open[to] && !known.is_lost[1 - to])?;
        if self.cut.contains(&(known.ends[1 - to], known.ends[to])) {
            self.break_connection(connection);
            return None;
        }
        Some(event)
    }

    /// Marks one end of a connection as closed. Returns whether it was still open and must be notified.
    fn mark_closed(&mut self, connection: u64, to: usize) -> bool {
        let Some(known) = self.connections.get_mut(&connection) else { return false };
        let was_open = std::mem::replace(&mut known.is_open[to], false);
        if known.is_open == [false; 2] {
            self.connections.remove(&connection);
        }
        was_open
    }

    /// Opens a connection and returns its ID. If the target is down, the caller only sees the connection
    /// close.
    pub(super) fn open(&mut self, from: SimAddress, to: SimAddress, process: Option<Process>) -> u64 {
        let connection = self.next_id();
        self.connections.insert(
            connection,
            SimulatedConnection {
                ends: [from, to],
                last: [0, 0],
                is_open: [true, !self.down.contains(&to)],
                is_lost: [false; 2],
            },
        );
        // Occasionally delay opening the connection, so that the caller may exit before the connection is
        // open.
        let late = if self.rng.one_in(50) { self.rng.between(0, SECOND) } else { 0 };
        let delay = self.delay() + late;
        if self.down.contains(&to) {
            self.after(delay, SimulationEvent::Closed { connection, to: 0 });
        } else {
            let at = self.now + delay;
            self.connections.get_mut(&connection).expect("inserted above").last[0] = at;
            self.at(at, SimulationEvent::Opened { connection, process });
        }
        connection
    }

    /// Returns the endpoint at one end of a connection.
    pub(super) fn end(&self, connection: u64, end: usize) -> Option<SimAddress> {
        self.connections.get(&connection).map(|connection| connection.ends[end])
    }

    /// Sends data from end `from` (0 or 1) of a connection.
    pub(super) fn send(&mut self, connection: u64, from: usize, payload: ConnectionPayload) {
        let delay = self.delay();
        let Some(known) = self.connections.get_mut(&connection).filter(|known| known.is_open[from]) else {
            return;
        };
        let at = (self.now + delay).max(known.last[from] + 1);
        known.last[from] = at;
        self.at(at, SimulationEvent::Arrived { connection, to: 1 - from, payload });
    }

    /// Closes one end. The other end is notified after all earlier data.
    pub(super) fn close(&mut self, connection: u64, from: usize) {
        let delay = self.delay();
        let Some(known) = self.connections.get_mut(&connection) else { return };
        known.is_open[from] = false;
        if self.cut.contains(&(known.ends[from], known.ends[1 - from])) {
            return self.break_connection(connection);
        }
        let at = (self.now + delay).max(known.last[from] + 1);
        self.at(at, SimulationEvent::Closed { connection, to: 1 - from });
    }

    /// Breaks a connection. Each end notices after its own random delay.
    pub(super) fn break_connection(&mut self, connection: u64) {
        let times = [(); 2].map(|()| self.rng.between(MILLISECOND, 2 * SECOND));
        let Some(known) = self.connections.get_mut(&connection) else { return };
        known.is_lost = [true; 2];
        for (to, time) in times.into_iter().enumerate() {
            self.after(time, SimulationEvent::Closed { connection, to });
        }
    }

    /// Returns a random connection whose endpoints satisfy the predicate.
    pub(super) fn random_connection(&mut self, is_match: impl Fn(&[SimAddress; 2]) -> bool) -> Option<u64> {
        let connections: Vec<u64> = self
            .connections
            .iter()
            .filter(|(_, connection)| is_match(&connection.ends))
            .map(|(name, _)| *name)
            .collect();
        (!connections.is_empty()).then(|| self.rng.pick(&connections))
    }

    pub(super) fn cut(&mut self, one: SimAddress, other: SimAddress) {
        self.cut.extend([(one, other), (other, one)]);
    }

    pub(super) fn reconnect(&mut self, one: SimAddress, other: SimAddress) {
        self.cut.remove(&(one, other));
        self.cut.remove(&(other, one));
    }

    pub(super) fn reconnect_all(&mut self) {
        self.cut.clear();
    }

    /// Marks a process as running.
    pub(super) fn start(&mut self, address: SimAddress) {
        self.down.remove(&address);
    }

    /// Stops a process. The other ends of its connections notice after a delay.
    pub(super) fn stop(&mut self, address: SimAddress) {
        self.down.insert(address);
        let is_silent = self.rng.percent(30);
        let of: Vec<(u64, usize)> = self
            .connections
            .iter()
            .flat_map(|(name, connection)| {
                connection.ends.iter().enumerate().map(move |(end, at)| (*name, end, *at))
            })
            .filter(|(_, _, at)| *at == address)
            .map(|(name, end, _)| (name, end))
            .collect();
        for (connection, end) in of {
            if is_silent {
                self.break_connection(connection);
                if let Some(known) = self.connections.get_mut(&connection) {
                    known.is_open[end] = false;
                }
            } else {
                self.close(connection, end);
            }
        }
    }
}
