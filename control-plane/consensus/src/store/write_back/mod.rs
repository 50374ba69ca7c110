//! The write-back buffer: applied rows stay in memory, so that short-lived rows never reach RocksDB.
//!
//! A flush writes all dirty rows in one batch with the applied index, the digest and the membership. RocksDB
//! therefore always holds the exact state at some index, and the Raft log restores the rest after a crash.
//!
//! A reader combines a clone of the dirty rows with a RocksDB snapshot. During a flush, the snapshot may
//! already contain those rows, which gives the same result.
mod cache;
mod key;
mod rows;

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use revoq_rows::Write;
use rocksdb::WriteBatch;

use super::{
    GroupStore, ROW, StateMachineMetadata, StoreTuning, put_membership, put_state_meta, without_wal,
};
use crate::blocking::blocking_if_heavy;
use crate::types::Membership;
pub(crate) use cache::ReadCache;
use rows::RowChange;
pub(crate) use rows::{DirtyRows, RowVisitor};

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
}

/// The buffer of one group. It stays empty in a write-through store.
pub(super) struct WriteBackBuffer {
    /// Its lock is held while an entry is applied and during a flush, and is taken before `published`.
    cache: Mutex<ReadCache>,
    /// Never locked while the machine runs or rows are read from or written to RocksDB.
    published: Mutex<Published>,
    /// The sum of the sizes of all [`PinnedState`]s.
    pinned_bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

#[derive(Default)]
struct Published {
    /// `None` if RocksDB has every applied entry.
    dirty: Option<DirtyState>,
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
        Self {
            cache: Mutex::new(ReadCache::new(tuning.budget.read_cache_bytes())),
            published: Mutex::default(),
            pinned_bytes: Arc::default(),
            bytes_max: tuning.buffer_bytes(),
        }
    }

    /// Returns the current limit for the dirty rows. It shrinks to zero as readers hold on to earlier
    /// versions, so that all versions together take about twice `bytes_max` at most.
    fn limit(&self) -> usize {
        (2 * self.bytes_max).saturating_sub(self.pinned_bytes.load(Ordering::Relaxed)).min(self.bytes_max)
    }

    fn dirty_bytes(&self) -> usize {
        self.published.lock().dirty.as_ref().map_or(0, |dirty| dirty.rows.bytes())
    }
}

impl GroupStore {
    /// Returns exclusive access to the buffer, after waiting for a running flush or entry.
    pub(crate) fn write_back(&self) -> WriteBackGuard<'_> {
        let buffer = &self.buffer;
        let wait = || blocking_if_heavy(buffer.dirty_bytes(), || buffer.cache.lock());
        WriteBackGuard { store: self, cache: buffer.cache.try_lock().unwrap_or_else(wait) }
    }

    /// Returns the buffer's contents, and the result of calling `snapshot` while they are current.
    pub(crate) fn pin<S>(&self, snapshot: impl FnOnce() -> S) -> (Option<Arc<PinnedState>>, S) {
        if !self.shared.tuning.budget.write_back {
            return (None, snapshot());
        }
        let mut published = self.buffer.published.lock();
        let pinned = published.pinned.upgrade().or_else(|| {
            let (dirty, pinned_bytes) = (published.dirty.clone()?, Arc::clone(&self.buffer.pinned_bytes));
            pinned_bytes.fetch_add(dirty.rows.bytes(), Ordering::Relaxed);
            let pinned = Arc::new(PinnedState { dirty, pinned_bytes });
            published.pinned = Arc::downgrade(&pinned);
            Some(pinned)
        });
        (pinned, snapshot())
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
        }
    }
}

/// While it exists, nothing else changes the buffer or the stored rows.
pub(crate) struct WriteBackGuard<'a> {
    store: &'a GroupStore,
    pub(crate) cache: MutexGuard<'a, ReadCache>,
}

