//! While one replica hangs and everything else is healthy, no lease expires, and every node confirms each revision
//! soon after its commit or the leader's election. That includes revisions whose fence nobody has requested.

use revoq_lease::{FenceStatus, LeaseState};

use super::Invariant;
use crate::clock::{MILLISECOND, SimulatedTime};
use crate::oracle::{InvariantContext, ObservedClusterEvent};

/// The time for two notices and a new stream.
const DELAY_MAX: SimulatedTime = 250 * MILLISECOND;

#[derive(Debug, Default)]
pub(crate) struct UndelayedInvariant {
    /// The time and index of each commit.
    commits: Vec<(SimulatedTime, u64)>,
}

impl Invariant for UndelayedInvariant {
    fn name(&self) -> &'static str {
        "undelayed"
    }

    fn check(
        &mut self,
        observation: &ObservedClusterEvent,
        context: &InvariantContext<'_>,
    ) -> Result<(), String> {
        if let ObservedClusterEvent::Committed { index, .. } = observation {
            self.commits.push((context.now, *index));
        }
        Ok(())
    }

    fn check_periodically(&mut self, context: &InvariantContext<'_>) -> Result<(), String> {
        let now = context.now;
        if let Some(broker) =
            context.brokers.iter().find(|broker| broker.lease_state(now) != LeaseState::Fresh)
        {
            return Err(format!("the lease of node {} has expired", broker.node));
        }
        let leaders = context.replicas.iter().filter(|replica| replica.is_leader());
        let leader = leaders.max_by_key(|replica| replica.raft.leadership().term).filter(|leader| {
            !context.engine.is_paused(leader.address())
                && leader.keeper.leases.term().is_some()
                && leader.keeper.elected + DELAY_MAX <= now
        });
        let due = self.commits.iter().filter(|(at, _)| at + DELAY_MAX <= now).map(|(_, index)| *index).max();
        let Some((leader, revision)) = leader.zip(due) else { return Ok(()) };
        let target = context.reference.last_event(revision);
        let lines = leader.keeper.leases.fence(leader.clock.monotonic(now), target, revision);
        match lines.iter().find(|line| line.status != FenceStatus::Confirmed) {
            Some(line) => {
                Err(format!("the fence of {revision} on replica {} is late: {line:?}", leader.slot))
            }
            None => Ok(()),
        }
    }
}
