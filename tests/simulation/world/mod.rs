//! The simulated cluster of one run: its processes, clients and disruptions.

mod devices;
mod fencing;
mod joins;
mod nemesis;
mod recovery;
mod replacement;
mod silence;
mod successors;

use joins::PendingJoins;
use nemesis::ActiveDisruptions;
use replacement::ReplicaReplacement;
pub(crate) use silence::{run_hangs, run_slow_network};
use successors::PredecessorExitReports;

use crate::broker::SimulatedBroker;
use crate::clients::{AdminClient, AdminInventory, InitialCluster, SimulatedDevice, build_cluster};
use crate::clock::{MILLISECOND, SECOND, SimulatedClock, SimulatedTime};
use crate::engine::{ScheduledEvent, SimulationEngine, SimulationEvent};
use crate::fault::InjectedFault;
use crate::invariants::{InvariantSet, InvariantViolation};
use crate::oracle::{InvariantContext, ObservedClusterEvent, OperationHistory, ReferenceModel};
use crate::packet::{NetworkPacket, SimAddress, TimerEvent};
use crate::plan::ScenarioPlan;
use crate::replica::SimulatedReplica;
use crate::rng::SeededRng;
use crate::runner::RunReport;
use crate::totals::Totals;

/// The interval between checks of the whole cluster.
const CHECK_INTERVAL: SimulatedTime = 100 * MILLISECOND;

#[derive(Debug)]
pub(crate) struct SimulatedCluster {
    pub(crate) engine: SimulationEngine,
    replicas: Vec<SimulatedReplica>,
    brokers: Vec<SimulatedBroker>,
    administrators: Vec<AdminClient>,
    devices: Vec<SimulatedDevice>,
    inventory: AdminInventory,
    nemesis: ActiveDisruptions,
    joins: PendingJoins,
    successors: PredecessorExitReports,
    /// Whether leaders commit fenced nodes, as they do once every node supports it. Set in one seed out of three.
    fences_nodes: bool,
    replacement: Option<ReplicaReplacement>,
    /// The highest Raft ID assigned to a replica so far.
    last_replica: u64,
    reference: ReferenceModel,
    history: OperationHistory,
    invariants: InvariantSet,
}

/// Runs one seed to completion.
pub(crate) fn run(seed: u64, fault: Option<InjectedFault>, verbose: bool) -> RunReport<Totals> {
    SimulatedCluster::new(seed, ScenarioPlan::random, fault, verbose).report(|world| {
        world.run_until(world.engine.plan.disruption_phase)?;
        world.recover()
    })
}

fn clock(engine: &mut SimulationEngine) -> SimulatedClock {
    let rate = ScenarioPlan::random_drift(&mut engine.rng);
    let boot = engine.rng.between(0, 1_000_000 * SECOND);
    let wall = crate::clients::START_TIME.0 + engine.rng.below(3_600_000);
    let ahead = i64::try_from(wall).expect("the time fits in 64 bits")
        - i64::try_from(boot / MILLISECOND).expect("the value is small");
    SimulatedClock::new(boot, rate, ahead)
}

impl SimulatedCluster {
    fn new(
        seed: u64,
        plan: fn(&mut SeededRng) -> ScenarioPlan,
        fault: Option<InjectedFault>,
        verbose: bool,
    ) -> SimulatedCluster {
        let mut rng = SeededRng::new(seed);
        let plan = plan(&mut rng);
        let mut engine = SimulationEngine::new(plan, rng, fault, verbose);
        let InitialCluster { snapshot: image, inventory, devices, nodes, leaves } =
            build_cluster(&mut engine);
        let mut replicas = Vec::new();
        for slot in 0..engine.plan.replicas {
            let clock = clock(&mut engine);
            replicas.push(SimulatedReplica::new(slot, u64::from(slot) + 1, clock, &image, &engine));
        }
        let mut brokers = Vec::new();
        for (slot, node) in (0..).zip(nodes) {
            let clock = clock(&mut engine);
            brokers.push(SimulatedBroker::new(slot, node, clock, &mut engine));
        }
        let administrators =
            (0..engine.plan.administrators).map(|slot| AdminClient::new(slot, &engine)).collect();
        SimulatedCluster {
            last_replica: replicas.len() as u64,
            replicas,
            brokers,
            administrators,
            devices,
            inventory,
            nemesis: ActiveDisruptions::default(),
            joins: PendingJoins::default(),
            successors: PredecessorExitReports::new(seed),
            fences_nodes: seed % 3 == 1,
            replacement: None,
            reference: ReferenceModel::new(&image, leaves, fault),
            history: OperationHistory::default(),
            invariants: InvariantSet::new(),
            engine,
        }
    }

    /// Starts the cluster and runs a scenario.
    fn report(mut self, scenario: fn(&mut Self) -> Result<(), InvariantViolation>) -> RunReport<Totals> {
        self.start();
        let violation = scenario(&mut self).err();
        self.engine.totals.steps = self.engine.trace.steps();
        let lines = self.engine.trace.lines().map(str::to_owned).collect();
        RunReport { hash: self.engine.trace.hash(), totals: self.engine.totals, violation, lines }
    }

