//! A reader that sees the pending batch on top of the stored rows.
use revoq_rows::{Pending, ReadError, Reader, Rows};

use crate::reader::{get_row, scan_rows};
use crate::store::GroupStore;

/// Overlays pending writes on the stored rows.
pub(crate) struct Overlay<'a> {
    pub(crate) pending: &'a Pending,
    pub(crate) store: &'a GroupStore,
}

impl Reader for Overlay<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.pending.get(key, self.store)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.pending.scan(from, to, limit, self.store)
    }
}

/// Reads the stored rows, without pending writes.
impl Reader for GroupStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.with_state(|db, family| get_row(db, family, key)).map_err(read_error)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.with_state(|db, family| scan_rows(db, family, from, to, limit)).map_err(read_error)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "used as a map_err callback")]
fn read_error(error: std::io::Error) -> ReadError {
    ReadError(error.to_string())
}
