//! openraft's log storage, implemented on RocksDB.

mod cache;
mod gaps;
mod read_ahead;
pub(crate) mod size;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use futures_util::{Stream, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::RwLock;
use rocksdb::{Range, WriteBatch};

use crate::Error;
use crate::config::APPEND_BYTES_MAX;
use crate::format::Format as _;
use crate::reader::{upper_bound, walk};
use crate::store::{GroupStore, state_meta};
use crate::types::{LogEntry, LogId, TypeConfig, Vote, encode_with_entries, encoded_bytes_hint, io_error};
use cache::LogCache;
use gaps::first_gap;
use size::LogSize;

const VOTE: &[u8] = b"vote";
const COMMITTED: &[u8] = b"committed";
const PURGED: &[u8] = b"purged";

/// The log of one group. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    store: Arc<GroupStore>,
    /// A cache of the stored vote, which openraft reads around every read of entries.
    vote: Arc<RwLock<Option<Vote>>>,
    log_size: Arc<LogSize>,
    cache: Arc<RwLock<LogCache>>,
    /// The size of the commands that openraft has read and not yet applied. See [`read_ahead`].
    held_bytes: Arc<AtomicUsize>,
    /// Called with each entry that is appended.
    pub(crate) on_append: Arc<dyn Fn(&LogEntry) + Send + Sync>,
}

/// Number of segments in which the size of an existing log is estimated at startup.
const ESTIMATE_SEGMENTS: u64 = 64;

impl LogStore {
    pub(crate) fn open(store: Arc<GroupStore>) -> Result<Self, Error> {
        let vote = Arc::new(RwLock::new(store.raft_meta(VOTE)?));
        let log = Self {
            store,
            vote,
            log_size: Arc::default(),
            cache: Arc::default(),
            held_bytes: Arc::default(),
            on_append: Arc::new(|_| {}),
        };
        if let Some(reason) = log.find_damage()? {
            return Err(log.store.shared.database.damaged(reason));
        }
        log.estimate_size()?;
        Ok(log)
    }

    /// Returns the size tracker of this log.
    pub(crate) fn log_size(&self) -> &Arc<LogSize> {
        &self.log_size
    }

    /// Estimates the size of the existing log from RocksDB's index, without reading entries. Unflushed
    /// entries are not counted.
    fn estimate_size(&self) -> io::Result<()> {
        if let Some(purged) = self.store.raft_meta::<LogId>(PURGED)? {
            self.log_size.purge(purged.index);
        }
        let first = self.log_size.first_retained();
        let Some(last) = self.last()?.filter(|last| last.index >= first) else { return Ok(()) };
        let width = (last.index - first) / ESTIMATE_SEGMENTS + 1;
        let bounds: Vec<_> = (0..=ESTIMATE_SEGMENTS).map(|part| first + part * width).collect();
        let keys: Vec<_> = bounds.iter().copied().map(key).collect();
        let ranges: Vec<_> = keys.windows(2).map(|pair| Range::new(&pair[0], &pair[1])).collect();
        let sizes = self.store.db().get_approximate_sizes_cf(&self.store.log_family()?, &ranges);
        for (first, bytes) in bounds.into_iter().zip(sizes).filter(|(first, _)| *first <= last.index) {
            self.log_size.append(first, bytes);
        }
        Ok(())
    }

    /// Checks that the log has no gaps and that the state reaches the log's first entry, and describes any
    /// problem. This detects lost files that RocksDB itself did not notice.
    fn find_damage(&self) -> io::Result<Option<String>> {
        let purged = self.store.raft_meta::<LogId>(PURGED)?.map(|id| id.index);
        let applied = self.store.with_state(state_meta)?.index();
        if let Some(purged) = purged.filter(|purged| *purged > applied) {
            return Ok(Some(format!("the state ends at index {applied}, but the log begins after {purged}")));
        }
        let gap = first_gap(&self.store, purged.map_or(0, |index| index + 1))?;
        Ok(gap.map(|index| format!("entry {index} is missing from the log")))
    }

    fn last(&self) -> io::Result<Option<LogId>> {
        let mut rows = self.store.db().raw_iterator_cf(&self.store.log_family()?);
        rows.seek_to_last();
        let last = rows.value().map(LogEntry::decode).transpose()?;
        rows.status().map_err(io_error)?;
        Ok(last.map(|entry| entry.log_id))
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        *self.vote.read()
    }

    /// Appends an entry and waits until it is durable.
    pub(crate) async fn append_durably(&self, entry: LogEntry) -> io::Result<()> {
        self.add([entry])?;
        self.store.shared.flusher.flushed().await
    }

    fn add(&self, entries: impl IntoIterator<Item = LogEntry>) -> io::Result<()> {
        let family = self.store.log_family()?;
        let entries = Vec::from_iter(entries);
        let mut batch = WriteBatch::with_capacity_bytes(encoded_bytes_hint(&entries));
        let mut added = Vec::new();
        for entry in entries {
            (self.on_append)(&entry);
            let row = encode_with_entries(&entry.to_layout(), std::slice::from_ref(&entry))?;
            batch.put_cf(&family, key(entry.log_id.index), &row);
            added.push((entry, row.len()));
        }
        self.write(batch)?;
        for (entry, bytes) in added {
            self.log_size.append(entry.log_id.index, bytes as u64);
            self.cache.write().append(entry, bytes);
        }
        Ok(())
    }

