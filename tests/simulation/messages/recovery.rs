//! The final phase of a run: the disruptions stop and every queued message must be delivered.

use super::world::{SimulatedCluster, context};
use crate::clock::{MILLISECOND, SECOND, SimulatedTime};
use crate::invariants::InvariantViolation;

const POLL_INTERVAL: SimulatedTime = 100 * MILLISECOND;
/// Longer than it takes to declare a broker node lost.
const RECOVERY_TIMEOUT: SimulatedTime = 30 * SECOND;

impl SimulatedCluster {
    pub(super) fn recover(&mut self) -> Result<(), InvariantViolation> {
        self.engine.reconnect_all();
        self.engine.plan.slow_permille = 0;
        self.engine.plan.delay_ms = 2;
        self.nodes.iter_mut().for_each(|node| node.start(&mut self.engine));
        self.replicas.iter_mut().for_each(|replica| replica.lags_until = 0);
        self.clients.iter_mut().for_each(|client| client.is_retired = true);
        // A SUBACK may have to wait for the lease of an exited process to expire.
        let end = self.engine.now + RECOVERY_TIMEOUT + 2 * self.engine.plan.lease_ms * MILLISECOND;
        while let Some(unmet_condition) = self.unmet_condition() {
            if self.engine.now >= end {
                return Err(unmet_condition);
            }
            self.run_until(self.engine.now + POLL_INTERVAL)?;
        }
        self.run_until(self.engine.now + POLL_INTERVAL)?;
        let context = context(&self.engine, &self.log, &self.replicas, &self.nodes, &self.clients);
        self.invariants.check_final(&context)
    }

    fn unmet_condition(&self) -> Option<InvariantViolation> {
        if !self.is_quiet() {
            let clients: Vec<_> =
                self.clients.iter().map(|client| (client.index, client.phase, client.outbox.len())).collect();
            return Some(InvariantViolation {
                invariant: "recovered",
                description: format!("clients are stuck: {clients:?}"),
            });
        }
        self.invariants.unmet_condition(&context(
            &self.engine,
            &self.log,
            &self.replicas,
            &self.nodes,
            &self.clients,
        ))
    }
}
