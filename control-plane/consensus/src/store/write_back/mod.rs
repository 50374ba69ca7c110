//! The write-back buffer: applied rows stay in memory, so that short-lived rows never reach RocksDB.
//!
//! A flush *freezes* the dirty rows, writes them in one batch with the applied index, the digest and the
//! membership, and then *retires* them. Entries are applied on top of the frozen rows meanwhile. RocksDB
//! always holds the exact state at some index, and the Raft log restores the rest after a crash.
//!
//! A reader combines a clone of the dirty rows with a RocksDB snapshot. During a flush, the snapshot may
//! already contain those rows, which gives the same result.
mod cache;
mod filter;
mod key;
mod prefetch;
mod rows;

use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use revoq_rows::Write;
use rocksdb::WriteBatch;

use super::{
    GroupStore, ROW, StateMachineMetadata, StoreTuning, put_membership, put_state_meta, without_wal,
};
use crate::blocking::blocking_if_heavy;
use crate::machine::AnyMachine;
use crate::types::Membership;
use cache::CachedRows;
pub(crate) use cache::ReadCache;
pub(crate) use prefetch::PrefetchedRows;
pub(crate) use rows::{DirtyRows, RowVisitor};
use rows::{RowChange, RowChanges};

/// The state of a group's write-back buffer. See [`Budget::write_back`](crate::Budget::write_back).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteBackUsage {
    /// The memory of the rows that RocksDB does not have yet.
    pub dirty_bytes: usize,
    /// An upper bound on the memory that readers keep in use.
    pub pinned_bytes: usize,
    /// The memory of the cached reads.
    pub cached_bytes: usize,
    /// The number of flushes.
    pub flushes: u64,
    /// The number of puts and deletions that have reached RocksDB.
    pub flushed_rows: u64,
    /// The number of rows that were looked up by key and found in RocksDB, because they were not in memory.
    pub read_rows: u64,
}

/// The buffer of one group. It stays empty in a write-through store.
pub(super) struct WriteBackBuffer {
    /// Its lock is held while an entry is applied, and to freeze or retire rows. It is taken first.
    cache: Mutex<ReadCache>,
    /// The rows of `cache`, for prefetching.
    cached_rows: Arc<Mutex<CachedRows>>,
    /// See [`WriteBackUsage::read_rows`].
    read_rows: AtomicU64,
    /// Locked while rows are written. Holds the number of flushes whose rows RocksDB has.
    written: Mutex<u64>,
    /// Never locked while the machine runs or rows are read from or written to RocksDB.
    published: Mutex<Published>,
    /// The sum of the sizes of all [`PinnedState`]s.
    pinned_bytes: Arc<AtomicUsize>,
    bytes_max: usize,
    /// The limit for all versions of the dirty rows together.
    versions_bytes_max: usize,
}

#[derive(Default)]
struct Published {
    /// `None` if RocksDB has every applied entry.
    dirty: Option<DirtyState>,
    /// The version of `dirty` that is being flushed.
    frozen: Option<DirtyState>,
    /// The clone of `dirty` that readers share. Without readers, `dirty` is changed in place.
    pinned: Weak<PinnedState>,
    cached_bytes: usize,
    flushes: u64,
    flushed_rows: u64,
}

/// The effects of the entries since the last flush.
#[derive(Clone, Default)]
pub(crate) struct DirtyState {
    pub(crate) rows: DirtyRows,
    pub(crate) state_meta: StateMachineMetadata,
    /// The membership, if it has changed.
    membership: Option<Arc<Membership>>,
}

/// A version of the buffer that readers hold.
pub(crate) struct PinnedState {
    pub(crate) dirty: DirtyState,
    pinned_bytes: Arc<AtomicUsize>,
}

impl Drop for PinnedState {
    fn drop(&mut self) {
        self.pinned_bytes.fetch_sub(self.dirty.rows.bytes(), Ordering::Relaxed);
    }
}

impl WriteBackBuffer {
    pub(super) fn new(tuning: &StoreTuning) -> Self {
        let cache = ReadCache::new(tuning.budget.read_cache_bytes());
        Self {
            cached_rows: Arc::clone(&cache.rows),
            cache: Mutex::new(cache),
            read_rows: AtomicU64::new(0),
            written: Mutex::default(),
            published: Mutex::default(),
            pinned_bytes: Arc::default(),
            bytes_max: tuning.buffer_bytes(),
            versions_bytes_max: (2 * tuning.buffer_bytes()).max(tuning.budget.memory / 8),
        }
    }

    /// Returns the current limit for the dirty rows. It shrinks to zero as readers hold on to earlier
    /// versions.
    fn limit(&self) -> usize {
        self.versions_bytes_max.saturating_sub(self.pinned_bytes.load(Ordering::Relaxed)).min(self.bytes_max)
    }

    /// Counts the result of a read from RocksDB.
    pub(super) fn count_read(&self, value: Option<&[u8]>) {
        self.read_rows.fetch_add(value.is_some().into(), Ordering::Relaxed);
    }

