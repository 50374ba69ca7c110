//! The final phase of a run: the disruptions stop and every queued message must be delivered.

use super::world::{World, scene};
use crate::clock::{MILLISECOND, SECOND, Time};
use crate::invariants::Broken;

const LOOK: Time = 100 * MILLISECOND;
/// Longer than it takes to declare a broker node lost.
const PATIENCE: Time = 30 * SECOND;

impl World {
    pub(super) fn recover(&mut self) -> Result<(), Broken> {
        self.stage.join_all();
        self.stage.plan.slow_permille = 0;
        self.stage.plan.delay_ms = 2;
        self.nodes.iter_mut().for_each(|node| node.start(&mut self.stage));
        self.replicas.iter_mut().for_each(|replica| replica.lags_until = 0);
        self.clients.iter_mut().for_each(|client| client.is_retired = true);
        // A SUBACK may have to wait for the lease of an exited process to expire.
        let end = self.stage.now + PATIENCE + 2 * self.stage.plan.lease_ms * MILLISECOND;
        while let Some(lack) = self.lack() {
            if self.stage.now >= end {
                return Err(lack);
            }
            self.run_until(self.stage.now + LOOK)?;
        }
        self.run_until(self.stage.now + LOOK)?;
        let scene = scene(&self.stage, &self.log, &self.replicas, &self.nodes, &self.clients);
        self.invariants.end(&scene)
    }

    fn lack(&self) -> Option<Broken> {
        if !self.is_quiet() {
            let clients: Vec<_> =
                self.clients.iter().map(|client| (client.index, client.phase, client.outbox.len())).collect();
            return Some(Broken { invariant: "recovered", how: format!("clients are stuck: {clients:?}") });
        }
        self.invariants.lacks(&scene(&self.stage, &self.log, &self.replicas, &self.nodes, &self.clients))
    }
}
