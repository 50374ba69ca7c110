//! The discrete-event engine: true time, the event queue and the lifecycle of processes.

mod network;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};

use network::SimulatedNetwork;

use crate::clock::SimulatedTime;
use crate::fault::InjectedFault;
use crate::oracle::ObservedClusterEvent;
use crate::packet::{NetworkPacket, SimAddress, StreamMessage, TimerEvent};
use crate::plan::ScenarioPlan;
use crate::rng::SeededRng;
use crate::totals::Totals;
use crate::trace::RunTraceHash;

/// The state that all processes share. A process may observe other processes only through the network.
#[derive(Debug)]
pub(crate) struct SimulationEngine {
    pub(crate) now: SimulatedTime,
    pub(crate) plan: ScenarioPlan,
    pub(crate) fault: Option<InjectedFault>,
    pub(crate) rng: SeededRng,
    pub(crate) trace: RunTraceHash,
    pub(crate) totals: Totals,
    /// Observations that the invariants have not checked yet.
    pub(crate) observations: Vec<ObservedClusterEvent>,
    /// Events are boxed because they are large and the heap moves them often.
    queue: BinaryHeap<Box<ScheduledEvent>>,
    sequence: u64,
    last_id: u64,
    processes: BTreeMap<SimAddress, ProcessState>,
    network: SimulatedNetwork,
}

/// An event that is scheduled for a process.
#[derive(Debug)]
pub(crate) struct ScheduledEvent {
    at: SimulatedTime,
    sequence: u64,
    pub(crate) to: SimAddress,
    /// The generation of the target process, which distinguishes successive processes at one address.
    generation: u32,
    pub(crate) event: SimulationEvent,
}

#[derive(Debug)]
pub(crate) enum SimulationEvent {
    Packet { from: SimAddress, packet: NetworkPacket },
    Timer(TimerEvent),
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &ScheduledEvent) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for ScheduledEvent {}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &ScheduledEvent) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Reversed, so that the max-heap yields the earliest event first.
impl Ord for ScheduledEvent {
    fn cmp(&self, other: &ScheduledEvent) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

#[derive(Debug, Default)]
struct ProcessState {
    generation: u32,
    up: bool,
    paused: bool,
    /// Events that arrived while the process was paused.
    held: Vec<ScheduledEvent>,
}

impl SimulationEngine {
    pub(crate) fn new(
        plan: ScenarioPlan,
        mut rng: SeededRng,
        fault: Option<InjectedFault>,
        verbose: bool,
    ) -> SimulationEngine {
        let mut trace = RunTraceHash::new(verbose);
        trace.mix(rng.below(u64::MAX));
        SimulationEngine {
            now: 0,
            plan,
            fault,
            rng,
            trace,
            totals: Totals::default(),
            observations: Vec::new(),
            queue: BinaryHeap::new(),
            sequence: 0,
            last_id: 0,
            processes: BTreeMap::new(),
            network: SimulatedNetwork::default(),
        }
    }

    /// Returns whether `fault` is injected in this run.
    pub(crate) fn has_fault(&self, fault: InjectedFault) -> bool {
        self.fault == Some(fault)
    }

    /// Returns a unique ID, for example for a call or a stream.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn observe(&mut self, observation: ObservedClusterEvent) {
        self.observations.push(observation);
    }

    fn generation(&self, address: SimAddress) -> u32 {
        self.processes.get(&address).map_or(0, |process| process.generation)
    }

    /// Returns the generation of the process at `address`, or `None` if no process is running there.
    pub(crate) fn alive(&self, address: SimAddress) -> Option<u32> {
        self.processes.get(&address).filter(|process| process.up).map(|process| process.generation)
    }

    pub(crate) fn is_paused(&self, address: SimAddress) -> bool {
        self.processes.get(&address).is_some_and(|process| process.paused)
    }

