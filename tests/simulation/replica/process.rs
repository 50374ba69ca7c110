//! The lifecycle of a replica's process: starting, crashing and applying the log. Models `plane.rs` of
//! control-plane/replica and the part of openraft between the log and the state machine.

use std::rc::Rc;

use revoq_lease::LeadershipProof;
use revoq_state::{Command, Operation};

use super::leader_requests::LeaderRequestOrigin;
use super::{LeadershipProofPurpose, SimulatedReplica};
use crate::clock::{SECOND, SimulatedTime};
use crate::engine::SimulationEngine;
use crate::oracle::ObservedClusterEvent;
use crate::packet::{NetworkPacket, RpcResponse, SimAddress, TimerEvent};
use crate::raft::{NoQuorum, RaftAction};

/// Usage reports are batched into one command per interval.
const USAGE_INTERVAL: SimulatedTime = SECOND;

/// How often a replica runs its periodic tasks.
const PERIODIC_TASK_INTERVAL: SimulatedTime = SECOND;

/// The maximum number of entries to apply in one step.
const APPLY_MAX: u64 = 6;

impl SimulatedReplica {
    pub(crate) fn start(&mut self, engine: &mut SimulationEngine) {
        let me = self.address();
        engine.start(me);
        self.raft.restart(engine.now, &mut engine.rng, self.machine.at.index);
        self.raft_timer = 0;
        self.leases(engine.now);
        let first = engine.rng.below(SECOND);
        engine.after(first, me, TimerEvent::Usage);
        engine.after(first, me, TimerEvent::PeriodicTasks);
        self.drain(engine);
    }

    /// Crashes the process, which loses its memory. If `power` is set, unflushed writes are lost too.
    pub(crate) fn crash(&mut self, engine: &mut SimulationEngine, power: bool) {
        engine.stop(self.address(), power);
        self.raft.crash(power);
        // Replay the entries since the last checkpoint, as far as the log knows that they are committed.
        let least = self.machine.checkpoint().at.index;
        let most = self.raft.log().durable();
        let most = most.min(self.machine.at.index).max(least);
        let upto = engine.rng.pick(&[least, most, most]);
        let entries =
            (least + 1..=upto).map(|index| self.raft.log().get(index).cloned().expect("not compacted"));
        self.machine.restart(entries);
        self.forget_streams(&engine.plan);
        self.reported_committed = upto;
        self.applying = false;
        self.noticed = Default::default();
    }

    /// Performs the Raft member's pending actions, and reacts to changes in its state.
    pub(super) fn drain(&mut self, engine: &mut SimulationEngine) {
        loop {
            let outputs = self.raft.take_outputs();
            if outputs.is_empty() {
                break;
            }
            for output in outputs {
                self.perform(engine, output);
            }
        }
        let me = self.address();
        if self.raft.commit() > self.machine.at.index && !self.applying {
            self.applying = true;
            let delay = engine.step_delay();
            engine.after(delay, me, TimerEvent::Apply);
        }
        let due = self.raft.due();
        if self.raft_timer <= engine.now || due < self.raft_timer {
            self.raft_timer = due.max(engine.now + 1);
            engine.at(self.raft_timer, me, TimerEvent::Raft);
        }
        let leadership = self.raft.leadership();
        if leadership != self.noticed {
            if leadership.is_leader && !self.noticed.is_leader {
                engine.totals.elections += 1;
            }
            self.noticed = leadership;
            let delay = engine.step_delay();
            engine.after(delay, me, TimerEvent::Leadership);
        }
    }

    fn perform(&mut self, engine: &mut SimulationEngine, output: RaftAction) {
        match output {
            RaftAction::Send(message) => {
                let known =
                    self.raft.log().members().slots.get(&message.to).copied().map(SimAddress::Replica);
                let Some(to) = known.or(self.sender_addresses.get(&message.to).copied()) else { return };
                engine.send(self.address(), to, NetworkPacket::Raft(Box::new(message)));
            }
            RaftAction::Flush { upto, generation } => {
                let (least, most) = engine.plan.flush;
                let delay = engine.rng.between(least, most);
                engine.after(delay, self.address(), TimerEvent::Flushed { upto, generation });
            }
            RaftAction::Committed { upto } => self.report_committed(engine, upto),
            RaftAction::Read { read, outcome } => {
                if let Some(purpose) = self.reads.remove(&read) {
                    self.proven(engine, purpose, outcome);
                }
            }
            RaftAction::Install(image) => {
                self.machine.install(&image);
                engine.totals.installed += 1;
                let index = self.machine.at.index;
                let digest = self.machine.digest;
                engine.observe(ObservedClusterEvent::Applied {
                    replica: self.slot,
                    at: self.machine.at,
                    digest,
                });
                self.reported_committed = self.reported_committed.max(index);
                self.abandon_proposals(engine, index);
                self.state_advanced(engine);
            }
            RaftAction::CreateSnapshot { to } => {
                let members = self.raft.log().members_of(self.machine.at.index);
                self.raft.send_snapshot(to, self.machine.snapshot(members));
            }
        }
    }