    fn dirty_bytes(&self) -> usize {
        self.published.lock().dirty.as_ref().map_or(0, |dirty| dirty.rows.bytes())
    }
}

impl GroupStore {
    /// Returns exclusive access to the buffer, after waiting for a running entry.
    pub(crate) fn write_back(&self) -> WriteBackGuard<'_> {
        let buffer = &self.buffer;
        let wait = || blocking_if_heavy(buffer.dirty_bytes(), || buffer.cache.lock());
        WriteBackGuard {
            store: self,
            cache: buffer.cache.try_lock().unwrap_or_else(wait),
            prefetched: PrefetchedRows::default(),
        }
    }

    /// Returns the buffer's contents, and the result of calling `snapshot` while they are current.
    pub(crate) fn pin<S>(&self, snapshot: impl FnOnce() -> S) -> (Option<Arc<PinnedState>>, S) {
        if !self.shared.tuning.budget.write_back {
            return (None, snapshot());
        }
        let mut published = self.buffer.published.lock();
        let pinned = published.pinned.upgrade().or_else(|| {
            let dirty = published.dirty.clone()?;
            let pinned_bytes = Arc::clone(&self.buffer.pinned_bytes);
            pinned_bytes.fetch_add(dirty.rows.bytes(), Ordering::Relaxed);
            let pinned = Arc::new(PinnedState { dirty, pinned_bytes });
            published.pinned = Arc::downgrade(&pinned);
            Some(pinned)
        });
        (pinned, snapshot())
    }

    /// Like [`WriteBackGuard::flush`], but entries can be applied meanwhile.
    pub(crate) fn flush_buffer(&self) -> io::Result<()> {
        // Either call may find rows that another thread froze. For the second, that was after this call began.
        self.flush_frozen()?;
        self.write_back().freeze();
        self.flush_frozen()
    }

    /// Writes and retires the frozen rows, if there are any.
    pub(crate) fn flush_frozen(&self) -> io::Result<()> {
        if let Some((flushes, frozen)) = self.write_frozen()? {
            self.write_back().retire(flushes, &frozen);
        }
        Ok(())
    }

    /// Ensures that RocksDB has the frozen rows. Returns them, with the number of earlier flushes.
    fn write_frozen(&self) -> io::Result<Option<(u64, DirtyState)>> {
        let mut written = self.buffer.written.lock();
        let published = self.buffer.published.lock();
        let (flushes, Some(frozen)) = (published.flushes, published.frozen.clone()) else { return Ok(None) };
        drop(published);
        if *written <= flushes {
            self.write_rows(&frozen)?;
            *written = flushes + 1;
        }
        Ok(Some((flushes, frozen)))
    }

    fn write_rows(&self, dirty: &DirtyState) -> io::Result<()> {
        self.with_state(|db, family| {
            let mut batch = WriteBatch::with_capacity_bytes(dirty.rows.bytes());
            dirty.rows.active.for_each(&[ROW], |key, change| match change {
                RowChange::Put { value, .. } => batch.put_cf(family, key, value.as_slice()),
                RowChange::Delete => batch.delete_cf(family, key),
                RowChange::DeleteOnce => batch.single_delete_cf(family, key),
            });
            if let Some(membership) = &dirty.membership {
                put_membership(&mut batch, family, membership)?;
            }
            put_state_meta(&mut batch, family, &dirty.state_meta)?;
            db.write_opt(batch, &without_wal()).map_err(|error| self.shared.database.failed(error))
        })
    }

    /// Returns whether RocksDB lacks an applied entry.
    pub(crate) fn is_dirty(&self) -> bool {
        self.buffer.published.lock().dirty.is_some()
    }

    pub(crate) fn write_back_usage(&self) -> WriteBackUsage {
        let Published { cached_bytes, flushes, flushed_rows, .. } = *self.buffer.published.lock();
        let pinned_bytes = self.buffer.pinned_bytes.load(Ordering::Relaxed);
        WriteBackUsage {
            dirty_bytes: self.buffer.dirty_bytes(),
            pinned_bytes,
            cached_bytes,
            flushes,
            flushed_rows,
            read_rows: self.buffer.read_rows.load(Ordering::Relaxed),
        }
    }
}

/// While it exists, nothing else changes the buffer, or a stored row that the buffer does not hide.
pub(crate) struct WriteBackGuard<'a> {
    store: &'a GroupStore,
    pub(crate) cache: MutexGuard<'a, ReadCache>,
    pub(crate) prefetched: PrefetchedRows,
}

