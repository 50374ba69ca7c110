//! Reading the state, either directly or through a point-in-time snapshot.
use std::io;
use std::ops::Range;
use std::sync::Arc;

use revoq_rows::{ReadError, Reader};
use rocksdb::{DBAccess, DBRawIteratorWithThreadMode, ReadOptions, SnapshotWithThreadMode};
use self_cell::self_cell;

use crate::digest::Digest;
use crate::store::{
    ColumnFamilyHandle, Db, GroupStore, PinnedState, ROW, RocksDbHandle, RowVisitor, StateMachineMetadata,
    change_key, row_key, state_meta_key,
};
use crate::types::{decode, io_error};

type Row = (Vec<u8>, Vec<u8>);

/// A point-in-time snapshot of the state. It pins that data in RocksDB, so do not hold it for longer than a
/// request.
pub struct StateReader {
    snapshot: OwnedRocksDbSnapshot,
    /// The applied changes that `snapshot` may lack.
    buffered: Option<Arc<PinnedState>>,
    state_meta: StateMachineMetadata,
}

self_cell!(
    struct OwnedRocksDbSnapshot {
        owner: Arc<RocksDbHandle>,
        #[not_covariant]
        dependent: BorrowedRocksDbSnapshot,
    }
);

struct BorrowedRocksDbSnapshot<'a> {
    snapshot: SnapshotWithThreadMode<'a, Db>,
    family: ColumnFamilyHandle<'a>,
}

impl OwnedRocksDbSnapshot {
    fn of(store: &GroupStore) -> io::Result<Self> {
        store.with_state_name(|name| {
            Self::try_new(Arc::clone(&store.shared.database), |database| {
                let missing = || io::Error::other(format!("column family {name} is missing"));
                let family = database.db.cf_handle(name).ok_or_else(missing)?;
                Ok(BorrowedRocksDbSnapshot { snapshot: database.db.snapshot(), family })
            })
        })
    }
}

impl StateReader {
    pub(crate) fn new(store: &GroupStore) -> io::Result<Self> {
        let (buffered, snapshot) = store.pin(|| OwnedRocksDbSnapshot::of(store));
        Self::from_parts(snapshot?, buffered)
    }

    /// Flushes the write-back buffer, and returns a state that is entirely in RocksDB.
    pub(crate) fn flushed(store: &GroupStore) -> io::Result<Self> {
        store.write_back().flush()?;
        Self::from_parts(OwnedRocksDbSnapshot::of(store)?, None)
    }

    fn from_parts(snapshot: OwnedRocksDbSnapshot, buffered: Option<Arc<PinnedState>>) -> io::Result<Self> {
        let mut reader = Self { snapshot, buffered, state_meta: StateMachineMetadata::default() };
        if let Some(buffered) = &reader.buffered {
            reader.state_meta = buffered.dirty.state_meta.clone();
        } else if let Some(row) = reader.raw(state_meta_key())? {
            reader.state_meta = decode(&row)?;
        }
        Ok(reader)
    }