    /// Starts a new process at `address`.
    pub(crate) fn start(&mut self, address: SimAddress) {
        let process = self.processes.entry(address).or_default();
        process.generation += 1;
        process.up = true;
    }

    /// Stops a process. If `silent` is set, the whole machine fails and the peers are not notified.
    pub(crate) fn stop(&mut self, address: SimAddress, silent: bool) {
        let Some(process) = self.processes.get_mut(&address) else { return };
        process.up = false;
        process.paused = false;
        process.held.clear();
        self.close_streams_of(address, silent);
    }

    /// Pauses a process, for SIGSTOP or a frozen machine.
    pub(crate) fn pause(&mut self, address: SimAddress) {
        if let Some(process) = self.processes.get_mut(&address) {
            process.paused = process.up;
        }
    }

    /// Resumes a process and delivers the events that arrived while it was paused.
    pub(crate) fn resume(&mut self, address: SimAddress) {
        let now = self.now;
        let Some(process) = self.processes.get_mut(&address) else { return };
        process.paused = false;
        for held in std::mem::take(&mut process.held) {
            self.queue.push(Box::new(ScheduledEvent { at: now, ..held }));
        }
    }

    fn schedule(&mut self, at: SimulatedTime, to: SimAddress, generation: u32, event: SimulationEvent) {
        self.sequence += 1;
        let at = at.max(self.now);
        self.queue.push(Box::new(ScheduledEvent { at, sequence: self.sequence, to, generation, event }));
    }

    /// Schedules a timer for the process at `to`. The timer is discarded if the process exits first.
    pub(crate) fn after(&mut self, delay: SimulatedTime, to: SimAddress, timer: TimerEvent) {
        self.at(self.now + delay, to, timer);
    }

    pub(crate) fn at(&mut self, at: SimulatedTime, to: SimAddress, timer: TimerEvent) {
        self.schedule(at, to, self.generation(to), SimulationEvent::Timer(timer));
    }

    /// Returns the delay before a thread's next step: microseconds, or up to 40 ms if it is preempted.
    pub(crate) fn step_delay(&mut self) -> SimulatedTime {
        if self.rng.below(1_000) < self.plan.preempted_permille {
            return self.rng.between(1_000, 40_000);
        }
        self.rng.between(2, 60)
    }

    /// Like `step_delay`, for a connection task. It competes with many others, so it can be preempted for up
    /// to a second.
    pub(crate) fn connection_delay(&mut self) -> SimulatedTime {
        if self.rng.below(1_000) < self.plan.preempted_permille {
            return self.rng.between(1_000, 1_000_000);
        }
        self.rng.between(2, 60)
    }

    /// Advances time to the next event and returns it. Returns `None` if no event is due by `end`.
    pub(crate) fn next(&mut self, end: SimulatedTime) -> Option<ScheduledEvent> {
        loop {
            if self.queue.peek()?.at > end {
                self.now = end;
                return None;
            }
            let next = *self.queue.pop()?;
            self.now = next.at;
            if next.to != SimAddress::World {
                let Some(process) = self.processes.get_mut(&next.to) else { continue };
                if process.generation != next.generation || !process.up {
                    continue;
                }
                if process.paused {
                    process.held.push(next);
                    continue;
                }
            }
            self.trace.step();
            self.trace.mix(next.at);
            self.trace.mix(next.sequence);
            self.note_delivery(&next);
            self.trace.line(next.at, &(next.to, &next.event));
            return Some(next);
        }
    }

    /// Returns flow-control credit to the replica when a broker receives a message, and removes closed
    /// streams.
    fn note_delivery(&mut self, next: &ScheduledEvent) {
        let SimulationEvent::Packet { from, packet } = &next.event else { return };
        match packet {
            NetworkPacket::StreamMessage { stream, message: StreamMessage::Control(_) } => {
                self.send(next.to, *from, NetworkPacket::Credit { stream: *stream });
            }
            NetworkPacket::Closed { stream } => self.forget_stream(*stream),
            _ => {}
        }
    }
}
