//! The reader that a machine sees while it applies a batch.
use std::cell::RefCell;
use std::collections::HashMap;

use revoq_rows::{ReadError, Reader, Rows, Write, WriteBuffer};

use crate::reader::{get_row, scan_rows};
use crate::store::GroupStore;

/// Sizes are recorded only for values of at least this many bytes.
const LARGE_VALUE_BYTES: usize = 256;

/// Overlays pending writes on the stored rows.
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
    pub(crate) store: &'a GroupStore,
    pub(crate) sizes: RefCell<&'a mut StoredValueSizes>,
}

impl Reader for StoredRowReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let value = self.store.with_state(|db, family| get_row(db, family, key)).map_err(read_error)?;
        Ok(value.inspect(|value| self.sizes.borrow_mut().record(key, value)))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        let rows = self.store.with_state(|db, family| scan_rows(db, family, from, to, limit));
        let rows = rows.map_err(read_error)?;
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

#[expect(clippy::needless_pass_by_value, reason = "used as a map_err callback")]
fn read_error(error: std::io::Error) -> ReadError {
    ReadError(error.to_string())
}
