//! The state as it would be after a dry run.

use std::sync::Arc;

use revoq_rows::{ReadError, Reader, Rows, Write, WriteBuffer};

/// A snapshot with writes that are not committed.
pub(super) struct ProposedState<'a> {
    current: &'a dyn Reader,
    writes: Arc<WriteBuffer>,
}

impl ProposedState<'_> {
    pub(super) fn new(current: &dyn Reader, proposed: Vec<Write>) -> ProposedState<'_> {
        let mut writes = WriteBuffer::default();
        writes.extend(proposed);
        ProposedState::shared(current, Arc::new(writes))
    }

    pub(super) fn shared(current: &dyn Reader, writes: Arc<WriteBuffer>) -> ProposedState<'_> {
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
