//! Replaces a replica that lost its disk. The old member is removed from the Raft group. An empty replica
//! joins as a learner, receives the state and becomes a voter once it has caught up.

use std::collections::BTreeSet;
use std::rc::Rc;

use revoq_rows::MemoryStore;

use super::{SimulatedCluster, clock};
use crate::packet::SimAddress;
use crate::raft::{LogPosition, RaftMembership};
use crate::replica::{SimulatedReplica, StateSnapshot};

/// A replacement in progress, with the Raft IDs of the old and the new replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaReplacement {
    slot: u8,
    old: u64,
    new: u64,
}

impl SimulatedCluster {
    /// Destroys the replica at `slot`, including its disk, and starts an empty one.
    pub(super) fn replace(&mut self, slot: u8) {
        let lost = &mut self.replicas[usize::from(slot)];
        lost.crash(&mut self.engine, true);
        let old = lost.raft.id;
        self.end_pause(SimAddress::Replica(slot));
        self.last_replica += 1;
        let new = self.last_replica;
        let nothing =
            StateSnapshot::new(LogPosition::default(), Rc::<RaftMembership>::default(), MemoryStore::new());
        let clock = clock(&mut self.engine);
        let mut replica = SimulatedReplica::new(slot, new, clock, &Rc::new(nothing), &self.engine);
        replica.start(&mut self.engine);
        self.replicas[usize::from(slot)] = replica;
        self.replacement = Some(ReplicaReplacement { slot, old, new });
        self.engine.totals.replaced += 1;
    }

    pub(super) fn is_replacing(&self, slot: u8) -> bool {
        self.replacement.is_some_and(|replacement| replacement.slot == slot)
    }

    /// Performs the next membership change of the replacement, if a leader is running.
    pub(super) fn continue_replacement(&mut self) {
        let Some(ReplicaReplacement { slot, old, new }) = self.replacement else { return };
        let engine = &mut self.engine;
        let runs = |replica: &&mut SimulatedReplica| {
            let address = SimAddress::Replica(replica.slot);
            replica.is_leader() && engine.alive(address).is_some() && !engine.is_paused(address)
        };
        let leaders = self.replicas.iter_mut().filter(runs);
        let Some(leader) = leaders.max_by_key(|replica| replica.raft.leadership().term) else { return };
        let members = Rc::clone(leader.raft.log().members());
        let matched = leader.raft.matched(new).unwrap_or(0);
        if members.voters.contains(&old) {
            leader.change_members(engine, |members| _ = members.voters.remove(&old));
        } else if members.voters.contains(&new) {
            if leader.raft.commit() >= leader.raft.log().members_at() {
                self.replacement = None;
            }
        } else if !members.learners.contains(&new) {
            leader.change_members(engine, |members| {
                members.learners = BTreeSet::from([new]);
                members.slots.insert(new, slot);
            });
        } else if matched + 4 >= leader.raft.commit() && matched > 0 {
            leader.change_members(engine, |members| {
                members.learners.clear();
                members.voters.insert(new);
            });
        }
    }
}
