//! Rows in memory that are cheap to load by the million.

use std::sync::atomic::{AtomicUsize, Ordering};

use revoq_rows::{ReadError, Reader, Rows, WriteBuffer};

/// Rows with distinct keys, in key order.
pub(super) struct SortedRows(pub(super) Rows);

impl Reader for SortedRows {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        Ok(self.0.binary_search_by_key(&key, |row| &row.0).ok().map(|index| self.0[index].1.clone()))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        let rest = &self.0[self.0.partition_point(|row| row.0.as_slice() < from)..];
        Ok(rest.iter().take_while(|row| row.0.as_slice() < to).take(limit).cloned().collect())
    }
}

/// Uncommitted writes on top of other rows. It counts the rows that are read.
pub(super) struct Overlay<'a, R> {
    pub(super) writes: WriteBuffer,
    below: &'a R,
    rows_read: AtomicUsize,
}

impl<'a, R> Overlay<'a, R> {
    pub(super) fn new(below: &'a R) -> Overlay<'a, R> {
        Overlay { writes: WriteBuffer::default(), below, rows_read: AtomicUsize::new(0) }
    }

    pub(super) fn rows_read(&self) -> usize {
        self.rows_read.load(Ordering::Relaxed)
    }
}

impl<R: Reader> Reader for Overlay<'_, R> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.rows_read.fetch_add(1, Ordering::Relaxed);
        self.writes.get(key, self.below)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        let rows = self.writes.scan(from, to, limit, self.below)?;
        self.rows_read.fetch_add(rows.len(), Ordering::Relaxed);
        Ok(rows)
    }
}
