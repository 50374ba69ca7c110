//! The replicated log: entries that are under way, and those that are committed.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use revoq_message_log::{Applied, Command, Entry, Items, Process, apply};
use revoq_rows::{MemoryStore, Write};

use super::fault::Fault;
use super::packet::What;
use super::stage::Stage;
use crate::clock::{MILLISECOND, Time};

/// A committed entry, and what it came to.
#[derive(Clone, Debug)]
pub(super) struct Committed {
    pub(super) entry: Bytes,
    /// The leader that submitted it.
    pub(super) term: u64,
    pub(super) applied: Rc<Applied>,
}

#[derive(Debug)]
pub(super) struct Log {
    /// Who leads, and since when it is so.
    pub(super) leader: u8,
    pub(super) term: u64,
    pub(super) entries: Vec<Committed>,
    /// The rows as the last committed entry leaves them.
    pub(super) rows: MemoryStore,
    under_way: VecDeque<Bytes>,
    /// When the last of those is committed.
    last: Time,
    fault: Option<Fault>,
}

impl Log {
    pub(super) fn new(fault: Option<Fault>) -> Log {
        Log {
            leader: 0,
            term: 1,
            entries: Vec::new(),
            rows: MemoryStore::new(),
            under_way: VecDeque::new(),
            last: 0,
            fault,
        }
    }

    /// The index of the last committed entry.
    pub(super) fn committed(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Whether this is the last entry, and none is under way: nothing comes of an earlier leader any more.
    pub(super) fn ends_at(&self, index: u64) -> bool {
        index == self.committed() && self.under_way.is_empty()
    }

    /// A replica that takes itself for the leader of a term has an entry.
    pub(super) fn submit(&mut self, stage: &mut Stage, seat: u8, term: u64, entry: Vec<u8>) {
        if (seat, term) != (self.leader, self.term) {
            return;
        }
        self.under_way.push_back(entry.into());
        let delay = stage.delay() + stage.chance.between(0, 2 * MILLISECOND);
        self.last = (stage.now + delay).max(self.last + 1);
        stage.at(self.last, What::Commit);
    }

    /// The first entry that is under way is committed, unless an election has decided about it.
    pub(super) fn commit_next(&mut self) -> bool {
        let next = self.under_way.pop_front();
        next.map(|entry| self.commit(entry)).is_some()
    }

    /// Another replica leads, or the same in another term. Some of what was under way is committed all the same, in order.
    pub(super) fn elect(&mut self, stage: &mut Stage, leader: u8) {
        let kept = stage.chance.index(self.under_way.len() + 1);
        for entry in std::mem::take(&mut self.under_way).into_iter().take(kept) {
            self.commit(entry);
        }
        (self.leader, self.term) = (leader, self.term + 1);
        self.commit(Bytes::new());
    }

    fn commit(&mut self, entry: Bytes) {
        let index = self.committed() + 1;
        let mut applied = apply(&self.rows, index, &entry).expect("rows in memory are read");
        if self.fault == Some(Fault::DeletionForgotten) {
            applied
                .writes
                .retain(|write| !matches!(write, Write::DeleteOnce(_)) || !index.is_multiple_of(50));
        }
        self.rows.commit(&applied.writes);
        self.entries.push(Committed { entry, term: self.term, applied: Rc::new(applied) });
    }
}

/// The commands of an entry, each with its process and its number.
pub(super) fn commands(entry: &Bytes) -> Vec<(Option<Process>, u64, Command<'_>)> {
    let Ok(entry) = revoq_rows::decode::<Entry<'_>>(entry) else { return Vec::new() };
    let mut all = Vec::new();
    for batch in entry.batches {
        let mut items = Items::new(batch.commands);
        let mut number = batch.first;
        while let Some(command) = items.take().expect("commands are CBOR") {
            all.push((batch.from, number, command));
            number += 1;
        }
    }
    all
}
