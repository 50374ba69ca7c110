//! Fences on the leader. A fence is re-evaluated whenever a broker sends a message or a lease expires. Models
//! `lease/fences.rs` of control-plane/replica.

use revoq_lease::{FenceStatus, NodeFenceStatus};

use super::{ReplyTarget, SimulatedReplica};
use crate::clock::{MILLISECOND, SimulatedTime};
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::oracle::ObservedClusterEvent;
use crate::packet::{RpcResponse, TimerEvent};

/// A fence that has not completed yet.
#[derive(Debug)]
pub(crate) struct PendingFence {
    reply: ReplyTarget,
    pub(crate) revision: u64,
    /// The term, and the last revision up to `revision` that has an event. `None` until leadership is proven.
    pub(crate) settled: Option<(u64, u64)>,
    /// The true time at which leadership was proven for this fence. Until it is proven, this is the time at
    /// which the fence was requested.
    pub(crate) begun: SimulatedTime,
    wake: Option<SimulatedTime>,
}

impl SimulatedReplica {
    /// Starts the fence of a committed revision. It fails unless this replica is the leader.
    pub(super) fn fence_here(&mut self, engine: &mut SimulationEngine, revision: u64, reply: ReplyTarget) {
        let fence = engine.next_id();
        let pending = PendingFence { reply, revision, settled: None, begun: engine.now, wake: None };
        self.keeper.fences.insert(fence, pending);
        self.settle(engine, revision, Some(fence));
    }

    pub(super) fn begin_fence(&mut self, engine: &mut SimulationEngine, fence: u64) {
        let Some(pending) = self.keeper.fences.get(&fence) else { return };
        let revision = pending.revision;
        let leases = self.leases(engine.now);
        let term = leases.term().filter(|_| leases.covers(revision));
        let Some(pending) = self.keeper.fences.get_mut(&fence) else { return };
        let target = self.machine.feed.last_event(pending.revision);
        let Some(term) = term else { return self.refuse_fence(engine, fence) };
        pending.settled = Some((term, target));
        pending.begun = engine.now;
        self.evaluate_fence(engine, fence);
    }

    pub(super) fn refuse_fence(&mut self, engine: &mut SimulationEngine, fence: u64) {
        if let Some(pending) = self.keeper.fences.remove(&fence) {
            self.reply(engine, pending.reply, RpcResponse::NotLeader);
        }
    }

    /// Re-evaluates every pending fence.
    pub(super) fn evaluate_fences(&mut self, engine: &mut SimulationEngine) {
        let fences: Vec<u64> = self.keeper.fences.keys().copied().collect();
        for fence in fences {
            self.evaluate_fence(engine, fence);
        }
    }

    pub(super) fn evaluate_fence(&mut self, engine: &mut SimulationEngine, fence: u64) {
        let now = self.monotonic(engine.now);
        let Some(pending) = self.keeper.fences.get(&fence) else { return };
        let (revision, Some((term, target))) = (pending.revision, pending.settled) else { return };
        if self.leases(engine.now).term() != Some(term) {
            return self.refuse_fence(engine, fence);
        }
        let waiting = self.keeper.leases.pending_nodes(now, target);
        if waiting.nodes > 0 {
            let next = waiting.next.map_or(engine.now, |next| self.clock.reaches(engine.now, next));
            return self.schedule_evaluation(engine, fence, next + MILLISECOND);
        }
        let lines = falsify(engine, self.keeper.leases.fence(now, target, revision));
        engine.observe(ObservedClusterEvent::Fence { revision, statuses: lines.clone().into() });
        if let Some(pending) = self.keeper.fences.remove(&fence) {
            self.reply(engine, pending.reply, RpcResponse::Fenced(lines.into()));
        }
    }

    fn schedule_evaluation(&mut self, engine: &mut SimulationEngine, fence: u64, at: SimulatedTime) {
        let Some(pending) = self.keeper.fences.get_mut(&fence) else { return };
        let later = pending.wake.is_some_and(|wake| engine.now < wake && wake <= at);
        if !later && !engine.has_fault(InjectedFault::FenceWithoutTimer) {
            pending.wake = Some(at);
            engine.at(at, self.address(), TimerEvent::Fence { fence });
        }
    }
}

/// Falsifies a fence's report if the injected fault calls for it.
fn falsify(engine: &SimulationEngine, lines: Vec<NodeFenceStatus>) -> Vec<NodeFenceStatus> {
    let falsify = |mut line: NodeFenceStatus| {
        let confirmed = line.status == FenceStatus::Confirmed;
        if engine.has_fault(InjectedFault::SilentNodesOmitted) && !confirmed {
            return None;
        }
        if engine.has_fault(InjectedFault::FencedIsConfirmed) {
            line.status = FenceStatus::Confirmed;
        }
        Some(line)
    };
    lines.into_iter().filter_map(falsify).collect()
}
