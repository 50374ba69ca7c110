//! The readers that a machine sees while it applies an entry.
use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use revoq_rows::{ReadError, Reader, Rows, Write, WriteBuffer};
use rocksdb::ReadOptions;

use crate::machine::AnyMachine;
use crate::reader::{collect_rows, each_stored_row};
use crate::store::{
    ColumnFamilyHandle, Db, DirtyRows, GroupStore, PrefetchedRows, ReadCache, RowVisitor, row_key,
};

/// Sizes are recorded only for values of at least this many bytes.
const LARGE_VALUE_BYTES: usize = 256;

/// Reads a write-back store: first the dirty rows, then the prefetched and cached ones, and only then RocksDB.
pub(crate) struct WriteBackReader<'a> {
    pub(crate) store: &'a GroupStore,
    pub(crate) machine: &'a AnyMachine,
    pub(crate) dirty: DirtyRows,
    pub(crate) prefetched: &'a PrefetchedRows,
    /// Counts the existing rows that came from RocksDB.
    pub(crate) reads: &'a Cell<usize>,
    pub(crate) cache: RefCell<&'a mut ReadCache>,
    pub(crate) sizes: RefCell<&'a mut StoredValueSizes>,
}

impl Reader for WriteBackReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let mut found = None;
        self.visit(key, &mut |value| found = Some(value.to_vec()))?;
        Ok(found)
    }

    fn visit(&self, key: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<(), ReadError> {
        if let Some(value) = self.dirty.get(key) {
            value.into_iter().for_each(visit);
            return Ok(());
        }
        let mut visit_stored = |value: Option<&[u8]>| {
            if let Some(value) = value {
                self.sizes.borrow_mut().record(key, value);
                visit(value);
            }
        };
        let mut cache = self.cache.borrow_mut();
        if let Some(value) = self.prefetched.get(key) {
            self.reads.update(|reads| reads + usize::from(value.is_some()));
            if value.is_some() && self.machine.is_worth_caching(key) {
                cache.insert(key, value);
            }
            visit_stored(value);
            return Ok(());
        }
        if cache.visit(key, &mut visit_stored).is_some() {
            return Ok(());
        }
        let read = self.store.with_stored_row(key, |value| {
            self.reads.update(|reads| reads + usize::from(value.is_some()));
            if value.is_some() && self.machine.is_worth_caching(key) {
                cache.insert(key, value);
            } else {
                cache.insert_if_repeated(key, value);
            }
            visit_stored(value);
        });
        read.map_err(|error| ReadError(error.to_string()))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        let read = |from: &[u8], visit: &mut RowVisitor<'_>| {
            self.store.with_state(|db, family| each_stored_row(db, family, from..to, visit))
        };
        let stored =
            |visit: &mut RowVisitor<'_>| self.cache.borrow_mut().scan(from..to, &self.dirty, read, visit);
        let rows = collect_rows(from..to, limit, |visit| self.dirty.merge(from, Some(to), stored, visit))?;
        for (key, value) in &rows {
            self.sizes.borrow_mut().record(key, value);
        }
        Ok(rows)
    }
}

/// Reads a write-through store: overlays the batch's pending writes on the stored rows.
pub(crate) struct OverlayReader<'a> {
    pub(crate) pending: &'a WriteBuffer,
    pub(crate) stored: StoredRowReader<'a>,
}

impl Reader for OverlayReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.pending.get(key, &self.stored)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.pending.scan(from, to, limit, &self.stored)
    }
}

/// Reads the stored rows, without pending writes, and records their sizes.
pub(crate) struct StoredRowReader<'a> {
    db: &'a Db,
    family: &'a ColumnFamilyHandle<'a>,
    options: ReadOptions,
    sizes: RefCell<&'a mut StoredValueSizes>,
}

impl<'a> StoredRowReader<'a> {
    pub(crate) fn new(
        db: &'a Db,
        family: &'a ColumnFamilyHandle<'a>,
        sizes: &'a mut StoredValueSizes,
    ) -> Self {
        Self { db, family, options: ReadOptions::default(), sizes: RefCell::new(sizes) }
    }
}

impl Reader for StoredRowReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let value = self
            .db
            .get_pinned_cf_opt(self.family, row_key(key), &self.options)
            .map_err(|error| ReadError(error.into()))?
            .map(|value| value.to_vec());
        Ok(value.inspect(|value| self.sizes.borrow_mut().record(key, value)))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        let rows =
            collect_rows(from..to, limit, |visit| each_stored_row(self.db, self.family, from..to, visit))?;
        for (key, value) in &rows {
            self.sizes.borrow_mut().record(key, value);
        }
        Ok(rows)
    }
}

/// The sizes of the large stored values that a batch has read. Machines read a row before they replace or
/// delete it, so this tells how much space a write frees without another read.
#[derive(Default)]
pub(crate) struct StoredValueSizes(HashMap<Vec<u8>, usize>);

impl StoredValueSizes {
    fn record(&mut self, key: &[u8], value: &[u8]) {
        if value.len() >= LARGE_VALUE_BYTES {
            self.0.insert(key.to_vec(), value.len());
        }
    }

    /// Estimates the bytes of stored rows that `write` makes obsolete.
    pub(crate) fn freed_by(&self, write: &Write) -> usize {
        match write {
            Write::Put(key, _) => self.0.get(key).copied().unwrap_or(0),
            Write::Delete(key) | Write::DeleteOnce(key) => {
                key.len() + self.0.get(key).copied().unwrap_or(LARGE_VALUE_BYTES / 2)
            }
        }
    }
}
