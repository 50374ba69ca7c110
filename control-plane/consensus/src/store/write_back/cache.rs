//! A cache of the machine's reads from RocksDB. It describes the stored rows, which dirty rows may hide.
//!
//! It also receives the flushed rows that [`Machine::is_worth_caching`](crate::Machine::is_worth_caching) selects.
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use revoq_rows::Rows;

use super::rows::{DirtyRows, RowChange, RowVisitor};

/// The memory that a cached item takes in addition to its keys and values.
const ITEM_OVERHEAD_BYTES: usize = 128;
/// The size of the largest row or scan result that is cached.
pub(super) const ITEM_BYTES_MAX: usize = 4096;
/// Scan results take up to one part in this many of the cache.
const SCAN_SHARE: usize = 8;

/// Caches rows, the absence of rows, and the first rows of ranges.
pub(crate) struct ReadCache {
    /// Locked for one row at a time, so that prefetching can read it while an entry is applied. No other lock is
    /// taken meanwhile.
    pub(super) rows: Arc<Mutex<CachedRows>>,
    /// Hashes of the keys that were recently read from RocksDB, each in the slot that other bits select.
    missed: Vec<u8>,
    hasher: RandomState,
    /// By the start of the range. Valid until the next flush.
    scans: HashMap<Vec<u8>, ScannedRange>,
    scan_bytes: usize,
    bytes_max: usize,
}

/// The most recently used rows.
pub(super) struct CachedRows {
    rows: LruCache<Vec<u8>, Option<Vec<u8>>>,
    bytes: usize,
    bytes_max: usize,
}

impl CachedRows {
    fn new(bytes_max: usize) -> Self {
        Self { rows: LruCache::unbounded(), bytes: 0, bytes_max }
    }

    /// Returns `None` if the row is not cached, and `Some(None)` if RocksDB does not have it.
    pub(super) fn get(&mut self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.rows.get(key).map(Option::as_deref)
    }

    fn insert(&mut self, key: &[u8], value: Option<&[u8]>) {
        let bytes = item_bytes(key, value);
        if bytes > ITEM_BYTES_MAX {
            return;
        }
        self.bytes += bytes;
        if let Some(earlier) = self.rows.put(key.to_vec(), value.map(<[u8]>::to_vec)) {
            self.bytes -= item_bytes(key, earlier.as_deref());
        }
        while self.bytes > self.bytes_max
            && let Some((key, value)) = self.rows.pop_lru()
        {
            self.bytes -= item_bytes(&key, value.as_deref());
        }
    }

    /// Returns whether the row was cached.
    fn remove(&mut self, key: &[u8]) -> bool {
        self.rows.pop(key).inspect(|earlier| self.bytes -= item_bytes(key, earlier.as_deref())).is_some()
    }
}

/// The known part of a range.
struct ScannedRange {
    /// Every stored row before `until`, except rows that were hidden by a dirty row. Those stay hidden until
    /// the next flush, so a scan that is repeated after deleting its results does not read them again.
    rows: Rows,
    until: Vec<u8>,
}

impl ScannedRange {
    fn bytes(&self, from: &[u8]) -> usize {
        let rows = self.rows.iter().map(|(key, value)| item_bytes(key, Some(value)));
        item_bytes(from, Some(&self.until)) + rows.sum::<usize>()
    }

