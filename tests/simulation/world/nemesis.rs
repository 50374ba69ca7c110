//! Starts random disruptions and repairs them later.

use std::collections::BTreeMap;

use super::SimulatedCluster;
use crate::clock::{MILLISECOND, SECOND};
use crate::packet::{SimAddress, TimerEvent};
use crate::plan::Disruption;

/// The action that ends a disruption.
#[derive(Clone, Debug, PartialEq, Eq)]
enum DisruptionRepair {
    Unblock(Vec<(SimAddress, SimAddress)>),
    Start(SimAddress),
    Resume(SimAddress),
    Fast(Vec<(SimAddress, SimAddress)>),
}

/// The disruptions that have not been repaired yet.
#[derive(Debug, Default)]
pub(super) struct ActiveDisruptions {
    open: BTreeMap<u64, DisruptionRepair>,
    /// Set once no more disruptions may start.
    pub(super) retired: bool,
}

impl SimulatedCluster {
    /// Starts a random disruption and schedules the next one.
    pub(super) fn disrupt(&mut self) {
        if self.nemesis.retired || self.engine.plan.disruptions.is_empty() {
            return;
        }
        let kind = self.engine.rng.index(self.engine.plan.disruptions.len());
        self.inflict(self.engine.plan.disruptions[kind]);
        let (least, most) = self.engine.plan.disruption_interval;
        let calm = self.engine.rng.between(least, most);
        self.engine.after(calm, SimAddress::World, TimerEvent::Disrupt);
    }

    fn inflict(&mut self, kind: Disruption) {
        match kind {
            Disruption::Partition => self.partition(),
            Disruption::OneWay => {
                let one = self.any_process();
                let links: Vec<_> = self.others(one).into_iter().collect();
                let deaf = self.engine.rng.percent(50);
                self.block(
                    links.into_iter().map(|other| if deaf { (other, one) } else { (one, other) }).collect(),
                );
            }
            Disruption::LeaderCutOff => {
                let Some(leader) = self.leader() else { return };
                let replicas_only = self.engine.rng.percent(50);
                let reach = |other: &SimAddress| !replicas_only || matches!(other, SimAddress::Replica(_));
                let others = self.others(leader).into_iter().filter(reach);
                self.block(others.flat_map(|other| [(leader, other), (other, leader)]).collect());
            }
            Disruption::BrokerCutOff => {
                let broker = self.any_broker();
                let others = self.others(broker).into_iter();
                self.block(others.flat_map(|other| [(broker, other), (other, broker)]).collect());
            }
            Disruption::LinkDown => {
                let one = self.any_replica();
                let other = self.any_replica();
                self.block(vec![(one, other), (other, one)]);
            }
            Disruption::CrashReplica => {
                let replica = match self.leader() {
                    Some(leader) if self.engine.rng.percent(40) => leader,
                    _ => self.any_replica(),
                };
                let power = self.engine.rng.percent(50);
                self.crash_replica(replica, power);
            }
            Disruption::PowerCut => {
                for slot in 0..self.engine.plan.replicas {
                    self.crash_replica(SimAddress::Replica(slot), true);
                }
            }
            Disruption::CrashBroker => self.stop_broker(false),
            Disruption::StopBroker => self.stop_broker(true),
            Disruption::Pause | Disruption::Freeze => {
                let address = self.any_process();
                self.pause(address, kind == Disruption::Freeze);
            }
            Disruption::WallStep => {
                let step = self.engine.rng.pick(&[-20_000, -1_500, -700, 300, 900, 1_500, 20_000]);
                let broker = self.engine.rng.index(self.brokers.len());
                self.brokers[broker].clock.step_wall(step);
            }
            Disruption::StreamBreak => {
                let process = self.any_process();
                if let Some(stream) = self.engine.random_stream(process) {
                    self.engine.break_stream(stream);
                }
            }
            Disruption::SlowLinks => self.slow_links(),
            Disruption::Replace => {
                let slot = u8::try_from(self.engine.rng.index(self.replicas.len())).expect("few replicas");
                let up = (0..self.engine.plan.replicas)
                    .all(|slot| self.engine.alive(SimAddress::Replica(slot)).is_some());
                if self.replacement.is_none() && up {
                    self.replace(slot);
                }
            }
        }
    }

