//! Drives [`NoticeSchedule`] on the leader. Models `fence/notices.rs` of control-plane/replica.

use std::collections::BTreeMap;

use revoq_credentials::NodeId;
use revoq_lease::{DueNotices, MonotonicTime, NoticeSchedule};
use revoq_state::query;

use super::{LeadershipProofPurpose, SimulatedReplica};
use crate::clock::{MILLISECOND, SimulatedTime};
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::packet::{StreamMessage, TimerEvent};

/// The pause between a cause and its check, during which healthy nodes acknowledge an event.
const CHECK_PAUSE: SimulatedTime = 20 * MILLISECOND;

#[derive(Debug, Default)]
pub(super) struct NoticeSender {
    /// The open request of each node.
    open: BTreeMap<u64, OpenRequest>,
    schedule: NoticeSchedule,
    /// The ID of the next or current check. The timers and proofs of other checks are ignored.
    check: Option<u64>,
    /// Whether an applied entry or a new request brings the next check forward.
    is_idle: bool,
}

#[derive(Debug)]
struct OpenRequest {
    stream: u64,
    arrived: MonotonicTime,
}

impl NoticeSender {
    pub(super) fn closed(&mut self, stream: u64) {
        self.open.retain(|_, request| request.stream != stream);
    }
}

impl SimulatedReplica {
    pub(super) fn handle_notice_request(&mut self, engine: &mut SimulationEngine, stream: u64, node: u64) {
        if query::node(&self.machine.store, NodeId(node)).expect("the rows are valid").is_none() {
            return engine.close_stream(self.address(), stream);
        }
        let arrived = self.monotonic(engine.now);
        if let Some(earlier) = self.notices.open.insert(node, OpenRequest { stream, arrived }) {
            engine.close_stream(self.address(), earlier.stream);
        }
        self.wake_notices(engine);
    }

    /// Handles a change of leadership.
    pub(super) fn restart_notices(&mut self, engine: &mut SimulationEngine) {
        let open = std::mem::take(&mut self.notices.open);
        self.notices = NoticeSender { open, is_idle: self.is_leader(), ..NoticeSender::default() };
        self.wake_notices(engine);
    }

    pub(super) fn wake_notices(&mut self, engine: &mut SimulationEngine) {
        if std::mem::take(&mut self.notices.is_idle) {
            self.check_notices_at(engine, engine.now + CHECK_PAUSE);
        }
    }

    fn check_notices_at(&mut self, engine: &mut SimulationEngine, at: SimulatedTime) {
        let check = engine.next_id();
        self.notices.check = Some(check);
        engine.at(at, self.address(), TimerEvent::NoticeCheck { check });
    }

    pub(super) fn check_notices(&mut self, engine: &mut SimulationEngine, check: u64) {
        if self.notices.check != Some(check) {
            return;
        }
        self.notices.is_idle = false;
        if !self.leases(engine.now).settled() {
            return self.check_notices_at(engine, engine.now + CHECK_PAUSE);
        }
        let DueNotices { nodes, next_check } = self.due_notices(engine.now);
        if nodes.is_empty() {
            self.notices.is_idle = true;
            self.check_notices_at(engine, self.clock.reaches(engine.now, next_check));
        } else {
            self.prove(engine, LeadershipProofPurpose::Notices { check, nodes });
        }
    }

    fn due_notices(&mut self, now: SimulatedTime) -> DueNotices {
        let target = self.machine.feed.last_event(self.machine.feed.revision());
        let requested = |node| Some(self.notices.open.get(&node)?.arrived);
        self.notices.schedule.check(self.clock.monotonic(now), &self.keeper.leases, target, requested)
    }

    /// Ends a check, after the leadership proof for the notices to `nodes`.
    pub(super) fn send_notices(&mut self, engine: &mut SimulationEngine, check: u64, mut nodes: Vec<u64>) {
        if self.notices.check != Some(check) {
            return;
        }
        if !engine.has_fault(InjectedFault::NoticeWithoutRecheck) {
            // A relayed acknowledgement takes one hop more than the request, and has arrived during the proof.
            let still_due = self.due_notices(engine.now).nodes;
            nodes.retain(|node| still_due.contains(node));
        }
        for node in nodes {
            let Some(request) = self.notices.open.remove(&node) else { continue };
            engine.totals.notices += 1;
            engine.send_on_stream(self.address(), request.stream, StreamMessage::Notice);
        }
        self.check_notices_at(engine, engine.now + CHECK_PAUSE);
    }
}
