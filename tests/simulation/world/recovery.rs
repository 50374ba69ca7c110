//! The final phase of a run: the disruptions stop and the cluster must recover.

use revoq_credentials::LeaseGracePeriod;
use revoq_lease::LeaseState;
use revoq_state::Operation;

use super::SimulatedCluster;
use crate::broker::SimulatedBroker;
use crate::clients::{DeviceState, SimulatedDevice, probe};
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::invariants::{InvariantViolation, unrecovered};
use crate::packet::{SimAddress, TimerEvent};

const POLL_INTERVAL: SimulatedTime = 50 * MILLISECOND;

/// The time allowed in addition to leases and grace periods, for elections, broker backoff and administrator
/// timeouts.
const RECOVERY_TIMEOUT: SimulatedTime = 25 * SECOND;

impl SimulatedCluster {
    /// Repairs all disruptions and waits until the cluster has recovered.
    pub(super) fn recover(&mut self) -> Result<(), InvariantViolation> {
        self.repair_all();
        for slot in 0..self.engine.plan.replicas {
            if self.engine.alive(SimAddress::Replica(slot)).is_none() {
                self.replicas[usize::from(slot)].start(&mut self.engine);
            }
        }
        self.stop_removed();
        self.administrators.iter_mut().for_each(|operator| operator.retired = true);
        self.check_invariants()?;
        self.wait_for_recovery()?;
        // Packets from before the repair can still interrupt a broker's renewals: one on a slow link delays its
        // stream by up to 800 ms, and a deposed leader's proposal to fence the broker must be reversed. A broker
        // also stays fresh for a while on a stream to a replica that lost power.
        self.run_until(self.engine.now + 2 * SECOND)?;
        self.wait_for_recovery()?;
        self.check_restart()?;
        for operation in probe::setup() {
            self.change(operation)?;
        }
        self.wait_for_recovery()?;
        self.connect_everywhere()?;
        self.wait_for_recovery()?;
        let mut invariants = std::mem::replace(&mut self.invariants, crate::invariants::InvariantSet::none());
        let outcome = invariants.check_final(&self.context());
        self.invariants = invariants;
        outcome
    }

    /// Stops and rejoins the brokers that were removed but never notified, as an operator would.
    fn stop_removed(&mut self) {
        let nodes = self.reference.latest().nodes.clone();
        for slot in 0..self.engine.plan.brokers {
            let broker = &self.brokers[usize::from(slot)];
            if self.engine.alive(broker.address()).is_some() && !nodes.contains(&broker.node) {
                self.engine.stop(SimAddress::Broker(slot), false);
                self.retire_node(slot);
                self.join(slot);
            }
        }
    }

    /// Checks that a restarted broker soon gets a fresh lease, and that all brokers then stay fresh.
    fn check_restart(&mut self) -> Result<(), InvariantViolation> {
        self.engine.stop(SimAddress::Broker(0), false);
        self.restart_broker(0);
        self.check_invariants()?;
        self.wait_for_recovery()?;
        // A proposal to fence the broker may have crossed its first grant. Reversing it takes two commits and a renewal.
        self.run_until(self.engine.now + SECOND)?;
        self.wait_for_recovery()?;
        // Check only established members: a broker that joins meanwhile has no lease yet, and a change with
        // an unknown outcome may still remove a broker.
        let members: Vec<_> = self.brokers.iter().map(|broker| (broker.slot, broker.node)).collect();
        let end = self.engine.now + 2 * SECOND;
        while self.engine.now < end {
            self.run_until(self.engine.now + POLL_INTERVAL)?;
            let nodes = &self.reference.latest().nodes;
            let stale = |broker: &&SimulatedBroker| {
                members.contains(&(broker.slot, broker.node))
                    && nodes.contains(&broker.node)
                    && broker.lease_state(self.engine.now) != LeaseState::Fresh
            };
            let stale = self.brokers.iter().find(stale);
            if let Some(broker) = stale {
                let how = format!("the lease of broker {} did not stay fresh", broker.slot);
                return Err(InvariantViolation { invariant: "recovered", description: how });
            }
        }
        Ok(())
    }

    fn longest_lease_and_grace(&self) -> SimulatedTime {
        let settings = self.reference.changes().map(|(_, change)| change.view.settings().clone());
        let bounds =
            settings.chain([self.reference.latest().view.settings().clone()]).map(|settings| match settings
                .stale_grace
            {
                LeaseGracePeriod::Bounded(grace) => settings.lease + grace,
                LeaseGracePeriod::Never => settings.lease,
            });
        SimulatedTime::try_from(bounds.max().unwrap_or_default().as_micros()).expect("leases are short")
    }

    fn wait_for_recovery(&mut self) -> Result<(), InvariantViolation> {
        let end = self.engine.now + 3 * self.longest_lease_and_grace() + RECOVERY_TIMEOUT;
        loop {
            let waiting = self.administrators.iter().filter(|operator| operator.is_waiting()).count();
            let Some(problem) = unrecovered(&self.context(), waiting) else { return Ok(()) };
            if self.engine.now >= end {
                return Err(InvariantViolation { invariant: "recovered", description: problem });
            }
            // A change with an unknown outcome may have removed a broker that has no stream on which it could
            // be notified.
            if self.engine.now + RECOVERY_TIMEOUT / 2 >= end {
                self.stop_removed();
            }
            self.run_until(self.engine.now + POLL_INTERVAL)?;
        }
    }

    /// Checks that a change is acknowledged, and waits for its fence if one was requested.
    fn change(&mut self, operation: Operation) -> Result<(), InvariantViolation> {
        let before = self.engine.totals;
        let text = format!("{operation:?}");
        self.administrators[0].request_change(&mut self.engine, &mut self.inventory, operation, None);
        self.check_invariants()?;
        self.wait_for_recovery()?;
        if self.engine.totals.acknowledged == before.acknowledged {
            return Err(InvariantViolation {
                invariant: "recovered",
                description: format!("not acknowledged: {text}"),
            });
        }
        Ok(())
    }

    /// Checks that a permitted device can connect to each broker, publish there and receive messages.
    fn connect_everywhere(&mut self) -> Result<(), InvariantViolation> {
        let first = self.devices.len();
        for slot in 0..self.engine.plan.brokers {
            for _ in 0..2 {
                self.devices.push(SimulatedDevice { home: Some(slot), ..probe::device() });
                self.engine.after(MILLISECOND, SimAddress::World, TimerEvent::Device(self.devices.len() - 1));
            }
        }
        let end = self.engine.now + RECOVERY_TIMEOUT;
        loop {
            let connected = |device: &SimulatedDevice| matches!(device.state, DeviceState::Connected { .. });
            if self.devices[first..].iter().all(connected) {
                break;
            }
            if self.engine.now >= end {
                let states: Vec<_> = self.devices[first..].iter().map(|device| device.state).collect();
                return Err(InvariantViolation {
                    invariant: "recovered",
                    description: format!("some devices could not connect: {states:?}"),
                });
            }
            self.run_until(self.engine.now + POLL_INTERVAL)?;
        }
        let before = self.engine.totals.passed;
        self.run_until(self.engine.now + SECOND)?;
        let passed = self.engine.totals.passed - before;
        if passed < 4 * u64::from(self.engine.plan.brokers) {
            return Err(InvariantViolation {
                invariant: "recovered",
                description: format!("only {passed} packets passed"),
            });
        }
        Ok(())
    }
}
