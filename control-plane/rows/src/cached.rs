//! Caches point reads, for commands that read the same rows once per item.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use crate::{ReadError, Reader, Rows};

/// The cache is cleared when it exceeds this size.
const BYTES_MAX: usize = 1024 * 1024;
/// The approximate memory of an entry, without its key and value.
const ENTRY_OVERHEAD: usize = 64;

/// A reader that remembers the result of each `get`, including absent rows.
pub struct CachedReader<'a> {
    reader: &'a dyn Reader,
    rows: RefCell<HashMap<Vec<u8>, Option<Vec<u8>>>>,
    bytes: Cell<usize>,
}

impl<'a> CachedReader<'a> {
    /// Wraps a reader with an empty cache.
    pub fn new(reader: &'a dyn Reader) -> CachedReader<'a> {
        CachedReader { reader, rows: RefCell::default(), bytes: Cell::new(0) }
    }
}

impl Reader for CachedReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let mut rows = self.rows.borrow_mut();
        if let Some(value) = rows.get(key) {
            return Ok(value.clone());
        }
        if self.bytes.get() > BYTES_MAX {
            rows.clear();
            self.bytes.set(0);
        }
        let value = self.reader.get(key)?;
        self.bytes.set(self.bytes.get() + ENTRY_OVERHEAD + key.len() + value.as_ref().map_or(0, Vec::len));
        rows.insert(key.to_vec(), value.clone());
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.reader.scan(from, to, limit)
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

        fn scan(&self, _: &[u8], _: &[u8], _: usize) -> Result<Rows, ReadError> {
            unreachable!("the test does not scan")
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
}