    /// Visits the rows before `to`, and extends the known part with the rows that it had to read.
    fn scan(
        &mut self,
        to: &[u8],
        dirty: &DirtyRows,
        read: impl FnOnce(&[u8], &mut RowVisitor<'_>) -> io::Result<()>,
        visit: &mut RowVisitor<'_>,
    ) -> io::Result<()> {
        self.rows.retain(|(key, _)| dirty.get(key).is_none());
        for (key, value) in &self.rows {
            if key.as_slice() >= to || !visit(key, value)? {
                return Ok(());
            }
        }
        if self.until.as_slice() >= to {
            return Ok(());
        }
        let start = self.until.clone();
        let mut bytes = self.bytes(&[]);
        let mut is_full = false;
        let mut wants_more = true;
        read(&start, &mut |key, value| {
            if !is_full && dirty.get(key).is_none() {
                bytes += item_bytes(key, Some(value));
                is_full = bytes > ITEM_BYTES_MAX;
                self.rows.extend((!is_full).then(|| (key.to_vec(), value.to_vec())));
            }
            if !is_full {
                self.until = [key, &[0]].concat();
            }
            wants_more = visit(key, value)?;
            Ok(wants_more)
        })?;
        if wants_more && !is_full {
            self.until = to.to_vec();
        }
        Ok(())
    }
}

impl ReadCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        let missed = vec![0; 1 << u16::BITS];
        let hasher = RandomState::new();
        Self {
            rows: Arc::new(Mutex::new(CachedRows::new(bytes_max - bytes_max / SCAN_SHARE))),
            missed,
            hasher,
            scans: HashMap::new(),
            scan_bytes: 0,
            bytes_max,
        }
    }

    /// Returns the memory in use.
    pub(super) fn bytes(&self) -> usize {
        self.rows.lock().bytes + self.scan_bytes
    }

    /// Calls `visit` with what RocksDB has for a key. Returns `None` if the row is not cached.
    pub(crate) fn visit<T>(&self, key: &[u8], visit: impl FnOnce(Option<&[u8]>) -> T) -> Option<T> {
        self.rows.lock().get(key).map(visit)
    }

    /// Returns whether RocksDB has the row, or `None` if that is not cached.
    pub(super) fn is_stored(&self, key: &[u8]) -> Option<bool> {
        self.visit(key, |value| value.is_some())
    }

    /// Records what RocksDB has for a key.
    pub(crate) fn insert(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.rows.lock().insert(key, value);
    }

    /// Like [`ReadCache::insert`], if the key was read recently. A connecting fleet reads most rows only once, and
    /// caching those costs as much as reading them.
    pub(crate) fn insert_if_repeated(&mut self, key: &[u8], value: Option<&[u8]>) {
        let [low, high, tag, ..] = self.hasher.hash_one(key).to_le_bytes();
        if std::mem::replace(&mut self.missed[usize::from(u16::from_le_bytes([low, high]))], tag) == tag {
            self.insert(key, value);
        }
    }

    /// Records that a row was flushed. It is added only if it was cached before, or is worth caching.
    pub(super) fn update(&mut self, key: &[u8], change: &RowChange) {
        let mut rows = self.rows.lock();
        let was_cached = rows.remove(key);
        if let RowChange::Put { value, is_worth_caching, .. } = change
            && (was_cached || *is_worth_caching)
        {
            rows.insert(key, Some(value.as_slice()));
        }
    }

    /// Visits the stored rows in `from..to`, but may skip those that `dirty` hides. `read` must visit the rows
    /// in RocksDB from its first argument up to `to`.
    pub(crate) fn scan(
        &mut self,
        Range { start: from, end: to }: Range<&[u8]>,
        dirty: &DirtyRows,
        read: impl FnOnce(&[u8], &mut RowVisitor<'_>) -> io::Result<()>,
        visit: &mut RowVisitor<'_>,
    ) -> io::Result<()> {
        let known = self.scans.remove_entry(from).inspect(|(_, range)| self.scan_bytes -= range.bytes(from));
        let (from, mut range) = known
            .unwrap_or_else(|| (from.to_vec(), ScannedRange { rows: Rows::new(), until: from.to_vec() }));
        range.scan(to, dirty, read, visit)?;
        self.scan_bytes += range.bytes(&from);
        self.scans.insert(from, range);
        if self.scan_bytes > self.bytes_max / SCAN_SHARE {
            self.clear_scans();
        }
        Ok(())
    }

    pub(super) fn clear_scans(&mut self) {
        self.scans.clear();
        self.scan_bytes = 0;
    }

    pub(super) fn clear(&mut self) {
        self.clear_scans();
        let mut rows = self.rows.lock();
        *rows = CachedRows::new(rows.bytes_max);
    }
}

pub(super) fn item_bytes(key: &[u8], value: Option<&[u8]>) -> usize {
    ITEM_OVERHEAD_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}
