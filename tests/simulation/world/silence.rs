//! Two scenarios for notices: nodes must leave a replica that hangs, and must not leave one that is only far away.

use super::SimulatedCluster;
use crate::clock::{SECOND, SimulatedTime};
use crate::fault::InjectedFault;
use crate::invariants::{InvariantViolation, UndelayedInvariant};
use crate::packet::SimAddress;
use crate::plan::ScenarioPlan;
use crate::runner::RunReport;
use crate::totals::Totals;

/// The time for the first election and the first leases.
const STARTUP: SimulatedTime = 6 * SECOND;
/// Longer than a lease.
const HANG: SimulatedTime = 8 * SECOND;

/// Pauses each replica in turn. Its streams stay open, and no ping times out.
pub(crate) fn run_hangs(seed: u64, fault: Option<InjectedFault>, verbose: bool) -> RunReport<Totals> {
    SimulatedCluster::new(seed, ScenarioPlan::healthy, fault, verbose).report(|world| {
        world.run_until(STARTUP)?;
        world.invariants.add(Box::<UndelayedInvariant>::default());
        for replica in (0..world.engine.plan.replicas).map(SimAddress::Replica) {
            world.engine.pause(replica);
            world.run_keeping_streams(HANG)?;
            world.resume(replica);
            let calm = world.engine.rng.between(SECOND, 3 * SECOND);
            world.run_keeping_streams(calm)?;
        }
        Ok(())
    })
}

/// Runs a healthy cluster whose round trips may take much longer than the delay of a notice.
pub(crate) fn run_slow_network(seed: u64, fault: Option<InjectedFault>, verbose: bool) -> RunReport<Totals> {
    SimulatedCluster::new(seed, ScenarioPlan::slow, fault, verbose)
        .report(|world| world.run_keeping_streams(30 * SECOND))
}

impl SimulatedCluster {
    /// Runs for `duration`, during which a node may leave only a paused replica.
    fn run_keeping_streams(&mut self, duration: SimulatedTime) -> Result<(), InvariantViolation> {
        let end = self.engine.now + duration;
        while let Some(next) = self.engine.next(end) {
            self.dispatch(next)?;
            if self.engine.totals.bypassed_running > 0 {
                let description =
                    format!("a node left a healthy replica at delays of {:?} us", self.engine.plan.delay);
                return Err(InvariantViolation { invariant: "streams_kept", description });
            }
        }
        Ok(())
    }
}