    fn report_committed(&mut self, engine: &mut SimulationEngine, upto: u64) {
        for index in self.reported_committed.max(self.machine.at.index) + 1..=upto {
            let entry = self.raft.log().get(index).expect("not applied, hence not compacted").clone();
            engine.totals.committed += 1;
            engine.observe(ObservedClusterEvent::Committed { index, entry });
        }
        self.reported_committed = upto.max(self.reported_committed);
    }

    /// Applies a random number of committed entries.
    pub(super) fn apply(&mut self, engine: &mut SimulationEngine) {
        self.applying = false;
        let most = engine.rng.between(1, APPLY_MAX);
        let upto = self.raft.commit().min(self.machine.at.index + most);
        while self.machine.at.index < upto {
            let index = self.machine.at.index + 1;
            let entry =
                self.raft.log().get(index).expect("committed and not applied, hence in the log").clone();
            let answer = self.machine.apply(engine.now, &entry);
            engine.observe(ObservedClusterEvent::Applied {
                replica: self.slot,
                at: self.machine.at,
                digest: self.machine.digest,
            });
            self.complete_proposal(engine, index, entry.term, answer);
        }
        self.compact(engine);
        self.state_advanced(engine);
    }

    fn compact(&mut self, engine: &SimulationEngine) {
        let at = self.machine.at.index;
        let kept = self.machine.checkpoint().at.index;
        if at < kept + engine.plan.compaction || at > self.raft.log().durable() {
            return;
        }
        self.machine.save_checkpoint(self.raft.log().members_of(at));
        self.raft.compact(at.saturating_sub(engine.plan.log_kept));
    }

    /// Wakes everything that is waiting for the state to advance.
    fn state_advanced(&mut self, engine: &mut SimulationEngine) {
        self.check_read_barriers(engine);
        self.check_settling(engine);
        self.pump_all(engine);
        self.wake_notices(engine);
    }

    /// Asks a quorum to confirm this replica's leadership.
    pub(super) fn prove(&mut self, engine: &mut SimulationEngine, purpose: LeadershipProofPurpose) {
        let read = engine.next_id();
        if self.raft.read(engine.now, read).is_err() {
            return self.proven(engine, purpose, Err(NoQuorum));
        }
        self.reads.insert(read, purpose);
    }

    fn proven(
        &mut self,
        engine: &mut SimulationEngine,
        purpose: LeadershipProofPurpose,
        outcome: Result<LeadershipProof, NoQuorum>,
    ) {
        match purpose {
            LeadershipProofPurpose::Grants(batch) => self.granted(engine, &batch, outcome),
            LeadershipProofPurpose::Settle { revision, fence } => {
                self.settle_proven(engine, revision, fence, outcome);
            }
            LeadershipProofPurpose::Notices { check, nodes } => {
                self.send_notices(engine, check, outcome.map_or(Vec::new(), |_| nodes));
            }
            LeadershipProofPurpose::Index(reply) => {
                let response =
                    outcome.map_or(RpcResponse::NotLeader, |proof| RpcResponse::Index(proof.commit));
                self.reply(engine, reply, response);
            }
        }
    }

    /// Encodes a command, stamped with this replica's wall-clock time.
    pub(super) fn command(&self, now: SimulatedTime, actor: &str, operation: &Operation) -> Rc<[u8]> {
        Command::new(actor, self.clock.wall(now), operation.clone()).encode().into()
    }

    pub(super) fn record_usage(&mut self, engine: &mut SimulationEngine) {
        engine.after(USAGE_INTERVAL, self.address(), TimerEvent::Usage);
        if self.used.is_empty() {
            return;
        }
        let used = std::mem::take(&mut self.used).into_iter().collect();
        let operation = Operation::RecordUsage { used, time: self.clock.wall(engine.now) };
        let command = self.command(engine.now, "control-plane", &operation);
        self.request_proposal(engine, command, LeaderRequestOrigin::Nobody);
    }

    /// Updates the lease keeper from the state, even if no request does so.
    pub(super) fn run_periodic_tasks(&mut self, engine: &mut SimulationEngine) {
        engine.after(PERIODIC_TASK_INTERVAL, self.address(), TimerEvent::PeriodicTasks);
        self.leases(engine.now);
    }

    /// Proposes one membership change of a replica replacement. Returns false if that is not possible yet.
    pub(crate) fn change_members(
        &mut self,
        engine: &mut SimulationEngine,
        change: impl FnOnce(&mut crate::raft::RaftMembership),
    ) -> bool {
        let changed = self.raft.change_members(engine.now, change);
        self.drain(engine);
        changed
    }
}
