//! The state as it would be after a dry run.

use std::sync::Arc;

use revoq_rows::{ReadError, Reader, Rows, WriteBuffer};

/// A snapshot with writes that are not committed.
pub(crate) struct ProposedState<'a> {
    current: &'a dyn Reader,
    writes: Arc<WriteBuffer>,
}

impl ProposedState<'_> {
    pub(crate) fn new(current: &dyn Reader, writes: Arc<WriteBuffer>) -> ProposedState<'_> {
        ProposedState { current, writes }
    }
}

impl Reader for ProposedState<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.writes.get(key, self.current)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.writes.scan(from, to, limit, self.current)
    }
}
