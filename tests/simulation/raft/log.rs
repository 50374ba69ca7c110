//! A replica's Raft log, including durability, compaction and membership.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::rc::Rc;

#[derive(Clone)]
pub(crate) enum EntryPayload {
    /// The first entry of a term.
    Blank,
    /// An encoded [`Command`](revoq_state::Command).
    Command(Rc<[u8]>),
    /// The membership from this entry onward.
    RaftMembership(Rc<RaftMembership>),
}

impl fmt::Debug for EntryPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EntryPayload::Blank => f.write_str("blank"),
            EntryPayload::Command(bytes) => write!(f, "{} bytes", bytes.len()),
            EntryPayload::RaftMembership(members) => write!(f, "{:?}", members.voters),
        }
    }
}

impl PartialEq for EntryPayload {
    fn eq(&self, other: &EntryPayload) -> bool {
        match (self, other) {
            (EntryPayload::Blank, EntryPayload::Blank) => true,
            (EntryPayload::Command(one), EntryPayload::Command(other)) => one == other,
            (EntryPayload::RaftMembership(one), EntryPayload::RaftMembership(other)) => one == other,
            _ => false,
        }
    }
}

/// A log entry. Its index follows from its position in the log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LogEntry {
    pub(crate) term: u64,
    pub(crate) payload: EntryPayload,
}

/// The members of the Raft group. A change adds or removes one voter at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RaftMembership {
    pub(crate) voters: BTreeSet<u64>,
    /// Members that receive all entries but do not count toward a quorum.
    pub(crate) learners: BTreeSet<u64>,
    /// The address slot of each member.
    pub(crate) slots: BTreeMap<u64, u8>,
}

impl RaftMembership {
    /// Returns whether `of` contains a majority of the voters.
    pub(crate) fn is_quorum(&self, of: &BTreeSet<u64>) -> bool {
        of.intersection(&self.voters).count() * 2 > self.voters.len()
    }

    /// Returns all members except `me`.
    pub(crate) fn others(&self, me: u64) -> impl Iterator<Item = u64> + '_ {
        self.voters.union(&self.learners).copied().filter(move |id| *id != me)
    }
}

/// An index and the term of its entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

impl LogPosition {
    /// Returns whether a log that ends here is at least as up to date as one that ends at `other`.
    pub(crate) fn is_up_to_date(self, other: LogPosition) -> bool {
        (self.term, self.index) >= (other.term, other.index)
    }
}

/// The Raft log. Entries up to `base` have been compacted into the state.
#[derive(Clone, Debug)]
pub(crate) struct RaftLog {
    base: LogPosition,
    entries: VecDeque<LogEntry>,
    /// Every entry up to this index is on disk.
    durable: u64,
    /// Incremented by each truncation, so that an earlier flush does not mark newer entries as durable.
    generation: u64,
    /// Each membership in the log with its index, starting with the one in effect at `base`.
    members: Vec<(u64, Rc<RaftMembership>)>,
}

impl RaftLog {
    pub(crate) fn new(base: LogPosition, members: Rc<RaftMembership>) -> RaftLog {
        let members = vec![(base.index, members)];
        RaftLog { base, entries: VecDeque::new(), durable: base.index, generation: 0, members }
    }

    pub(crate) fn base(&self) -> LogPosition {
        self.base
    }

    pub(crate) fn last(&self) -> LogPosition {
        let index = self.base.index + self.entries.len() as u64;
        LogPosition { index, term: self.entries.back().map_or(self.base.term, |entry| entry.term) }
    }

    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn members(&self) -> &Rc<RaftMembership> {
        &self.members.last().expect("the base has a membership").1
    }

    /// Returns the index of the entry that set the current membership.
    pub(crate) fn members_at(&self) -> u64 {
        self.members.last().expect("the base has a membership").0
    }

    /// Returns the membership in effect at `index`.
    pub(crate) fn members_of(&self, index: u64) -> Rc<RaftMembership> {
        let mut known = self.members.iter().rev();
        let known = known.find(|(at, _)| *at <= index).unwrap_or(&self.members[0]);
        Rc::clone(&known.1)
    }

    pub(crate) fn get(&self, index: u64) -> Option<&LogEntry> {
        let place = index.checked_sub(self.base.index + 1)?;
        self.entries.get(usize::try_from(place).ok()?)
    }

    /// Returns the term of the entry at `index`, if the log still has it.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if index == self.base.index { Some(self.base.term) } else { self.get(index).map(|entry| entry.term) }
    }

    /// Returns up to `most` entries, starting at `index`.
    pub(crate) fn from(&self, index: u64, most: usize) -> Vec<LogEntry> {
        let place = usize::try_from(index - self.base.index - 1).expect("a log is short");
        self.entries.iter().skip(place).take(most).cloned().collect()
    }

    pub(crate) fn append(&mut self, entry: LogEntry) -> u64 {
        let index = self.last().index + 1;
        if let EntryPayload::RaftMembership(members) = &entry.payload {
            self.members.push((index, Rc::clone(members)));
        }
        self.entries.push_back(entry);
        index
    }

    /// Removes the entry at `index` and all later entries.
    pub(crate) fn truncate(&mut self, index: u64) {
        let keep = usize::try_from(index - self.base.index - 1).expect("a log is short");
        self.entries.truncate(keep);
        self.durable = self.durable.min(index - 1);
        self.generation += 1;
        self.members.retain(|(at, _)| *at < index || *at <= self.base.index);
    }

    /// Records that the entries up to `upto` have reached the disk.
    pub(crate) fn flushed(&mut self, upto: u64, generation: u64) {
        if generation == self.generation {
            self.durable = self.durable.max(upto.min(self.last().index));
        }
    }

    /// Simulates a power failure, which loses the entries that are not on disk.
    pub(crate) fn crash(&mut self) {
        self.truncate(self.durable + 1);
    }

    /// Discards the entries up to `index`.
    pub(crate) fn compact(&mut self, index: u64) {
        let Some(term) = self.term(index).filter(|_| index > self.base.index) else { return };
        self.entries.drain(..usize::try_from(index - self.base.index).expect("a log is short"));
        let members = self.members_of(index);
        self.members.retain(|(at, _)| *at > index);
        self.members.insert(0, (index, members));
        self.base = LogPosition { index, term };
        self.durable = self.durable.max(index);
    }

    /// Installs a snapshot. Later entries are retained if the log matches the snapshot's position.
    pub(crate) fn install(&mut self, at: LogPosition, members: &Rc<RaftMembership>) {
        if self.term(at.index) == Some(at.term) {
            self.compact(at.index);
            return;
        }
        let generation = self.generation + 1;
        *self = RaftLog { generation, ..RaftLog::new(at, Rc::clone(members)) };
    }
}
