//! The states of the original cluster. They are read from a replica's store, never from its journal.

use std::collections::BTreeMap;

use revoq_consensus::StateReader;
use revoq_rows::{Digest, Entry, MemoryStore, Write};

/// Revisions that are further apart belong to different epochs.
const BLANK_ENTRIES_MAX: u64 = 1_000;

#[derive(Clone)]
pub(super) struct ObservedState {
    pub(super) revision: u64,
    pub(super) rows: MemoryStore,
    digest: Digest,
}

impl ObservedState {
    pub(super) fn of(reader: &StateReader) -> ObservedState {
        let mut rows = MemoryStore::new();
        let read = reader.each_row(|key, value| {
            rows.commit(&[Write::Put(key.to_vec(), value.to_vec())]);
            Ok(true)
        });
        read.expect("the store is readable");
        ObservedState { revision: reader.applied(), rows, digest: reader.digest() }
    }

    /// The digest after entries without writes, up to `revision`.
    fn digest_at(&self, revision: u64) -> Digest {
        let blank = |digest, index| Entry { index, writes: Vec::new(), change: None }.digest(&digest);
        (self.revision + 1..=revision).fold(self.digest, blank)
    }
}

/// The state before and after every command.
#[derive(Default)]
pub(super) struct StateHistory(BTreeMap<u64, ObservedState>);

impl StateHistory {
    pub(super) fn record(&mut self, state: ObservedState) {
        self.0.insert(state.revision, state);
    }

    /// Elections and membership changes add entries without writes. Only those separate a revision that was not
    /// observed from one of its neighbors.
    pub(super) fn assert_contains(&self, restored: &ObservedState, has_digest: bool) {
        let revision = restored.revision;
        let before = self.0.range(revision.saturating_sub(BLANK_ENTRIES_MAX)..=revision).next_back();
        let after = self.0.range(revision..revision + BLANK_ENTRIES_MAX).next();
        let mut equal: Vec<_> = before.into_iter().chain(after).map(|(_, state)| state).collect();
        equal.retain(|original| original.rows == restored.rows);
        assert!(!equal.is_empty(), "the rows differ at revision {revision}");
        equal.retain(|original| original.digest_at(revision) == restored.digest_at(original.revision));
        assert!(!has_digest || !equal.is_empty(), "the digests differ at revision {revision}");
    }
}