impl WriteBackGuard<'_> {
    /// Returns the dirty rows. Drop them before [`WriteBackGuard::commit`], or it has to copy tree nodes.
    pub(crate) fn rows(&self) -> DirtyRows {
        self.store.buffer.published.lock().dirty.as_ref().map(|dirty| dirty.rows.clone()).unwrap_or_default()
    }

    /// Makes the effects of one entry visible to readers. Returns the sum of `freed_by` over the writes that
    /// may have made a stored row obsolete.
    pub(crate) fn commit(
        &mut self,
        writes: Vec<Write>,
        state_meta: &StateMachineMetadata,
        membership: Option<&Membership>,
        freed_by: impl Fn(&Write) -> usize,
    ) -> io::Result<usize> {
        let buffer = &self.store.buffer;
        let (growth, limit) = (writes.iter().map(DirtyRows::growth_max).sum::<usize>(), buffer.limit());
        if buffer.dirty_bytes() + growth > limit {
            self.flush()?;
        }
        self.look_up_deleted(&writes)?;
        let mut freed = 0;
        let extend = |mut dirty: DirtyState| {
            for write in writes {
                let bytes = freed_by(&write);
                if dirty.rows.add(write, |key| self.cache.get(key) == Some(None)) {
                    freed += bytes;
                }
            }
            let membership = membership.cloned().map(Arc::new).or(dirty.membership);
            DirtyState { rows: dirty.rows, state_meta: state_meta.clone(), membership }
        };
        if growth > limit {
            // The buffer was just flushed, so the entry can bypass it.
            let dirty = blocking_if_heavy(growth, || extend(DirtyState::default()));
            blocking_if_heavy(growth, || self.write(&dirty))?;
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
                && matches!(rows.get(key), Some(Some(_)))
                && self.cache.get(key).is_none()
            {
                self.store.with_stored_row(key, |value| self.cache.insert(key, value))?;
            }
        }
        Ok(())
    }

    /// Writes the buffer to RocksDB. That alone does not make it durable: see [`GroupStore::flush_state`].
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let Some(dirty) = self.store.buffer.published.lock().dirty.clone() else { return Ok(()) };
        blocking_if_heavy(dirty.rows.bytes(), move || self.write(&dirty))
    }

    /// Empties the buffer and the cache, before the stored rows are replaced.
    pub(super) fn reset(&mut self) -> io::Result<()> {
        self.cache.clear();
        self.flush()
    }

    /// Writes `dirty`, which includes all of the buffer, and empties the buffer.
    fn write(&mut self, dirty: &DirtyState) -> io::Result<()> {
        let mut count = 0;
        self.cache.clear_scans();
        let written = self.store.with_state(|db, family| {
            let (mut batch, mut raw_key) = (WriteBatch::with_capacity_bytes(dirty.rows.bytes()), vec![ROW]);
            for (key, change) in dirty.rows.iter() {
                raw_key.truncate(1);
                key.append_to(&mut raw_key);
                match change {
                    RowChange::Put(value) => batch.put_cf(family, &raw_key, value.as_slice()),
                    RowChange::Delete => batch.delete_cf(family, &raw_key),
                    RowChange::DeleteOnce => batch.single_delete_cf(family, &raw_key),
                }
                self.cache.update(&raw_key[1..], change.value());
                count += 1;
            }
            if let Some(membership) = &dirty.membership {
                put_membership(&mut batch, family, membership)?;
            }
            put_state_meta(&mut batch, family, &dirty.state_meta)?;
            db.write_opt(batch, &without_wal()).map_err(|error| self.store.shared.database.failed(error))
        });
        written.inspect_err(|_| self.cache.clear())?;
        let mut published = self.store.buffer.published.lock();
        (published.dirty, published.pinned) = (None, Weak::new());
        published.cached_bytes = self.cache.bytes();
        published.flushes += 1;
        published.flushed_rows += count;
        Ok(())
    }
}
