//! While the leader has a quorum, a fence completes within the lease duration plus the grace period plus the
//! drift margin, no matter which brokers are unreachable.
//!
//! The time is measured from the latest of the change, the leader's election and the last leadership proof
//! that failed or was slow. After the lease settings change, brokers may still use the old ones until those
//! expire, measured from when the leader learned of the change. During that time, the bound uses the longest
//! lease and grace period that were ever in effect.

use std::time::Duration;

use revoq_credentials::{Settings, StaleGrace};
use revoq_lease::{NodeStanding, Standing, with_margin};

use super::Invariant;
use crate::clock::{MILLISECOND, Time};
use crate::oracle::{Fact, Scene, Truth};
use crate::replica::{Replica, Watched};

/// Allows for scheduling delays on the leader.
const SLACK: Time = 300 * MILLISECOND;

/// The longest lease and the longest finite grace period in a set of settings.
#[derive(Clone, Copy, Debug, Default)]
struct Longest {
    lease: Duration,
    grace: Duration,
}

impl Longest {
    fn add(&mut self, settings: &Settings) {
        self.lease = self.lease.max(settings.lease);
        if let StaleGrace::Bounded(grace) = settings.stale_grace {
            self.grace = self.grace.max(grace);
        }
    }

    /// Returns the longest time that a fence may take, in true time. It allows for a slow clock on the
    /// leader.
    fn bound(self) -> Time {
        let bound = with_margin(with_margin(self.lease) + self.grace);
        u64::try_from(bound.as_micros()).expect("leases are short") + SLACK
    }
}

#[derive(Debug, Default)]
pub(super) struct Bounded {
    /// The maximum over all settings that were in effect before revision `read`.
    ever: Longest,
    read: u64,
}

impl Bounded {
    fn read(&mut self, truth: &Truth) {
        for index in self.read.max(truth.first())..=truth.last() {
            truth.at(index).into_iter().for_each(|change| self.ever.add(change.view.settings()));
        }
        self.read = truth.last() + 1;
    }

    fn late(&self, replica: &Replica, scene: &Scene<'_>) -> Option<String> {
        let since = replica.keeper.troubled(scene.now);
        let mut in_force = Longest::default();
        in_force.add(scene.truth.latest().view.settings());
        let late = |watched: &&Watched| {
            let applied = replica.machine.feed.applied_at(watched.revision).unwrap_or(watched.begun);
            let since = since.max(applied);
            let learned = !replica.keeper.knows(scene.truth.latest().view.settings())
                || since < replica.keeper.terms_learned + self.ever.bound();
            let bound = if learned { self.ever.bound() } else { in_force.bound() };
            // A fence that is still waiting for its leadership proof is not late.
            watched.settled.is_some() && scene.now > since + bound
        };
        let fence = replica.keeper.fences.values().find(late)?;
        let (revision, seat, target) =
            (fence.revision, replica.seat, fence.settled.map_or(0, |(_, target)| target));
        let now = replica.clock.moment(scene.now);
        let lines = replica.keeper.leases.fence(now, target, revision);
        let waits = |line: &&NodeStanding| matches!(line.standing, Standing::Waiting { .. });
        let waits: Vec<_> = lines.iter().filter(waits).collect();
        let late = scene.now - since;
        Some(format!(
            "fence {revision} on replica {seat} is incomplete after {late} us; pending at {now:?}: {waits:?}"
        ))
    }
}

impl Invariant for Bounded {
    fn name(&self) -> &'static str {
        "fence_deadline"
    }

    fn check(&mut self, fact: &Fact, scene: &Scene<'_>) -> Result<(), String> {
        if matches!(fact, Fact::Committed { .. }) {
            self.read(scene.truth);
        }
        Ok(())
    }

    fn survey(&mut self, scene: &Scene<'_>) -> Result<(), String> {
        self.read(scene.truth);
        let running = |replica: &&Replica| {
            let address = replica.address();
            scene.engine.alive(address).is_some() && !scene.engine.is_paused(address) && replica.leads()
        };
        match scene.replicas.iter().filter(running).find_map(|replica| self.late(replica, scene)) {
            Some(late) => Err(late),
            None => Ok(()),
        }
    }
}
