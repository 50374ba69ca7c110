//! The simulated replicated log, with its in-flight and committed entries.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use revoq_message_log::{
    AppliedEntry, FrameDecoder, LogCommand, MessageLogEntry, Position, Process, UpgradeRule, apply, query,
};
use revoq_rows::{MemoryStore, Write};

use super::engine::SimulationEngine;
use super::fault::InjectedFault;
use super::packet::SimulationEvent;
use crate::clock::{MILLISECOND, SimulatedTime};

/// A committed entry and the result of applying it.
#[derive(Clone, Debug)]
pub(super) struct CommittedEntry {
    pub(super) entry: Bytes,
    /// The term in which the entry was submitted.
    pub(super) term: u64,
    pub(super) applied: Rc<AppliedEntry>,
}

#[derive(Debug)]
pub(super) struct SimulatedLog {
    /// The current leader and its term.
    pub(super) leader: u8,
    pub(super) term: u64,
    pub(super) entries: Vec<CommittedEntry>,
    /// The rows after the last committed entry.
    pub(super) rows: MemoryStore,
    /// The position after which [`UpgradeRule::Ordering`] applies.
    ordered_after: Option<Position>,
    in_flight: VecDeque<Bytes>,
    /// When the last in-flight entry will be committed.
    last: SimulatedTime,
    fault: Option<InjectedFault>,
}

impl SimulatedLog {
    pub(super) fn new(fault: Option<InjectedFault>) -> SimulatedLog {
        SimulatedLog {
            leader: 0,
            term: 1,
            entries: Vec::new(),
            rows: MemoryStore::new(),
            ordered_after: None,
            in_flight: VecDeque::new(),
            last: 0,
            fault,
        }
    }

    /// Returns the index of the last committed entry.
    pub(super) fn committed(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Returns whether the ordering guarantees apply to the connection with this claim.
    pub(super) fn is_ordered(&self, claim: Position) -> bool {
        self.ordered_after.is_some_and(|after| claim > after)
    }

    /// Returns whether `index` is the last entry and none is in flight, so that no entry of an earlier leader
    /// can still be committed.
    pub(super) fn ends_at(&self, index: u64) -> bool {
        index == self.committed() && self.in_flight.is_empty()
    }

    /// Submits an entry. It is dropped unless the replica really is the leader of `term`.
    pub(super) fn submit(&mut self, engine: &mut SimulationEngine, slot: u8, term: u64, entry: Vec<u8>) {
        if (slot, term) != (self.leader, self.term) {
            return;
        }
        self.in_flight.push_back(entry.into());
        let delay = engine.delay() + engine.rng.between(0, 2 * MILLISECOND);
        self.last = (engine.now + delay).max(self.last + 1);
        engine.at(self.last, SimulationEvent::Commit);
    }

    /// Commits the oldest in-flight entry. Returns false if an election has already committed or dropped it.
    pub(super) fn commit_next(&mut self) -> bool {
        let next = self.in_flight.pop_front();
        next.map(|entry| self.commit(entry)).is_some()
    }

    /// Starts a new term, possibly with the same leader. A random prefix of the in-flight entries is
    /// committed.
    pub(super) fn elect(&mut self, engine: &mut SimulationEngine, leader: u8) {
        let kept = engine.rng.index(self.in_flight.len() + 1);
        for entry in std::mem::take(&mut self.in_flight).into_iter().take(kept) {
            self.commit(entry);
        }
        self.leader = leader;
        self.term += 1;
        self.commit(Bytes::new());
    }

    fn commit(&mut self, entry: Bytes) {
        let index = self.committed() + 1;
        // Raft does not pass the blank entry of a new leader to the state machine.
        let mut applied = match entry.is_empty() {
            true => AppliedEntry { writes: Vec::new(), effects: Vec::new() },
            false => apply(&self.rows, index, &entry).expect("the entry decodes"),
        };
        if self.fault == Some(InjectedFault::DeletionSkipped) {
            applied
                .writes
                .retain(|write| !matches!(write, Write::DeleteOnce(_)) || !index.is_multiple_of(50));
        }
        self.rows.commit(&applied.writes);
        if self.ordered_after.is_none()
            && query::is_enabled(&self.rows, UpgradeRule::Ordering).expect("in-memory reads cannot fail")
        {
            self.ordered_after = Some(Position::end_of(index));
        }
        self.entries.push(CommittedEntry { entry, term: self.term, applied: Rc::new(applied) });
    }
}

/// Returns the commands of an entry, each with its process and sequence number.
pub(super) fn commands(entry: &Bytes) -> Vec<(Option<Process>, u64, LogCommand<'_>)> {
    let Ok(entry) = revoq_rows::decode::<MessageLogEntry<'_>>(entry) else { return Vec::new() };
    let mut all = Vec::new();
    for batch in entry.batches {
        let mut items = FrameDecoder::new(batch.commands);
        let mut number = batch.first;
        while let Some(command) = items.take().expect("commands are CBOR") {
            all.push((batch.from, number, command));
            number += 1;
        }
    }
    all
}
