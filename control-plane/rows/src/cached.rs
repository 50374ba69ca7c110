//! Caches reads, for commands that read the same rows once per item.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use crate::{ReadError, Reader, Rows};

/// The cache is cleared when it exceeds this size.
const BYTES_MAX: usize = 1024 * 1024;
/// The approximate memory of an entry, without its key and value.
const ENTRY_OVERHEAD: usize = 64;
/// Larger scans are not cached, because they are rarely repeated.
const SCAN_BYTES_MAX: usize = 32 * 1024;

/// The bounds and the limit of a scan.
type ScanRequest = (Vec<u8>, Vec<u8>, usize);

/// A reader that remembers the result of each `get` and of small scans, including absent rows.
pub struct CachedReader<'a> {
    reader: &'a dyn Reader,
    rows: RefCell<HashMap<Vec<u8>, Option<Vec<u8>>>>,
    scans: RefCell<HashMap<ScanRequest, Rows>>,
    bytes: Cell<usize>,
}

impl<'a> CachedReader<'a> {
    /// Wraps a reader with an empty cache.
    pub fn new(reader: &'a dyn Reader) -> CachedReader<'a> {
        CachedReader { reader, rows: RefCell::default(), scans: RefCell::default(), bytes: Cell::new(0) }
    }

    fn reserve(&self, bytes: usize) {
        if self.bytes.get() > BYTES_MAX {
            self.rows.borrow_mut().clear();
            self.scans.borrow_mut().clear();
            self.bytes.set(0);
        }
        self.bytes.set(self.bytes.get() + ENTRY_OVERHEAD + bytes);
    }
}

impl Reader for CachedReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        if let Some(value) = self.rows.borrow().get(key) {
            return Ok(value.clone());
        }
        let value = self.reader.get(key)?;
        self.reserve(key.len() + value.as_ref().map_or(0, Vec::len));
        self.rows.borrow_mut().insert(key.to_vec(), value.clone());
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        let request = (from.to_vec(), to.to_vec(), limit);
        if let Some(rows) = self.scans.borrow().get(&request) {
            return Ok(rows.clone());
        }
        let rows = self.reader.scan(from, to, limit)?;
        let bytes: usize = rows.iter().map(|(key, value)| ENTRY_OVERHEAD + key.len() + value.len()).sum();
        if bytes <= SCAN_BYTES_MAX {
            self.reserve(from.len() + to.len() + bytes);
            self.scans.borrow_mut().insert(request, rows.clone());
        }
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts reads. Every key but `absent` is its own value.
    #[derive(Default)]
    struct CountingReader(Cell<usize>);

    impl Reader for CountingReader {
        fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
            self.0.set(self.0.get() + 1);
            Ok((key != b"absent").then(|| key.to_vec()))
        }

        fn scan(&self, _: &[u8], _: &[u8], limit: usize) -> Result<Rows, ReadError> {
            self.0.set(self.0.get() + 1);
            Ok(vec![(Vec::new(), Vec::new()); limit])
        }
    }

    #[test]
    fn a_row_is_read_once_until_the_cache_is_full() {
        let store = CountingReader::default();
        let cached = CachedReader::new(&store);
        for _ in 0..3 {
            assert_eq!((cached.get(b"a"), cached.get(b"absent")), (Ok(Some(b"a".to_vec())), Ok(None)));
        }
        assert_eq!(store.0.get(), 2);
        for key in [&vec![0; BYTES_MAX / 2][..], b"b", b"a"] {
            assert_eq!(cached.get(key), Ok(Some(key.to_vec())));
        }
        assert_eq!((store.0.get(), cached.rows.borrow().len()), (5, 2));
    }

    #[test]
    fn only_small_scans_are_cached() {
        let store = CountingReader::default();
        let cached = CachedReader::new(&store);
        for (limit, reads) in [(1, 1), (2, 2), (1, 2), (1_000, 3), (1_000, 4)] {
            assert_eq!(cached.scan(b"a", b"b", limit).map(|rows| rows.len()), Ok(limit));
            assert_eq!(store.0.get(), reads);
        }
    }
}
