//! The discrete-event engine: true time, the event queue and the lifecycle of processes.

mod network;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};

use network::Network;

use crate::chance::Chance;
use crate::clock::Time;
use crate::fault::Fault;
use crate::oracle::Fact;
use crate::packet::{Address, Packet, Said, Timer};
use crate::plan::Plan;
use crate::totals::Totals;
use crate::trace::Trace;

/// The state that all processes share. A process may observe other processes only through the network.
#[derive(Debug)]
pub(crate) struct Engine {
    pub(crate) now: Time,
    pub(crate) plan: Plan,
    pub(crate) fault: Option<Fault>,
    pub(crate) chance: Chance,
    pub(crate) trace: Trace,
    pub(crate) totals: Totals,
    /// Observations that the invariants have not checked yet.
    pub(crate) facts: Vec<Fact>,
    queue: BinaryHeap<Scheduled>,
    sequence: u64,
    names: u64,
    processes: BTreeMap<Address, Process>,
    network: Network,
}

/// An event that is scheduled for a process.
#[derive(Debug)]
pub(crate) struct Scheduled {
    at: Time,
    sequence: u64,
    pub(crate) to: Address,
    /// The generation of the target process, which distinguishes successive processes at one address.
    life: u32,
    pub(crate) what: What,
}

#[derive(Debug)]
pub(crate) enum What {
    Packet { from: Address, packet: Packet },
    Timer(Timer),
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Scheduled) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Scheduled) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Reversed, so that the max-heap yields the earliest event first.
impl Ord for Scheduled {
    fn cmp(&self, other: &Scheduled) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

#[derive(Debug, Default)]
struct Process {
    life: u32,
    up: bool,
    paused: bool,
    /// Events that arrived while the process was paused.
    held: Vec<Scheduled>,
}

impl Engine {
    pub(crate) fn new(plan: Plan, mut chance: Chance, fault: Option<Fault>, verbose: bool) -> Engine {
        let mut trace = Trace::new(verbose);
        trace.mix(chance.below(u64::MAX));
        Engine {
            now: 0,
            plan,
            fault,
            chance,
            trace,
            totals: Totals::default(),
            facts: Vec::new(),
            queue: BinaryHeap::new(),
            sequence: 0,
            names: 0,
            processes: BTreeMap::new(),
            network: Network::default(),
        }
    }

    /// Returns whether `fault` is injected in this run.
    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    /// Returns a unique ID, for example for a call or a stream.
    pub(crate) fn name(&mut self) -> u64 {
        self.names += 1;
        self.names
    }

    pub(crate) fn tell(&mut self, fact: Fact) {
        self.facts.push(fact);
    }

    fn life(&self, address: Address) -> u32 {
        self.processes.get(&address).map_or(0, |process| process.life)
    }

    /// Returns the generation of the process at `address`, or `None` if no process is running there.
    pub(crate) fn alive(&self, address: Address) -> Option<u32> {
        self.processes.get(&address).filter(|process| process.up).map(|process| process.life)
    }

    pub(crate) fn is_paused(&self, address: Address) -> bool {
        self.processes.get(&address).is_some_and(|process| process.paused)
    }

    /// Starts a new process at `address`.
    pub(crate) fn start(&mut self, address: Address) {
        let process = self.processes.entry(address).or_default();
        process.life += 1;
        process.up = true;
    }

    /// Stops a process. If `silent` is set, the whole machine fails and the peers are not notified.
    pub(crate) fn stop(&mut self, address: Address, silent: bool) {
        let Some(process) = self.processes.get_mut(&address) else { return };
        (process.up, process.paused) = (false, false);
        process.held.clear();
        self.cut_streams(address, silent);
    }

    /// Pauses a process, for SIGSTOP or a frozen machine.
    pub(crate) fn pause(&mut self, address: Address) {
        if let Some(process) = self.processes.get_mut(&address) {
            process.paused = process.up;
        }
    }

    /// Resumes a process and delivers the events that arrived while it was paused.
    pub(crate) fn resume(&mut self, address: Address) {
        let now = self.now;
        let Some(process) = self.processes.get_mut(&address) else { return };
        process.paused = false;
        for held in std::mem::take(&mut process.held) {
            self.queue.push(Scheduled { at: now, ..held });
        }
    }

    fn schedule(&mut self, at: Time, to: Address, life: u32, what: What) {
        self.sequence += 1;
        let at = at.max(self.now);
        self.queue.push(Scheduled { at, sequence: self.sequence, to, life, what });
    }

    /// Schedules a timer for the process at `to`. The timer is discarded if the process exits first.
    pub(crate) fn after(&mut self, delay: Time, to: Address, timer: Timer) {
        self.at(self.now + delay, to, timer);
    }

    pub(crate) fn at(&mut self, at: Time, to: Address, timer: Timer) {
        self.schedule(at, to, self.life(to), What::Timer(timer));
    }

    /// Returns the delay before a thread's next step: microseconds, or up to 40 ms if it is preempted.
    pub(crate) fn step_delay(&mut self) -> Time {
        if self.chance.below(1_000) < self.plan.preempted_permille {
            return self.chance.between(1_000, 40_000);
        }
        self.chance.between(2, 60)
    }

    /// Like `step_delay`, for a connection task. It competes with many others, so it can be preempted for up
    /// to a second.
    pub(crate) fn connection_delay(&mut self) -> Time {
        if self.chance.below(1_000) < self.plan.preempted_permille {
            return self.chance.between(1_000, 1_000_000);
        }
        self.chance.between(2, 60)
    }

    /// Advances time to the next event and returns it. Returns `None` if no event is due by `end`.
    pub(crate) fn next(&mut self, end: Time) -> Option<Scheduled> {
        loop {
            if self.queue.peek()?.at > end {
                self.now = end;
                return None;
            }
            let next = self.queue.pop()?;
            self.now = next.at;
            if next.to != Address::World {
                let Some(process) = self.processes.get_mut(&next.to) else { continue };
                if process.life != next.life || !process.up {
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
            self.trace.line(next.at, &(next.to, &next.what));
            return Some(next);
        }
    }

    /// Returns flow-control credit to the replica when a broker receives a message, and removes closed
    /// streams.
    fn note_delivery(&mut self, next: &Scheduled) {
        let What::Packet { from, packet } = &next.what else { return };
        match packet {
            Packet::Said { stream, said: Said::Control(_) } => {
                self.send(next.to, *from, Packet::Room { stream: *stream });
            }
            Packet::Closed { stream } => self.forget_stream(*stream),
            _ => {}
        }
    }
}
