//! While the leader has a quorum, a fence completes within the lease duration plus the grace period plus the
//! drift margin, no matter which brokers are unreachable.
//!
//! The time is measured from the latest of three events: the change, the leader's election, and the last
//! leadership proof that failed or was slow. After the lease settings change, brokers may still use the old
//! settings until the old lease and grace period have expired, counted from when the leader learned of the
//! new settings. During that time, the bound uses the longest lease and grace period that were ever in
//! effect.

use std::time::Duration;

use revoq_credentials::{LeaseGracePeriod, Settings};
use revoq_lease::{FenceStatus, NodeFenceStatus, with_margin};

use super::Invariant;
use crate::clock::{MILLISECOND, SimulatedTime};
use crate::oracle::{InvariantContext, ObservedClusterEvent, ReferenceModel};
use crate::replica::{PendingFence, SimulatedReplica};

/// Allows for scheduling delays on the leader.
const SLACK: SimulatedTime = 300 * MILLISECOND;

/// The longest lease and the longest finite grace period in a set of settings.
#[derive(Clone, Copy, Debug, Default)]
struct LongestLeaseTerms {
    lease: Duration,
    grace: Duration,
}

impl LongestLeaseTerms {
    fn add(&mut self, settings: &Settings) {
        self.lease = self.lease.max(settings.lease);
        if let LeaseGracePeriod::Bounded(grace) = settings.stale_grace {
            self.grace = self.grace.max(grace);
        }
    }

    /// Returns the longest time that a fence may take, in true time. It allows for a slow clock on the
    /// leader.
    fn bound(self) -> SimulatedTime {
        let bound = with_margin(with_margin(self.lease) + self.grace);
        u64::try_from(bound.as_micros()).expect("leases are short") + SLACK
    }
}

#[derive(Debug, Default)]
pub(super) struct FenceDeadlineInvariant {
    /// The maximum over all settings that were in effect before revision `read`.
    ever: LongestLeaseTerms,
    read: u64,
}

impl FenceDeadlineInvariant {
    fn read(&mut self, reference: &ReferenceModel) {
        for index in self.read.max(reference.first())..=reference.last() {
            reference.at(index).into_iter().for_each(|change| self.ever.add(change.view.settings()));
        }
        self.read = reference.last() + 1;
    }

    fn late(&self, replica: &SimulatedReplica, context: &InvariantContext<'_>) -> Option<String> {
        let since = replica.keeper.last_disturbed(context.now);
        let mut in_force = LongestLeaseTerms::default();
        in_force.add(context.reference.latest().view.settings());
        let late = |pending: &&PendingFence| {
            let applied = replica.machine.feed.applied_at(pending.revision).unwrap_or(pending.begun);
            let since = since.max(applied);
            let bound = |from: SimulatedTime| {
                let is_recent = !replica.keeper.knows(context.reference.latest().view.settings())
                    || from < replica.keeper.terms_learned + self.ever.bound();
                from + if is_recent { self.ever.bound() } else { in_force.bound() }
            };
            // The leases presumed at the election have the settings of that time. A renewal that arrived before the
            // fence's own proof blocks it until the next proof completes.
            let deadline = bound(since).max(bound(replica.keeper.elected)).max(pending.begun + 2 * SLACK);
            // A fence that is still waiting for its leadership proof is not late.
            pending.settled.is_some() && context.now > deadline
        };
        let fence = replica.keeper.fences.values().find(late)?;
        let revision = fence.revision;
        let slot = replica.slot;
        let target = fence.settled.map_or(0, |(_, target)| target);
        let now = replica.clock.monotonic(context.now);
        let lines = replica.keeper.leases.fence(now, target, revision);
        let waits = |line: &&NodeFenceStatus| matches!(line.status, FenceStatus::Waiting { .. });
        let waits: Vec<_> = lines.iter().filter(waits).collect();
        let late = context.now - since;
        Some(format!(
            "fence {revision} on replica {slot} is incomplete after {late} us; pending at {now:?}: {waits:?}"
        ))
    }
}

impl Invariant for FenceDeadlineInvariant {
    fn name(&self) -> &'static str {
        "fence_deadline"
    }

    fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        if matches!(observation, ObservedClusterEvent::Committed { .. }) {
            self.read(context.reference);
        }
        Ok(())
    }

    fn check_periodically(&mut self, context: &InvariantContext<'_>) -> Result<(), String> {
        self.read(context.reference);
        let running = |replica: &&SimulatedReplica| {
            let address = replica.address();
            context.engine.alive(address).is_some()
                && !context.engine.is_paused(address)
                && replica.is_leader()
        };
        match context.replicas.iter().filter(running).find_map(|replica| self.late(replica, context)) {
            Some(late) => Err(late),
            None => Ok(()),
        }
    }
}
