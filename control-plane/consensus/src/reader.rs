//! Reading the state, either directly or through a point-in-time snapshot.
use std::io;
use std::sync::Arc;

use revoq_rows::{ReadError, Reader};
use rocksdb::{DBAccess, DBRawIteratorWithThreadMode, ReadOptions, SnapshotWithThreadMode};
use self_cell::self_cell;

use crate::digest::Digest;
use crate::store::{
    ColumnFamilyHandle, Db, GroupStore, ROW, RocksDbHandle, StateMachineMetadata, change_key, row_key,
    state_meta_key,
};
use crate::types::{decode, io_error};

type Row = (Vec<u8>, Vec<u8>);

/// A point-in-time snapshot of the state. It pins that data in RocksDB, so do not hold it for longer than a
/// request.
pub struct StateReader {
    snapshot: OwnedRocksDbSnapshot,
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

impl StateReader {
    pub(crate) fn new(store: &GroupStore) -> io::Result<Self> {
        let snapshot = store.with_state_name(|name| {
            OwnedRocksDbSnapshot::try_new(Arc::clone(&store.shared.database), |database| {
                let missing = || io::Error::other(format!("column family {name} is missing"));
                let family = database.db.cf_handle(name).ok_or_else(missing)?;
                Ok::<_, io::Error>(BorrowedRocksDbSnapshot { snapshot: database.db.snapshot(), family })
            })
        })?;
        let mut reader = Self { snapshot, state_meta: StateMachineMetadata::default() };
        if let Some(row) = reader.raw(state_meta_key())? {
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
        let (from, to) = (change_key(after.saturating_add(1)), change_key(u64::MAX));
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
        self.each_uncached(&[ROW], &[ROW + 1], |key, value| visit(&key[1..], value))
    }

    /// Like [`StateReader::each_row`], but with raw keys starting at `from`, and including change rows and
    /// metadata.
    pub(crate) fn each_raw(
        &self,
        from: &[u8],
        visit: impl FnMut(&[u8], &[u8]) -> io::Result<bool>,
    ) -> io::Result<()> {
        self.each_uncached(from, &[u8::MAX], visit)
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
        self.raw(&row_key(key)).map_err(|e| ReadError(e.to_string()))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, ReadError> {
        let mut rows = Vec::new();
        self.each(&row_key(from), &row_key(to), |key, value| Ok(take_row(&mut rows, key, value, limit)))
            .map_err(|e| ReadError(e.to_string()))?;
        Ok(rows)
    }
}

/// Reads up to `limit` current rows of the machine in `from..to`.
pub(crate) fn scan_rows(
    db: &Db,
    family: &ColumnFamilyHandle<'_>,
    from: &[u8],
    to: &[u8],
    limit: usize,
) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    let iterator = db.raw_iterator_cf_opt(family, upper_bound(&row_key(to)));
    walk(iterator, &row_key(from), |key, value| Ok(take_row(&mut rows, key, value, limit)))?;
    Ok(rows)
}

fn take_row(rows: &mut Vec<Row>, key: &[u8], value: &[u8], limit: usize) -> bool {
    if rows.len() < limit {
        rows.push((key[1..].to_vec(), value.to_vec()));
    }
    rows.len() < limit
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