    /// Schedules a repair. Most happen soon, but some late enough for leases and grace periods to expire.
    fn repair_later(&mut self, repair: DisruptionRepair) {
        let disruption = self.engine.next_id();
        self.nemesis.open.insert(disruption, repair);
        let delay = match self.engine.rng.weighted(&[40, 40, 20]) {
            0 => self.engine.rng.between(10 * MILLISECOND, 500 * MILLISECOND),
            1 => self.engine.rng.between(500 * MILLISECOND, 4 * SECOND),
            _ => self.engine.rng.between(4 * SECOND, 9 * SECOND),
        };
        self.engine.after(delay, SimAddress::World, TimerEvent::Repair { disruption });
    }

    pub(super) fn repair(&mut self, disruption: u64) {
        let Some(repair) = self.nemesis.open.remove(&disruption) else { return };
        match repair {
            DisruptionRepair::Unblock(links) => {
                links.into_iter().for_each(|(from, to)| self.engine.unblock(from, to));
            }
            DisruptionRepair::Fast(links) => {
                links.into_iter().for_each(|(from, to)| self.engine.slow_down(from, to, 0));
            }
            DisruptionRepair::Resume(address) => self.resume(address),
            DisruptionRepair::Start(SimAddress::Replica(slot)) => {
                if self.engine.alive(SimAddress::Replica(slot)).is_none() {
                    self.replicas[usize::from(slot)].start(&mut self.engine);
                }
            }
            DisruptionRepair::Start(SimAddress::Broker(slot)) => self.start_again(slot),
            DisruptionRepair::Start(_) => {}
        }
    }

    /// Repairs all disruptions and prevents new ones.
    pub(super) fn repair_all(&mut self) {
        self.nemesis.retired = true;
        let open: Vec<u64> = self.nemesis.open.keys().copied().collect();
        open.into_iter().for_each(|disruption| self.repair(disruption));
        self.engine.unblock_all();
        // No lease can stay fresh if a renewal takes longer than the lease itself.
        self.engine.plan.delay = (100, 2 * MILLISECOND);
        self.engine.plan.lost_permille = 0;
        self.engine.plan.preempted_permille = 0;
    }

    pub(super) fn resume(&mut self, address: SimAddress) {
        let now = self.engine.now;
        if let Some(clock) = self.clock_mut(address) {
            clock.thaw(now);
        }
        self.engine.resume(address);
        if let SimAddress::Replica(slot) = address {
            // If its clock stood still, earlier lease settings have not aged either.
            let keeper = &mut self.replicas[usize::from(slot)].keeper;
            keeper.last_disturbed = now;
            keeper.terms_learned = now;
        }
    }

    fn block(&mut self, links: Vec<(SimAddress, SimAddress)>) {
        self.engine.totals.partitions += 1;
        links.iter().for_each(|(from, to)| self.engine.block(*from, *to));
        self.repair_later(DisruptionRepair::Unblock(links));
    }

    fn partition(&mut self) {
        let mut parts = [Vec::new(), Vec::new()];
        for process in self.processes() {
            parts[self.engine.rng.index(2)].push(process);
        }
        let [one, other] = parts;
        let pairs = one.iter().flat_map(|a| other.iter().flat_map(move |b| [(*a, *b), (*b, *a)]));
        self.block(pairs.collect());
    }

    fn slow_links(&mut self) {
        let one = self.any_process();
        let most = self.engine.rng.between(50, 800) * MILLISECOND;
        let links: Vec<_> =
            self.others(one).into_iter().flat_map(|other| [(one, other), (other, one)]).collect();
        links.iter().for_each(|(from, to)| self.engine.slow_down(*from, *to, most));
        self.repair_later(DisruptionRepair::Fast(links));
    }

    fn crash_replica(&mut self, address: SimAddress, power: bool) {
        let SimAddress::Replica(slot) = address else { return };
        if self.engine.alive(address).is_none() || self.is_replacing(slot) {
            return;
        }
        self.engine.totals.crashes += 1;
        self.replicas[usize::from(slot)].crash(&mut self.engine, power);
        self.end_pause(address);
        self.repair_later(DisruptionRepair::Start(address));
    }

