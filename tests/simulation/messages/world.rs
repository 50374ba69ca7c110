//! The simulated cluster of one run.

use revoq_message_log::Position;

use super::client::SimulatedClient;
use super::engine::SimulationEngine;
use super::fault::InjectedFault;
use super::invariants::{InvariantContext, InvariantSet};
use super::log::SimulatedLog;
use super::node::SimulatedBroker;
use super::observation::ObservedMessagingEvent;
use super::packet::{ConnectionPayload, ReadQuery, ReadRequest, SimAddress, SimulationEvent};
use super::replica::SimulatedReplica;
use super::totals::Totals;
use crate::clock::{MILLISECOND, SECOND, SimulatedClock, SimulatedTime};
use crate::invariants::InvariantViolation;
use crate::plan::ScenarioPlan;
use crate::runner::RunReport;

/// The interval between checks of the whole cluster.
const CHECK_INTERVAL: SimulatedTime = 500 * MILLISECOND;
/// The interval of a replica's periodic timer.
const TICK_INTERVAL: SimulatedTime = 20 * MILLISECOND;
/// The Unix time at the start of the run, in milliseconds.
const START_UNIX_MS: u64 = 1_700_000_000_000;

#[derive(Debug)]
pub(super) struct SimulatedCluster {
    pub(super) engine: SimulationEngine,
    pub(super) log: SimulatedLog,
    pub(super) replicas: Vec<SimulatedReplica>,
    pub(super) nodes: Vec<SimulatedBroker>,
    pub(super) clients: Vec<SimulatedClient>,
    pub(super) invariants: InvariantSet,
    /// The index of the last entry that the invariants have checked.
    checked_index: usize,
    last_checked: SimulatedTime,
}

/// Runs one seed to completion.
pub(super) fn run(seed: u64, fault: Option<InjectedFault>, is_verbose: bool) -> RunReport<Totals> {
    let mut world = SimulatedCluster::new(seed, fault, is_verbose);
    let violation = world.run_scenario().err();
    let mut totals = world.engine.totals;
    totals.steps = world.engine.trace.steps();
    totals.entries = world.log.committed();
    let lines = world.engine.trace.lines().map(str::to_owned).collect();
    RunReport { hash: world.engine.trace.hash(), totals, violation, lines }
}

fn clock(engine: &mut SimulationEngine) -> SimulatedClock {
    let rate = ScenarioPlan::random_drift(&mut engine.rng);
    let boot = engine.rng.between(0, 1_000 * SECOND);
    let unix_ms = START_UNIX_MS + engine.rng.below(100);
    let ahead = i64::try_from(unix_ms).expect("the value is small")
        - i64::try_from(boot / MILLISECOND).expect("the value is small");
    SimulatedClock::new(boot, rate, ahead)
}

impl SimulatedCluster {
    fn new(seed: u64, fault: Option<InjectedFault>, is_verbose: bool) -> SimulatedCluster {
        let mut engine = SimulationEngine::new(seed, fault, is_verbose);
        let replicas =
            (0..engine.plan.replicas).map(|slot| SimulatedReplica::new(slot, clock(&mut engine))).collect();
        let nodes =
            (0..engine.plan.nodes).map(|slot| SimulatedBroker::new(slot, clock(&mut engine))).collect();
        let clients = (0..engine.plan.clients).map(SimulatedClient::new).collect();
        SimulatedCluster {
            engine,
            log: SimulatedLog::new(fault),
            replicas,
            nodes,
            clients,
            invariants: InvariantSet::new(),
            checked_index: 0,
            last_checked: 0,
        }
    }

    fn run_scenario(&mut self) -> Result<(), InvariantViolation> {
        self.elect(0);
        for slot in 0..self.engine.plan.replicas {
            self.engine.after(
                TICK_INTERVAL,
                SimulationEvent::Tick { address: SimAddress::Replica(slot), generation: 0 },
            );
        }
        self.nodes.iter_mut().for_each(|node| node.start(&mut self.engine));
        self.clients.iter().for_each(|client| client.schedule_action(&mut self.engine));
        self.engine.after(SECOND, SimulationEvent::Disrupt);
        self.run_until(self.engine.plan.disruption_phase)?;
        self.recover()
    }

    pub(super) fn elect(&mut self, leader: u8) {
        self.log.elect(&mut self.engine, leader);
        self.apply_later();
        self.replicas[usize::from(leader)].lead(&mut self.engine, &self.log);
    }

