//! Reads the rows of entries on other threads while the entries are replicated.
use std::collections::VecDeque;
use std::sync::Arc;

use openraft::EntryPayload;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::blocking::spawn_helper;
use crate::machine::AnyMachine;
use crate::store::{GroupStore, PrefetchedRows};
use crate::types::LogEntry;

/// The entries whose rows are held in memory.
const ENTRIES_MAX: usize = 16;
/// An entry with fewer reads from RocksDB, or with fewer bytes, is applied sooner than another thread wakes up.
const READS_MIN: usize = 32;
const ENTRY_BYTES_MIN: usize = 1024;

/// Active only while entries need many stored rows that are not in memory, as when a fleet reconnects that exceeds
/// the cache. Absent rows do not count, because Bloom filters rule them out cheaply.
pub(super) struct Prefetcher {
    store: Arc<GroupStore>,
    machine: AnyMachine,
    state: Mutex<PrefetcherState>,
}

#[derive(Default)]
struct PrefetcherState {
    /// With the index of each entry. If the entry is replaced, its rows are useless, but still correct.
    reads: VecDeque<(u64, JoinHandle<PrefetchedRows>)>,
    /// The number of entries with few reads after which prefetching stops.
    entries_left: usize,
}

impl Prefetcher {
    pub(super) fn new(store: Arc<GroupStore>, machine: AnyMachine) -> Arc<Self> {
        Arc::new(Self { store, machine, state: Mutex::default() })
    }

    /// Starts reading the rows of an entry that is being appended.
    pub(super) fn start(&self, entry: &LogEntry) {
        let EntryPayload::Normal(command) = &entry.payload else { return };
        let mut state = self.state.lock();
        if state.entries_left > 0 && state.reads.len() < ENTRIES_MAX && command.0.len() >= ENTRY_BYTES_MIN {
            let store = self.store.clone();
            let machine = self.machine.clone();
            let command = command.0.clone();
            let read = spawn_helper(move || {
                let mut rows = PrefetchedRows::new(&store);
                machine.prefetch(&command, &mut |keys, visit| rows.fetch(&store, keys, visit));
                rows
            });
            state.reads.push_back((entry.log_id.index, read));
        }
    }

    /// Waits for the rows of the entry that is applied next.
    pub(super) async fn take(&self, index: u64) -> PrefetchedRows {
        let due = std::iter::from_fn(|| self.state.lock().reads.pop_front_if(|(of, _)| *of <= index)).last();
        match due {
            Some((_, read)) => read.await.unwrap_or_default(),
            None => PrefetchedRows::default(),
        }
    }

    /// Records how many existing rows an entry needed from RocksDB, whether or not they were prefetched.
    pub(super) fn record_reads(&self, reads: usize) {
        let left = &mut self.state.lock().entries_left;
        *left = if reads >= READS_MIN { ENTRIES_MAX } else { left.saturating_sub(1) };
    }

    /// Discards all rows, after a snapshot has replaced the state.
    pub(super) fn clear(&self) {
        self.state.lock().reads.clear();
    }
}
