//! The content and order of the messages on a broker's watch stream. Models `watch/outbound.rs` and
//! `watch/snapshot.rs` of control-plane/replica.

use std::collections::VecDeque;
use std::rc::Rc;

use revoq_credentials::{Change, Event};
use revoq_state::query::{self, SnapshotCursor};

use super::watchers::BrokerWatcher;
use super::{FeedReadResult, SimulatedReplica, StateMachine};
use crate::clock::{SECOND, SimulatedTime};
use crate::engine::SimulationEngine;
use crate::fault::InjectedFault;
use crate::packet::{ControlMessage, StreamMessage};

/// How long a removed node has to acknowledge its removal before its stream is closed.
const REMOVED_LINGER: SimulatedTime = 2 * SECOND;

/// The maximum number of changes in one part of a snapshot.
const PART_CHANGES: usize = 8;

#[derive(Debug)]
pub(super) struct OutgoingSnapshot {
    revision: u64,
    parts: VecDeque<Vec<Change>>,
    begun: bool,
}

impl SimulatedReplica {
    pub(super) fn pump_all(&mut self, engine: &mut SimulationEngine) {
        let streams: Vec<u64> = self.watchers.keys().copied().collect();
        for stream in streams {
            self.pump(engine, stream);
        }
    }

    /// Sends a broker its pending messages while flow control allows.
    pub(super) fn pump(&mut self, engine: &mut SimulationEngine, stream: u64) {
        let me = self.address();
        while let Some(watcher) = self.watchers.get_mut(&stream) {
            if watcher.credit == 0 || watcher.opening {
                return;
            }
            watcher.progress_due |=
                engine.now < self.relay.leader_is_new_until && !engine.has_fault(InjectedFault::LateProgress);
            let overtakes = engine.has_fault(InjectedFault::GrantOvertakesEvents);
            let Some(message) = watcher.next(&self.machine, engine.now, overtakes) else { break };
            watcher.credit -= 1;
            engine.send_on_stream(me, stream, StreamMessage::Control(message));
        }
        self.end_if_removed(engine, stream);
    }

    pub(super) fn end_if_removed(&mut self, engine: &mut SimulationEngine, stream: u64) {
        let Some(watcher) = self.watchers.get(&stream) else { return };
        let over = |(revision, end)| watcher.acknowledged >= revision || engine.now >= end;
        if watcher.removed.is_some_and(over) {
            self.close(engine, stream);
        }
    }
}

impl BrokerWatcher {
    /// Returns the next message, in the same order of priority as the production code.
    fn next(
        &mut self,
        machine: &StateMachine,
        now: SimulatedTime,
        overtakes: bool,
    ) -> Option<ControlMessage> {
        loop {
            if std::mem::take(&mut self.wants_snapshot) {
                let revision = machine.at.index;
                let parts = snapshot(machine);
                self.sending = Some(OutgoingSnapshot { revision, parts, begun: false });
            }
            if let Some(part) = self.next_part() {
                return Some(part);
            }
            if let Some(grant) = self.next_grant_message(overtakes) {
                return Some(grant);
            }
            match machine.read_after(self.cursor) {
                FeedReadResult::Events { events, cursor } => {
                    self.cursor = cursor;
                    return Some(self.events(events, now));
                }
                FeedReadResult::Idle { cursor } if cursor > self.cursor => self.cursor = cursor,
                FeedReadResult::Idle { .. } => break,
                FeedReadResult::Resync => self.wants_snapshot = true,
            }
        }
        let due = std::mem::take(&mut self.progress_due);
        (due && self.announced < self.cursor).then(|| self.progress())
    }

    fn next_part(&mut self) -> Option<ControlMessage> {
        let sending = self.sending.as_mut()?;
        let changes = sending.parts.pop_front()?;
        let revision = sending.revision;
        let first = !sending.begun;
        let last = sending.parts.is_empty();
        sending.begun = true;
        if last {
            self.cursor = revision;
            self.announced = revision;
            self.sending = None;
        }
        Some(ControlMessage::Snapshot { revision, changes, first, last })
    }

    fn next_grant_message(&mut self, overtakes: bool) -> Option<ControlMessage> {
        if self.granted.is_none() {
            self.granted = self.next_grant(if overtakes { u64::MAX } else { self.cursor });
            if self.granted.is_some() && self.announced < self.cursor {
                return Some(self.progress());
            }
        }
        let grant = self.granted.take()?;
        Some(ControlMessage::Grant { sequence: grant.sequence, lease_ms: grant.lease_ms })
    }

    fn events(&mut self, events: Vec<Rc<Event>>, now: SimulatedTime) -> ControlMessage {
        let named = |change: &Change| matches!(change, Change::NodeRemoved(node) if node.0 == self.node);
        for event in &events {
            self.announced = event.revision.0;
            if event.changes.iter().any(named) {
                self.removed = Some((event.revision.0, now + REMOVED_LINGER));
            }
        }
        ControlMessage::Events(events)
    }

    fn progress(&mut self) -> ControlMessage {
        self.announced = self.cursor;
        ControlMessage::Progress { revision: self.cursor }
    }
}

/// Returns a consistent snapshot of the state, split into parts.
fn snapshot(machine: &StateMachine) -> VecDeque<Vec<Change>> {
    let mut parts = VecDeque::new();
    let mut cursor: Option<SnapshotCursor> = None;
    loop {
        let (part, next) = query::snapshot(&machine.store, cursor, PART_CHANGES).expect("the rows are valid");
        parts.push_back(part);
        cursor = next;
        if cursor.is_none() {
            return parts;
        }
    }
}
