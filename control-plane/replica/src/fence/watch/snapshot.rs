//! Splits a snapshot of a broker's view into chunks.
use std::collections::VecDeque;

use prost::Message as _;
use revoq_credentials::{Change, Denial, Event, Fingerprint, Millis, Revision, SealedTicketKeys, State};
use revoq_proto::convert::{change_for_broker, event_for_broker};
use revoq_proto::v1;
use revoq_proto::v1::control_message::{Events, SnapshotChunk};
use revoq_rows::Reader;
use revoq_state::query::{self, SnapshotCursor};

/// The maximum number of changes in one chunk.
const CHUNK_CHANGES_MAX: usize = 2_000;

/// The maximum encoded size of one chunk, unless a single change is larger.
const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// A snapshot that is being sent. It reads one consistent state incrementally, at the broker's pace.
pub struct ViewSnapshotReader {
    reader: Box<dyn Reader + Send>,
    revision: u64,
    /// The maximum number of changes in one chunk.
    changes_max: usize,
    /// Changes that were read but not yet sent.
    ready: VecDeque<v1::Change>,
    /// The deletions that must precede the snapshot, and were not sent yet.
    missed_deletions: Vec<Fingerprint>,
    /// Where the next part begins.
    cursor: Option<SnapshotCursor>,
    /// The whole state has been read.
    exhausted: bool,
    begun: bool,
    done: bool,
}

impl ViewSnapshotReader {
    /// Creates a snapshot of `reader`, whose state is at `revision`.
    pub fn new(reader: Box<dyn Reader + Send>, revision: u64) -> ViewSnapshotReader {
        ViewSnapshotReader::of_size(reader, revision, CHUNK_CHANGES_MAX)
    }

    fn of_size(reader: Box<dyn Reader + Send>, revision: u64, changes_max: usize) -> ViewSnapshotReader {
        ViewSnapshotReader {
            reader,
            revision,
            changes_max,
            ready: VecDeque::new(),
            missed_deletions: Vec::new(),
            cursor: None,
            exhausted: false,
            begun: false,
            done: false,
        }
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Finds the deletions after the broker's `revision` that the snapshot hides, because the credential has returned.
    pub(crate) fn find_missed_deletions(&mut self, revision: u64) -> Result<(), crate::Error> {
        self.missed_deletions = query::registered_again(self.reader.as_ref(), Revision(revision))?;
        Ok(())
    }

    /// Returns some of those deletions as a further part of the event at the broker's `revision`. They cut the sessions of
    /// the previous owners, and the snapshot then lifts them.
    pub(crate) fn next_missed_deletions(&mut self, revision: u64) -> Option<Events> {
        if self.missed_deletions.is_empty() {
            return None;
        }
        let part =
            self.missed_deletions.split_off(self.missed_deletions.len().saturating_sub(self.changes_max));
        let deletion = |fingerprint| {
            Change::Denied(Denial {
                fingerprint,
                state: State::Deleted,
                reason: None,
                not_after: Millis(u64::MAX),
            })
        };
        let event = Event {
            revision: Revision(revision),
            time: Millis(0),
            actor: String::new(),
            action: "delete".to_owned(),
            changes: part.into_iter().map(deletion).collect(),
        };
        Some(Events { events: vec![event_for_broker(&event, &mut |_| None).encode_to_vec().into()] })
    }

    /// Returns the next chunk, or `None` after the last. `open` decrypts ticket keys.
    pub(crate) fn next_chunk(
        &mut self,
        open: &mut dyn FnMut(&SealedTicketKeys) -> Option<v1::TicketKeys>,
    ) -> Result<Option<SnapshotChunk>, crate::Error> {
        if self.done {
            return Ok(None);
        }
        while self.ready.len() < self.changes_max && !self.exhausted {
            let (part, next) = query::snapshot(self.reader.as_ref(), self.cursor.take(), self.changes_max)?;
            self.ready.extend(part.iter().filter_map(|change| change_for_broker(change, open)));
            self.exhausted = next.is_none();
            self.cursor = next;
        }
        let changes = self.take_ready();
        let first = !self.begun;
        self.begun = true;
        self.done = self.exhausted && self.ready.is_empty();
        Ok(Some(SnapshotChunk { revision: self.revision, changes, first, last: self.done }))
    }

    fn take_ready(&mut self) -> Vec<v1::Change> {
        let mut changes = Vec::new();
        let mut bytes = 0;
        while let Some(change) = self.ready.front() {
            bytes += change.encoded_len();
            if changes.len() == self.changes_max || (bytes > CHUNK_BYTES_MAX && !changes.is_empty()) {
                break;
            }
            changes.extend(self.ready.pop_front());
        }
        changes
    }
}

#[cfg(test)]
pub(super) mod tests {
    use revoq_credentials::settings::released::FIELDS;
    use revoq_proto::v1::change::Change;
    use revoq_rows::MemoryStore;
    use revoq_state::Operation;

    use super::*;
    use crate::state::fixture::TestState;

    /// Returns the state of a cluster with `tenants` tenants besides the default one.
    pub(in super::super) fn state(tenants: u64) -> MemoryStore {
        let mut state = TestState::new();
        for number in 0..tenants {
            state.run(Operation::CreateTenant { name: format!("t{number}").parse().expect("a name") });
        }
        state.store
    }

    fn chunks(tenants: u64) -> Vec<SnapshotChunk> {
        let mut snapshot = ViewSnapshotReader::of_size(Box::new(state(tenants)), tenants, 100);
        std::iter::from_fn(|| snapshot.next_chunk(&mut |_| None).expect("readable")).collect()
    }

    #[test]
    fn a_small_state_is_one_chunk() {
        let chunks = chunks(0);
        assert_eq!(chunks.len(), 1);
        assert!(chunks[0].first && chunks[0].last);
        let setting = |change: &&v1::Change| matches!(change.change, Some(Change::Setting(_)));
        assert_eq!(chunks[0].changes.iter().filter(setting).count(), FIELDS.len());
        let sealed = |change: &v1::Change| matches!(change.change, Some(Change::TicketKeys(_)));
        assert!(!chunks[0].changes.iter().any(sealed), "undecryptable keys are omitted");
    }

    #[test]
    fn chunks_are_bounded_and_hold_everything_once() {
        let chunks = chunks(450);
        assert!(chunks.len() >= 5);
        for (at, chunk) in chunks.iter().enumerate() {
            assert_eq!((chunk.first, chunk.last), (at == 0, at + 1 == chunks.len()));
            assert_eq!(chunk.revision, 450);
            assert!(chunk.changes.len() <= 100 && chunk.encoded_len() <= 2 * CHUNK_BYTES_MAX);
        }
        let tenant = |change: v1::Change| match change.change {
            Some(Change::Tenant(tenant)) => Some(tenant.name),
            _ => None,
        };
        let mut names: Vec<String> =
            chunks.into_iter().flat_map(|chunk| chunk.changes).filter_map(tenant).collect();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), 451, "including `default`");
    }
}