    /// Reads the entries `from..to` in one atomic read. Stops at `bytes_max`, but always returns the first
    /// entry.
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<LogEntry>> {
        if let Some(entries) = self.cache.read().read(from, to, bytes_max) {
            return Ok(entries);
        }
        let family = self.store.log_family()?;
        let mut entries = Vec::new();
        if to == from + 1 {
            let value = self.store.db().get_pinned_cf(&family, key(from)).map_err(io_error)?;
            entries.extend(value.map(|bytes| LogEntry::decode(&bytes)).transpose()?);
            return Ok(entries);
        }
        let mut bytes = 0;
        let mut options = upper_bound(&key(to));
        options.fill_cache(false);
        let rows = self.store.db().raw_iterator_cf_opt(&family, options);
        walk(rows, &key(from), |_, value| {
            bytes += value.len();
            if entries.is_empty() || bytes <= bytes_max {
                entries.push(LogEntry::decode(value)?);
            }
            Ok(bytes < bytes_max)
        })?;
        Ok(entries)
    }

    /// Returns the entries `from..to`, holding only one bounded read in memory at a time.
    pub(crate) fn entries(
        &self,
        mut from: u64,
        to: u64,
    ) -> impl Iterator<Item = io::Result<LogEntry>> + use<> {
        let log = self.clone();
        let mut unread = Vec::new().into_iter();
        std::iter::from_fn(move || {
            if unread.as_slice().is_empty() && from < to {
                let read = log.read(from, to, APPEND_BYTES_MAX);
                from =
                    read.as_ref().ok().and_then(|read| read.last()).map_or(to, |last| last.log_id.index + 1);
                match read {
                    Ok(read) => unread = read.into_iter(),
                    Err(error) => return Some(Err(error)),
                }
            }
            unread.next().map(Ok)
        })
    }

    /// Writes a batch, which becomes durable with the next flush.
    fn write(&self, batch: WriteBatch) -> io::Result<()> {
        self.store.shared.database.write(batch)
    }

    fn remove(&self, batch: &mut WriteBatch, from: u64, to: u64) -> io::Result<()> {
        self.cache.write().clear();
        batch.delete_range_cf(&self.store.log_family()?, key(from), key(to));
        Ok(())
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        let (from, to) = bounds(&range);
        if from >= to { Ok(Vec::new()) } else { self.read(from, to, usize::MAX) }
    }

    /// openraft uses this stream only for entries to apply, which must pass [`LogStore::release_to_apply`].
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<LogEntry>> + OptionalSend {
        let (from, to) = bounds(&range);
        stream::iter(self.entries(from, to).map(move |entry| Ok(self.hold_until_applied(entry?))))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        if start >= end { Ok(Vec::new()) } else { self.read(start, end, APPEND_BYTES_MAX) }
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(*self.vote.read())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let last_purged_log_id = self.store.raft_meta(PURGED)?;
        let last_log_id = self.last()?.or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        {
            let mut batch = WriteBatch::default();
            batch.put_cf(&self.store.meta_family()?, VOTE, vote.encode()?);
            self.write(batch)?;
        }
        *self.vote.write() = Some(*vote);
        self.store.shared.flusher.flushed().await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // This write waits for the next flush. If the write is lost, the older commit index is still correct.
        let value = committed.encode()?;
        let written = self.store.db().put_cf(&self.store.meta_family()?, COMMITTED, value);
        // Record the error, because only the first disk error names the cause.
        written.map_err(|error| self.store.shared.database.failed(error))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.store.raft_meta::<Option<LogId>>(COMMITTED)?.flatten())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.add(entries)?;
        self.store.shared.flusher.flush(move |result| callback.io_completed(result));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let from = last_log_id.map_or(0, |id| id.index + 1);
        let mut batch = WriteBatch::default();
        self.remove(&mut batch, from, u64::MAX)?;
        self.write(batch)?;
        self.log_size.truncate(from);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        // After a crash the state is rebuilt from the log, so the state must be flushed before its entries
        // are purged.
        let store = Arc::clone(&self.store);
        tokio::task::spawn_blocking(move || store.flush_state(log_id.index))
            .await
            .map_err(io::Error::other)??;
        let mut batch = WriteBatch::default();
        batch.put_cf(&self.store.meta_family()?, PURGED, log_id.encode()?);
        // Start at 0, because deleting files may delete the tombstones of earlier purges.
        self.remove(&mut batch, 0, log_id.index + 1)?;
        self.write(batch)?;
        self.log_size.purge(log_id.index);
        // openraft sends no heartbeats until this method returns, so it does not wait for the disk.
        let store = Arc::clone(&self.store);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = store.flush_log_early().and_then(|()| store.delete_log_files(log_id.index)) {
                store.shared.database.report(format!("purged log files cannot be deleted: {error}"));
            }
        });
        Ok(())
    }
}

/// Converts `range` to a half-open range.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

fn key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}