    /// Returns the index of the last command applied to this state.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.state_meta.index()
    }

    /// Returns the digest of this state, which is the same on every replica at the same index.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.state_meta.digest
    }

    pub(crate) fn state_meta(&self) -> &StateMachineMetadata {
        &self.state_meta
    }

    /// Returns up to `limit` change rows after index `after`.
    pub(crate) fn changes(&self, after: u64, limit: usize) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let from = change_key(after.saturating_add(1));
        let to = change_key(u64::MAX);
        let mut changes = Vec::new();
        self.each(&from, &to, |key, value| {
            let index =
                key[1..].try_into().map_err(|_| io::Error::other("a change row has a malformed key"))?;
            changes.push((u64::from_be_bytes(index), value.to_vec()));
            Ok(changes.len() < limit)
        })?;
        Ok(changes)
    }

    /// Calls `visit` for each row of the machine in key order, until it returns false.
    ///
    /// # Errors
    /// Fails if `visit` fails or the store cannot be read.
    pub fn each_row(&self, mut visit: impl FnMut(&[u8], &[u8]) -> io::Result<bool>) -> io::Result<()> {
        let stored = |visit: &mut RowVisitor<'_>| {
            self.each_uncached(&[ROW], &[ROW + 1], |key, value| visit(&key[1..], value))
        };
        self.merge(&[], None, stored, &mut visit)
    }

    /// Like [`StateReader::each_row`], but with raw keys starting at `from`, and including change rows and
    /// metadata. The reader must come from [`StateReader::flushed`].
    pub(crate) fn each_raw(
        &self,
        from: &[u8],
        visit: impl FnMut(&[u8], &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        assert!(self.buffered.is_none(), "raw rows are read only from a flushed state");
        self.each_uncached(from, &[u8::MAX], visit)
    }

    fn merge(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        stored: impl FnOnce(&mut RowVisitor<'_>) -> io::Result<()>,
        visit: &mut RowVisitor<'_>,
    ) -> io::Result<()> {
        match &self.buffered {
            Some(buffered) => buffered.dirty.rows.merge(from, to, stored, visit),
            None => stored(visit),
        }
    }

    fn scan_at_once(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, ReadError> {
        let stored = |visit: &mut RowVisitor<'_>| {
            self.each(&row_key(from), &row_key(to), |key, value| visit(&key[1..], value))
        };
        collect_rows(from..to, limit, |visit| self.merge(from, Some(to), stored, visit))
    }

    fn raw(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.snapshot
            .with_dependent(|_, pinned| pinned.snapshot.get_cf(&pinned.family, key))
            .map_err(io_error)
    }

    fn each(
        &self,
        from: &[u8],
        to: &[u8],
        visit: impl FnMut(&[u8], &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        self.each_with(upper_bound(to), from, visit)
    }

    /// Like [`StateReader::each`], for a bulk read that must not evict the working set from the cache.
    fn each_uncached(
        &self,
        from: &[u8],
        to: &[u8],
        visit: impl FnMut(&[u8], &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        let mut options = upper_bound(to);
        options.fill_cache(false);
        self.each_with(options, from, visit)
    }

    fn each_with(
        &self,
        options: ReadOptions,
        from: &[u8],
        visit: impl FnMut(&[u8], &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        self.snapshot.with_dependent(|_, pinned| {
            walk(pinned.snapshot.raw_iterator_cf_opt(&pinned.family, options), from, visit)
        })
    }
}

impl Reader for StateReader {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        if let Some(value) = self.buffered.as_ref().and_then(|buffered| buffered.dirty.rows.get(key)) {
            return Ok(value.map(<[u8]>::to_vec));
        }
        self.raw(&row_key(key)).map_err(|e| ReadError(e.to_string()))
    }

    /// RocksDB may have received the buffered rows after the snapshot, and then skips each of them until it finds a row
    /// that the snapshot has. It is therefore given no more of the range than the buffered rows leave open.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, ReadError> {
        let Some(buffered) = self.buffered.as_ref().filter(|_| from < to && limit < usize::MAX) else {
            return self.scan_at_once(from, to, limit);
        };
        let mut rows = Vec::new();
        let mut from = from.to_vec();
        let mut changes = limit;
        while rows.len() < limit {
            let end = buffered.dirty.rows.key_after(&from, to, changes);
            rows.append(&mut self.scan_at_once(&from, end.as_deref().unwrap_or(to), limit - rows.len())?);
            let Some(end) = end else { break };
            from = end;
            changes = changes.saturating_mul(2);
        }
        Ok(rows)
    }
}

/// Visits the rows of the machine in `range` that RocksDB has now.
pub(crate) fn each_stored_row(
    db: &Db,
    family: &ColumnFamilyHandle<'_>,
    range: Range<&[u8]>,
    visit: &mut RowVisitor<'_>,
) -> io::Result<()> {
    let iterator = db.raw_iterator_cf_opt(family, upper_bound(&row_key(range.end)));
    walk(iterator, &row_key(range.start), |key, value| visit(&key[1..], value))
}

/// Returns the first `limit` rows that `scan` visits in `range`.
pub(crate) fn collect_rows(
    range: Range<&[u8]>,
    limit: usize,
    scan: impl FnOnce(&mut RowVisitor<'_>) -> io::Result<()>,
) -> Result<Vec<Row>, ReadError> {
    let mut rows = Vec::new();
    if !range.is_empty() && limit > 0 {
        scan(&mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            Ok(rows.len() < limit)
        })
        .map_err(|error| ReadError(error.to_string()))?;
    }
    Ok(rows)
}

/// Calls `visit` for each row starting at `from`, until it returns false.
pub(crate) fn walk<D: DBAccess>(
    mut rows: DBRawIteratorWithThreadMode<'_, D>,
    from: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> io::Result<bool>,
) -> io::Result<()> {
    rows.seek(from);
    while let Some((key, value)) = rows.item() {
        if !visit(key, value)? {
            return Ok(());
        }
        rows.next();
    }
    rows.status().map_err(io_error)
}

pub(crate) fn upper_bound(to: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(to);
    options
}