impl WriteBackGuard<'_> {
    /// Returns the dirty rows. Drop them before [`WriteBackGuard::commit`], or it has to copy tree nodes.
    pub(crate) fn rows(&self) -> DirtyRows {
        self.store.buffer.published.lock().dirty.as_ref().map_or_default(|dirty| dirty.rows.clone())
    }

    /// Adopts prefetched rows, unless they are outdated.
    pub(crate) fn use_prefetched(&mut self, rows: PrefetchedRows) {
        if self.store.buffer.published.lock().flushes <= rows.flushes {
            self.prefetched = rows;
        }
    }

    /// Makes the effects of one entry visible to readers. Returns the sum of `freed_by` over the writes that
    /// may have made a stored row obsolete.
    pub(crate) fn commit(
        &mut self,
        writes: Vec<Write>,
        state_meta: &StateMachineMetadata,
        membership: Option<&Membership>,
        freed_by: impl Fn(&Write) -> usize,
        machine: &AnyMachine,
    ) -> io::Result<usize> {
        let buffer = &self.store.buffer;
        let growth = writes.iter().map(DirtyRows::growth_max).sum::<usize>();
        let limit = buffer.limit();
        // The running flush may make enough room.
        for flush in [Self::flush_frozen, Self::flush] {
            if buffer.dirty_bytes() + growth > limit {
                flush(self)?;
            }
        }
        self.look_up_deleted(&writes)?;
        let mut freed = 0;
        let extend = |mut dirty: DirtyState| {
            for write in writes {
                let bytes = freed_by(&write);
                let is_unstored = match &write {
                    Write::Put(key, _) => {
                        machine.is_written_once(key) || self.prefetched.get(key) == Some(None)
                    }
                    Write::Delete(key) => self.cache.is_stored(key) == Some(false),
                    Write::DeleteOnce(_) => false,
                };
                let is_worth_caching = matches!(&write, Write::Put(key, _) if machine.is_worth_caching(key));
                if dirty.rows.add(write, is_unstored, is_worth_caching) {
                    freed += bytes;
                }
            }
            let membership = membership.cloned().map(Arc::new).or(dirty.membership);
            DirtyState { rows: dirty.rows, state_meta: state_meta.clone(), membership }
        };
        if growth > limit {
            // The buffer was just flushed, so the entry can bypass it.
            let dirty = blocking_if_heavy(growth, || extend(DirtyState::default()));
            buffer.published.lock().frozen = Some(dirty);
            blocking_if_heavy(growth, || self.flush_frozen())?;
        } else {
            let mut published = buffer.published.lock();
            published.pinned = Weak::new();
            published.dirty = Some(extend(published.dirty.take().unwrap_or_default()));
            published.cached_bytes = self.cache.bytes();
        }
        Ok(freed)
    }

    /// Caches whether RocksDB has the dirty rows that `writes` delete. If not, they need no tombstone.
    fn look_up_deleted(&mut self, writes: &[Write]) -> io::Result<()> {
        let rows = self.rows();
        for write in writes {
            if let Write::Delete(key) = write
                && rows.may_hide_stored_row(key)
                && self.cache.is_stored(key).is_none()
            {
                self.store.with_stored_row(key, |value| self.cache.insert(key, value))?;
            }
        }
        Ok(())
    }

    /// Writes the buffer to RocksDB. That alone does not make it durable: see [`GroupStore::flush_state`].
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.flush_frozen()?;
        self.freeze();
        self.flush_frozen()
    }

    /// Empties the buffer and the cache, before the stored rows are replaced.
    pub(super) fn reset(&mut self) -> io::Result<()> {
        // A flush adds rows to the cache, so it comes first.
        self.flush()?;
        self.cache.clear();
        Ok(())
    }

    /// Freezes the rows while there is room for the entries that are applied during their flush. If it returns
    /// true, [`GroupStore::flush_frozen`] should follow.
    pub(crate) fn freeze_if_nearly_full(&mut self) -> bool {
        let buffer = &self.store.buffer;
        buffer.dirty_bytes() > buffer.limit() / 3 * 2 && self.freeze()
    }

    /// Returns false if there is nothing to flush, or earlier rows are still frozen.
    fn freeze(&mut self) -> bool {
        let Published { dirty: Some(dirty), frozen: frozen @ None, .. } =
            &mut *self.store.buffer.published.lock()
        else {
            return false;
        };
        *frozen = Some(dirty.clone());
        dirty.rows.frozen = std::mem::take(&mut dirty.rows.active);
        true
    }

    fn flush_frozen(&mut self) -> io::Result<()> {
        blocking_if_heavy(self.store.buffer.dirty_bytes(), || {
            self.store.write_frozen()?.inspect(|(flushes, frozen)| self.retire(*flushes, frozen));
            Ok(())
        })
    }

    /// Removes the frozen rows that followed this many flushes, unless another thread has done so.
    fn retire(&mut self, flushes: u64, frozen: &DirtyState) {
        if self.store.buffer.published.lock().flushes != flushes {
            return;
        }
        self.prefetched = PrefetchedRows::default();
        self.cache.clear_scans();
        frozen.rows.active.for_each(&[], |key, change| self.cache.update(key, change));
        let mut published = self.store.buffer.published.lock();
        published.dirty.take_if(|dirty| {
            dirty.rows.frozen = RowChanges::default();
            dirty.state_meta.applied == frozen.state_meta.applied
        });
        published.frozen = None;
        published.pinned = Weak::new();
        published.cached_bytes = self.cache.bytes();
        published.flushes += 1;
        published.flushed_rows += frozen.rows.active.len() as u64;
    }
}