    fn start(&mut self) {
        let engine = &mut self.engine;
        engine.start(SimAddress::World);
        self.replicas.iter_mut().for_each(|replica| replica.start(engine));
        for broker in &mut self.brokers {
            broker.start(engine);
            engine.observe(ObservedClusterEvent::BrokerStarted { broker: broker.slot });
        }
        self.administrators.iter_mut().for_each(|administrator| administrator.start(engine));
        for device in 0..self.devices.len() {
            let delay = engine.rng.between(0, 3 * SECOND);
            engine.after(delay, SimAddress::World, TimerEvent::Device(device));
        }
        let first = engine.rng.between(SECOND, 3 * SECOND);
        engine.after(first, SimAddress::World, TimerEvent::Disrupt);
        engine.after(CHECK_INTERVAL, SimAddress::World, TimerEvent::PeriodicCheck);
    }

    fn run_until(&mut self, end: SimulatedTime) -> Result<(), InvariantViolation> {
        while let Some(next) = self.engine.next(end) {
            self.dispatch(next)?;
        }
        Ok(())
    }

    fn clock_mut(&mut self, address: SimAddress) -> Option<&mut SimulatedClock> {
        match address {
            SimAddress::Replica(slot) => Some(&mut self.replicas[usize::from(slot)].clock),
            SimAddress::Broker(slot) => Some(&mut self.brokers[usize::from(slot)].clock),
            SimAddress::World | SimAddress::Administrator(_) => None,
        }
    }

    fn dispatch(&mut self, next: ScheduledEvent) -> Result<(), InvariantViolation> {
        let is_frozen = self.clock_mut(next.to).is_some_and(|clock| clock.is_frozen());
        assert!(!is_frozen, "{:?} runs on a frozen machine at {} us", next.to, self.engine.now);
        let engine = &mut self.engine;
        match next.to {
            SimAddress::Replica(slot) => self.replicas[usize::from(slot)].handle(engine, next.event),
            SimAddress::Broker(slot) => self.brokers[usize::from(slot)].handle(engine, next.event),
            SimAddress::Administrator(slot) => {
                self.administrators[usize::from(slot)].handle(
                    engine,
                    &mut self.inventory,
                    &mut self.devices,
                    next.event,
                );
            }
            SimAddress::World => self.handle(next.event)?,
        }
        self.check_invariants()
    }

    fn handle(&mut self, event: SimulationEvent) -> Result<(), InvariantViolation> {
        match event {
            SimulationEvent::Timer(TimerEvent::Device(device)) => self.device_due(device),
            SimulationEvent::Timer(TimerEvent::DeviceNotification {
                device,
                attempt,
                notification: told,
            }) => self.notify_device(device, attempt, told),
            SimulationEvent::Timer(TimerEvent::Disrupt) => self.disrupt(),
            SimulationEvent::Timer(TimerEvent::Repair { disruption: trouble }) => self.repair(trouble),
            SimulationEvent::Timer(TimerEvent::Join { broker }) => self.join(broker),
            SimulationEvent::Timer(TimerEvent::CallTimeout { call }) => self.handle_join_response(call, None),
            SimulationEvent::Packet { packet: NetworkPacket::Reply { call, response }, .. } => {
                self.handle_join_response(call, Some(response));
            }
            SimulationEvent::Packet { packet: NetworkPacket::ConnectionRefused { call }, .. } => {
                self.handle_join_refused(call);
            }
            SimulationEvent::Timer(TimerEvent::PeriodicCheck) => {
                self.engine.after(CHECK_INTERVAL, SimAddress::World, TimerEvent::PeriodicCheck);
                self.continue_replacement();
                self.rejoin_removed();
                self.report_exits();
                self.propose_fence_steps();
                return self.check_periodically();
            }
            other => unreachable!("unexpected event for the world: {other:?}"),
        }
        Ok(())
    }

    /// Passes the pending observations to the oracle and to every invariant.
    fn check_invariants(&mut self) -> Result<(), InvariantViolation> {
        let mut observations = std::mem::take(&mut self.engine.observations);
        for observation in observations.drain(..) {
            self.engine.trace.line(self.engine.now, &observation);
            if let ObservedClusterEvent::Committed { index, entry, .. } = &observation {
                let violation = |how| InvariantViolation { invariant: "acknowledged", description: how };
                self.reference.commit(*index, entry).map_err(violation)?;
            }
            self.count(&observation);
            self.history.record(&observation);
            let context = InvariantContext {
                now: self.engine.now,
                engine: &self.engine,
                reference: &self.reference,
                history: &self.history,
                replicas: &self.replicas,
                brokers: &self.brokers,
            };
            self.invariants.check(&observation, &context)?;
        }
        self.engine.observations = observations;
        Ok(())
    }

    fn count(&mut self, observation: &ObservedClusterEvent) {
        let mixed = match observation {
            ObservedClusterEvent::Applied { at, digest, .. } => at.index ^ digest.short(),
            ObservedClusterEvent::Admitted { number, .. } => {
                self.engine.totals.admitted += 1;
                *number
            }
            ObservedClusterEvent::Passed { number, .. } => {
                self.engine.totals.passed += 1;
                *number
            }
            ObservedClusterEvent::Fence { revision, statuses: lines, .. } => revision + lines.len() as u64,
            ObservedClusterEvent::ViewUpdated { view, .. } => view.revision().0,
            _ => 0,
        };
        self.engine.trace.mix(mixed);
    }

    fn context(&self) -> InvariantContext<'_> {
        InvariantContext {
            now: self.engine.now,
            engine: &self.engine,
            reference: &self.reference,
            history: &self.history,
            replicas: &self.replicas,
            brokers: &self.brokers,
        }
    }

    fn check_periodically(&mut self) -> Result<(), InvariantViolation> {
        let mut invariants = std::mem::replace(&mut self.invariants, InvariantSet::none());
        let outcome = invariants.check_periodically(&self.context());
        self.invariants = invariants;
        outcome
    }
}
