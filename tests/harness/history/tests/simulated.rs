//! Simulates a correct register, brokers and fences, to produce histories that must pass the check.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const BROKERS: u16 = 3;
const PROCESSES: u32 = 8;
const LEASE: u64 = 400;
const GRACE: u64 = 200;

/// The history and log of a simulated run.
#[derive(Clone)]
pub(super) struct SimulatedRun {
    pub(super) history: OperationHistory,
    pub(super) log: Vec<AuditLogEntry>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SimulationEvent {
    Invoke(u32),
    /// The operation takes effect, or is decided.
    Effect(usize),
    Respond(usize),
    /// The broker is granted a lease, if it is not cut off.
    Grant(u16),
    CutOff(u16),
    FirstUse(u32),
}

#[derive(Clone, Copy, Default)]
struct SimulatedBroker {
    view: u64,
    fresh_until: u64,
    cut_off: bool,
}

struct ClusterSimulation {
    random: SmallRng,
    now: u64,
    agenda: BinaryHeap<Reverse<(u64, u64, SimulationEvent)>>,
    planned: u64,
    credentials: u32,
    registers: Vec<LinearizableCredentialState>,
    head: u64,
    brokers: [SimulatedBroker; BROKERS as usize],
    run: SimulatedRun,
    /// The planned response to each operation, or `None` if it is lost.
    responses: Vec<Option<OperationOutcome>>,
    /// Whether requests and responses can be lost.
    lossy: bool,
}

/// Runs until `operations` operations have been invoked. Unless `lossy`, each gets a response.
pub(super) fn run(seed: u64, operations: usize, lossy: bool) -> SimulatedRun {
    let mut random = SmallRng::seed_from_u64(seed);
    let credentials = random.random_range(1..5);
    let history = OperationHistory {
        records: Vec::new(),
        bounds: Some(StalenessBounds { admit: LEASE, serve: LEASE + GRACE }),
    };
    let mut world = ClusterSimulation {
        random,
        now: 0,
        agenda: BinaryHeap::new(),
        planned: 0,
        credentials,
        registers: vec![LinearizableCredentialState::Inactive; credentials as usize],
        head: 0,
        brokers: Default::default(),
        run: SimulatedRun { history, log: Vec::new() },
        responses: Vec::new(),
        lossy,
    };
    for credential in 0..credentials {
        world.append_entry(credential, AuditEvent::Issued, None, None);
    }
    (0..PROCESSES).for_each(|process| world.schedule(1..50, SimulationEvent::Invoke(process)));
    (0..BROKERS).for_each(|broker| world.schedule(1..20, SimulationEvent::Grant(broker)));
    while let Some(Reverse((at, _, event))) = world.agenda.pop() {
        world.now = at;
        let over = world.run.history.records.len() >= operations;
        let ends = matches!(
            event,
            SimulationEvent::Invoke(_) | SimulationEvent::Grant(_) | SimulationEvent::CutOff(_)
        );
        if !over || !ends {
            world.step(event);
        }
    }
    world.run
}

impl ClusterSimulation {
    fn schedule(&mut self, within: Range<u64>, event: SimulationEvent) {
        let at = self.now + self.random.random_range(within);
        self.planned += 1;
        self.agenda.push(Reverse((at, self.planned, event)));
    }

    fn step(&mut self, event: SimulationEvent) {
        match event {
            SimulationEvent::Invoke(process) => self.invoke(process),
            SimulationEvent::Effect(number) => self.effect(number),
            SimulationEvent::Respond(number) => self.respond(number),
            SimulationEvent::Grant(broker) => self.grant(broker),
            SimulationEvent::CutOff(broker) => {
                let broker = &mut self.brokers[usize::from(broker)];
                broker.cut_off = !broker.cut_off;
            }
            SimulationEvent::FirstUse(credential) => {
                let before = self.registers[credential as usize];
                if let Some(after) = before.used() {
                    self.registers[credential as usize] = after;
                    self.append_entry(credential, AuditEvent::Used, Some(before), None);
                }
            }
        }
    }

    fn append_entry(
        &mut self,
        credential: u32,
        event: AuditEvent,
        before: Option<LinearizableCredentialState>,
        operation: Option<usize>,
    ) {
        // The log also contains unrelated entries.
        self.head += self.random.random_range(1..4);
        let entry = AuditLogEntry {
            revision: self.head,
            credential,
            event,
            before: before.map(LinearizableCredentialState::state),
            after: self.registers[credential as usize].state(),
            operation,
        };
        self.run.log.push(entry);
    }