    fn stop_broker(&mut self, is_graceful: bool) {
        let address = self.any_broker();
        let SimAddress::Broker(slot) = address else { return };
        if self.engine.alive(address).is_none() || self.engine.is_paused(address) {
            return;
        }
        self.engine.totals.crashes += 1;
        if is_graceful {
            self.brokers[usize::from(slot)].shut_down(&mut self.engine);
        }
        let silent = !is_graceful && self.engine.rng.percent(30);
        self.engine.stop(address, silent);
        self.repair_later(DisruptionRepair::Start(address));
    }

    /// Restarts a broker as the same node if it stored its certificate on disk, or else as a new node.
    fn start_again(&mut self, slot: u8) {
        if self.engine.alive(SimAddress::Broker(slot)).is_some() {
            return;
        }
        if self.engine.rng.percent(65) {
            return self.restart_broker(slot);
        }
        self.retire_node(slot);
        self.join(slot);
    }

    /// Pauses a process. If `freezes` is set, the clocks of its machine stop too.
    fn pause(&mut self, address: SimAddress, freezes: bool) {
        if self.engine.alive(address).is_none() || self.engine.is_paused(address) {
            return;
        }
        let now = self.engine.now;
        if freezes && let Some(clock) = self.clock_mut(address) {
            clock.freeze(now);
        }
        self.engine.totals.pauses += 1;
        self.engine.pause(address);
        self.repair_later(DisruptionRepair::Resume(address));
    }

    /// Ends the pause of a process that has been stopped, so that neither frozen clocks nor the repair affect
    /// the next process at its address.
    pub(super) fn end_pause(&mut self, address: SimAddress) {
        let pause =
            self.nemesis.open.iter().find(|(_, repair)| **repair == DisruptionRepair::Resume(address));
        if let Some((&disruption, _)) = pause {
            self.repair(disruption);
        }
    }

    fn processes(&self) -> Vec<SimAddress> {
        let replicas = (0..self.engine.plan.replicas).map(SimAddress::Replica);
        replicas.chain((0..self.engine.plan.brokers).map(SimAddress::Broker)).collect()
    }

    fn others(&self, than: SimAddress) -> Vec<SimAddress> {
        self.processes().into_iter().filter(|process| *process != than).collect()
    }

    fn any_process(&mut self) -> SimAddress {
        let processes = self.processes();
        self.engine.rng.pick(&processes)
    }

    fn any_replica(&mut self) -> SimAddress {
        SimAddress::Replica(u8::try_from(self.engine.rng.index(self.replicas.len())).expect("few replicas"))
    }

    fn any_broker(&mut self) -> SimAddress {
        SimAddress::Broker(u8::try_from(self.engine.rng.index(self.brokers.len())).expect("few brokers"))
    }

    fn leader(&self) -> Option<SimAddress> {
        let leaders = self.replicas.iter().filter(|replica| replica.is_leader());
        leaders
            .max_by_key(|replica| replica.raft.leadership().term)
            .map(crate::replica::SimulatedReplica::address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLICA: SimAddress = SimAddress::Replica(0);

    fn started() -> SimulatedCluster {
        let mut world = SimulatedCluster::new(0, crate::plan::ScenarioPlan::random, None, false);
        world.start();
        world
    }

    fn restart_replica(world: &mut SimulatedCluster) {
        world.crash_replica(REPLICA, true);
        world.replicas[0].start(&mut world.engine);
    }

    #[test]
    fn a_replica_that_crashes_while_frozen_restarts_with_a_running_clock() {
        let mut world = started();
        world.pause(REPLICA, true);
        restart_replica(&mut world);
        let clock = &world.replicas[0].clock;
        assert!(clock.monotonic(SECOND) > clock.monotonic(0));
    }

    #[test]
    fn the_repair_of_a_pause_does_not_resume_a_later_process() {
        let check = |address, restart: fn(&mut SimulatedCluster)| {
            let mut world = started();
            world.pause(address, false);
            let earlier = *world.nemesis.open.keys().next().expect("the pause has a repair");
            restart(&mut world);
            world.pause(address, true);
            world.repair(earlier);
            assert!(world.engine.is_paused(address));
        };
        check(REPLICA, restart_replica);
        check(REPLICA, |world| world.replace(0));
        check(SimAddress::Broker(0), |world| {
            world.brokers[0].removed = true;
            world.rejoin_removed();
            world.restart_broker(0);
        });
    }
}