    pub(super) fn run_until(&mut self, end: SimulatedTime) -> Result<(), InvariantViolation> {
        while let Some(next) = self.engine.next(end) {
            let touched = self.dispatch(next);
            match touched {
                Some(SimAddress::Replica(slot)) => {
                    self.replicas[usize::from(slot)].drain(&mut self.engine, &mut self.log);
                }
                Some(SimAddress::Node(slot)) => self.nodes[usize::from(slot)].drain(&mut self.engine),
                _ => {}
            }
            self.check_invariants()?;
        }
        Ok(())
    }

    /// Handles an event, and returns the process that may now have output to send.
    fn dispatch(&mut self, next: SimulationEvent) -> Option<SimAddress> {
        match next {
            SimulationEvent::Opened { connection, process } => self.opened(connection, process),
            SimulationEvent::Arrived { connection, to, payload: load } => self.arrived(connection, to, load),
            SimulationEvent::Closed { .. } => unreachable!("the engine converts Closed to Ended"),
            SimulationEvent::Ended { connection, address } => self.ended(connection, address),
            SimulationEvent::Commit => {
                if self.log.commit_next() {
                    self.apply_later();
                }
                None
            }
            SimulationEvent::Apply(slot) => {
                self.replicas[usize::from(slot)].apply(&mut self.engine, &self.log);
                Some(SimAddress::Replica(slot))
            }
            SimulationEvent::Proven { slot, term, commit } => {
                self.replicas[usize::from(slot)].prove(&mut self.engine, &self.log, term, commit);
                Some(SimAddress::Replica(slot))
            }
            SimulationEvent::Deposed { slot, term } => {
                let replica = &mut self.replicas[usize::from(slot)];
                if replica.leading.as_ref().is_some_and(|leading| leading.term == term) {
                    replica.depose(&mut self.engine);
                }
                None
            }
            SimulationEvent::Announce { slot, term, to: (node, connection), index, filters } => {
                self.replicas[usize::from(slot)].announce(term, node, connection, index, &filters);
                Some(SimAddress::Replica(slot))
            }
            SimulationEvent::Read(reading) => {
                self.read(reading);
                None
            }
            SimulationEvent::ReadResponse(reading, found) => {
                let node = &mut self.nodes[usize::from(reading.node)];
                if node.is_up && node.generation == reading.generation {
                    node.found(&mut self.engine, &reading, found);
                }
                Some(node.address())
            }
            SimulationEvent::Tick { address, generation } => self.tick(address, generation),
            SimulationEvent::Disrupt => {
                self.disrupt();
                None
            }
            SimulationEvent::DisruptionRepair(undo) => {
                self.repair(undo);
                None
            }
        }
    }

    /// Serves a read on a random replica. A read barrier waits for everything that is committed by now.
    fn read(&mut self, mut request: ReadRequest) {
        if let ReadQuery::Retained { is_current, .. } = &mut request.query
            && std::mem::take(is_current)
            && !self.engine.has_fault(InjectedFault::ReadBarrierSkipped)
        {
            request.least = Position::end_of(self.log.committed());
        }
        let slot = self.engine.rng.index(self.replicas.len());
        let found = self.replicas[slot].read(&self.engine, &request);
        let delay = self.engine.delay();
        self.engine.after(delay, SimulationEvent::ReadResponse(request, found));
    }

    fn opened(&mut self, connection: u64, process: Option<revoq_message_log::Process>) -> Option<SimAddress> {
        let address = self.engine.end(connection, 1)?;
        let process = process?;
        if let SimAddress::Replica(slot) = address {
            self.replicas[usize::from(slot)].open(&mut self.engine, connection, process);
        }
        Some(address)
    }

    fn arrived(&mut self, connection: u64, to: usize, load: ConnectionPayload) -> Option<SimAddress> {
        let address = self.engine.end(connection, to)?;
        let from = self.engine.end(connection, 1 - to)?;
        let engine = &mut self.engine;
        match (address, load) {
            (SimAddress::Replica(slot), ConnectionPayload::Frame(frame)) => {
                self.replicas[usize::from(slot)].handle_frame(engine, connection, &frame);
            }
            (SimAddress::Node(slot), ConnectionPayload::Frame(frame)) => {
                self.nodes[usize::from(slot)].handle_frame(engine, connection, &frame);
            }
            (SimAddress::Node(slot), ConnectionPayload::MqttPacket(packet)) => {
                let SimAddress::Client(client) = from else { unreachable!("only clients send packets") };
                self.nodes[usize::from(slot)].receive(engine, connection, client, packet);
            }
            (SimAddress::Node(slot), ConnectionPayload::Mesh(frame)) => {
                self.nodes[usize::from(slot)].handle_mesh_frame(engine, connection, frame);
            }
            (SimAddress::Client(client), ConnectionPayload::MqttPacket(packet)) => {
                self.clients[client].receive(engine, connection, packet);
            }
            (address, load) => unreachable!("unexpected payload for {address:?}: {load:?}"),
        }
        Some(address)
    }