    fn invoke(&mut self, process: u32) {
        let broker = self.random.random_range(0..BROKERS);
        let credential = self.random.random_range(0..self.credentials);
        let action = match self.random.random_range(0..100) {
            0..24 => OperationRequest::StateChange(StateChange::Suspend),
            24..48 => OperationRequest::StateChange(StateChange::Reactivate),
            48 => OperationRequest::StateChange(StateChange::Revoke),
            49 => OperationRequest::StateChange(StateChange::Delete),
            50..65 => OperationRequest::Read,
            65..75 => OperationRequest::Fence { revision: self.head },
            75..90 => OperationRequest::Connect { broker },
            90..95 => OperationRequest::Publish { broker },
            _ => OperationRequest::Ping { broker },
        };
        let number = self.run.history.records.len();
        let invoked = HistoryTime(self.now);
        let responded = HistoryTime::NEVER;
        let record = OperationRecord {
            process,
            credential,
            action,
            invoked,
            responded,
            outcome: OperationOutcome::Unknown,
        };
        self.run.history.records.push(record);
        if !(self.lossy && self.random.random_bool(0.1)) {
            self.responses.push(Some(OperationOutcome::Unknown));
            return self.schedule(0..20, SimulationEvent::Effect(number));
        }
        self.responses.push(None);
        // If the response is lost, the operation may still take effect much later. If the request is lost,
        // the operation never takes effect.
        if self.random.random_bool(0.7) {
            let latest = if self.random.random_bool(0.5) { 500 } else { 20 };
            self.schedule(0..latest, SimulationEvent::Effect(number));
        }
        self.schedule(20..60, SimulationEvent::Invoke(process));
    }

    fn effect(&mut self, number: usize) {
        let OperationRecord { credential, action, .. } = self.run.history.records[number];
        let register = self.registers[credential as usize];
        let answer = match action {
            OperationRequest::StateChange(_) if self.random.random_bool(0.02) => OperationOutcome::NotDone,
            OperationRequest::StateChange(change) => self.change(number, credential, change),
            OperationRequest::Read => self.read(credential, register),
            OperationRequest::Fence { revision } => {
                if self.brokers.iter().any(|broker| broker.may_serve_below(revision, self.now)) {
                    self.schedule(1..30, SimulationEvent::Effect(number));
                    return;
                }
                OperationOutcome::CONFIRMED
            }
            OperationRequest::Connect { broker } => self.serve(credential, broker, 0),
            OperationRequest::Publish { broker } | OperationRequest::Ping { broker } => {
                self.serve(credential, broker, GRACE)
            }
        };
        if let Some(planned) = &mut self.responses[number] {
            *planned = answer;
            self.schedule(0..20, SimulationEvent::Respond(number));
        }
    }

    fn change(&mut self, number: usize, credential: u32, change: StateChange) -> OperationOutcome {
        let before = self.registers[credential as usize];
        let Some(after) = before.after(change) else {
            return OperationOutcome::Refused { state: before.state() };
        };
        self.registers[credential as usize] = after;
        self.append_entry(credential, AuditEvent::Changed(change), Some(before), Some(number));
        OperationOutcome::Done { revision: self.head }
    }

    fn read(&mut self, credential: u32, register: LinearizableCredentialState) -> OperationOutcome {
        let of = |entry: &&AuditLogEntry| entry.credential == credential;
        let changed = self.run.log.iter().rfind(of).map_or(0, |entry| entry.revision);
        let at = if self.random.random_bool(0.7) { self.head } else { 0 };
        OperationOutcome::Seen { state: register.state(), changed, at }
    }

    fn serve(&mut self, credential: u32, broker: u16, grace: u64) -> OperationOutcome {
        let broker = self.brokers[usize::from(broker)];
        let in_view =
            |entry: &&AuditLogEntry| entry.credential == credential && entry.revision <= broker.view;
        let state = self.run.log.iter().rfind(in_view).map(|entry| entry.after);
        if self.now >= broker.fresh_until + grace || state.is_none_or(CredentialState::is_denied) {
            return OperationOutcome::Denied;
        }
        if grace == 0 {
            self.schedule(1..100, SimulationEvent::FirstUse(credential));
        }
        OperationOutcome::Served
    }

    fn respond(&mut self, number: usize) {
        let record = &mut self.run.history.records[number];
        let process = record.process;
        record.responded = HistoryTime(self.now);
        record.outcome = self.responses[number].expect("a response was planned");
        self.schedule(1..60, SimulationEvent::Invoke(process));
    }

    fn grant(&mut self, broker: u16) {
        if self.random.random_bool(0.03) {
            self.schedule(1..5, SimulationEvent::CutOff(broker));
            self.schedule(50..1_500, SimulationEvent::CutOff(broker));
        }
        let it = &mut self.brokers[usize::from(broker)];
        if !it.cut_off {
            it.view = self.head;
            it.fresh_until = self.now + LEASE;
        }
        self.schedule(5..60, SimulationEvent::Grant(broker));
    }
}

impl SimulatedBroker {
    fn may_serve_below(&self, revision: u64, now: u64) -> bool {
        self.view < revision && now < self.fresh_until + GRACE
    }
}