    /// Notifies one end that its connection has closed.
    fn ended(&mut self, connection: u64, address: SimAddress) -> Option<SimAddress> {
        match address {
            SimAddress::Replica(slot) => self.replicas[usize::from(slot)].close(&mut self.engine, connection),
            SimAddress::Node(slot) => self.nodes[usize::from(slot)].close(&mut self.engine, connection),
            SimAddress::Client(client) => self.clients[client].close(connection),
        }
        Some(address)
    }

    fn tick(&mut self, address: SimAddress, generation: u32) -> Option<SimAddress> {
        match address {
            SimAddress::Replica(slot) => {
                let replica = &mut self.replicas[usize::from(slot)];
                replica.apply(&mut self.engine, &self.log);
                replica.tick(&mut self.engine);
                self.engine.after(TICK_INTERVAL, SimulationEvent::Tick { address, generation });
            }
            SimAddress::Node(slot) => {
                let node = &mut self.nodes[usize::from(slot)];
                if node.is_up && node.generation == generation {
                    node.tick(&mut self.engine);
                }
            }
            SimAddress::Client(client) => self.clients[client].act(&mut self.engine),
        }
        Some(address)
    }

    /// Schedules each replica to apply the committed entries. The leader tends to do so first.
    fn apply_later(&mut self) {
        for slot in 0..self.engine.plan.replicas {
            let most = if slot == self.log.leader { MILLISECOND } else { 8 * MILLISECOND };
            let delay = self.engine.rng.between(0, most);
            self.engine.after(delay, SimulationEvent::Apply(slot));
        }
    }

    /// Passes the new log entries and observations to every invariant.
    fn check_invariants(&mut self) -> Result<(), InvariantViolation> {
        let mut observations = Vec::new();
        while self.checked_index < self.log.entries.len() {
            let committed = &self.log.entries[self.checked_index];
            self.checked_index += 1;
            let entry = committed.entry.clone();
            let applied = committed.applied.clone();
            observations.push(ObservedMessagingEvent::Committed {
                index: self.checked_index as u64,
                entry,
                applied,
            });
        }
        observations.append(&mut self.engine.observations);
        for observation in observations {
            self.count(&observation);
            let context = context(&self.engine, &self.log, &self.replicas, &self.nodes, &self.clients);
            self.invariants.check(&observation, &context)?;
        }
        if self.engine.now >= self.last_checked + CHECK_INTERVAL {
            self.last_checked = self.engine.now;
            let context = context(&self.engine, &self.log, &self.replicas, &self.nodes, &self.clients);
            self.invariants.check_periodically(&context)?;
        }
        Ok(())
    }

    fn count(&mut self, observation: &ObservedMessagingEvent) {
        let totals = &mut self.engine.totals;
        match observation {
            ObservedMessagingEvent::Committed { applied, .. } => {
                for effect in &applied.effects {
                    totals.wills += u64::from(matches!(effect, revoq_message_log::Effect::Will { .. }));
                    totals.taken_over +=
                        u64::from(matches!(effect, revoq_message_log::Effect::TakenOver { .. }));
                }
                self.engine.trace.line(self.engine.now, observation);
            }
            ObservedMessagingEvent::Connected { .. } => totals.connected += 1,
            ObservedMessagingEvent::AcknowledgedWithoutLog { .. } => totals.trusted += 1,
            ObservedMessagingEvent::Subscribed { .. } => totals.subscribed += 1,
            ObservedMessagingEvent::UnsubscribedInFlight { .. } => totals.in_flight += 1,
            ObservedMessagingEvent::Delivered { message_id, is_retained, .. } => {
                totals.retained += u64::from(*is_retained);
                totals.delivered += 1;
                self.engine.trace.mix(*message_id);
            }
            _ => {}
        }
    }
}

pub(super) fn context<'a>(
    engine: &'a SimulationEngine,
    log: &'a SimulatedLog,
    replicas: &'a [SimulatedReplica],
    nodes: &'a [SimulatedBroker],
    clients: &'a [SimulatedClient],
) -> InvariantContext<'a> {
    InvariantContext { engine, log, replicas, nodes, clients }
}
