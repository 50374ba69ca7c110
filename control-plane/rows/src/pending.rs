//! A write buffer that overlays a store.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, Range};

use crate::{ReadError, Reader, Rows, Write};

/// Uncommitted writes. They are kept in key order, so that the same changes always produce the same writes.
#[derive(Debug, Clone, Default)]
pub struct WriteBuffer {
    rows: BTreeMap<Vec<u8>, BufferedChange>,
}

#[derive(Debug, Clone)]
enum BufferedChange {
    Put(Vec<u8>),
    Delete,
    DeleteOnce,
}

impl BufferedChange {
    fn from_write(write: Write) -> (Vec<u8>, BufferedChange) {
        match write {
            Write::Put(key, value) => (key, BufferedChange::Put(value)),
            Write::Delete(key) => (key, BufferedChange::Delete),
            Write::DeleteOnce(key) => (key, BufferedChange::DeleteOnce),
        }
    }

    fn value(&self) -> Option<&Vec<u8>> {
        match self {
            BufferedChange::Put(value) => Some(value),
            BufferedChange::Delete | BufferedChange::DeleteOnce => None,
        }
    }
}

impl WriteBuffer {
    /// Sets a key to a value.
    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.rows.insert(key, BufferedChange::Put(value));
    }

    /// Deletes a key.
    pub fn delete(&mut self, key: Vec<u8>) {
        self.rows.insert(key, BufferedChange::Delete);
    }

    /// Deletes a key that was written exactly once. See [`Write::DeleteOnce`].
    pub fn delete_once(&mut self, key: Vec<u8>) {
        match self.rows.entry(key) {
            Entry::Vacant(entry) => _ = entry.insert(BufferedChange::DeleteOnce),
            // The put has not reached the store, so dropping it is enough.
            Entry::Occupied(entry) if matches!(entry.get(), BufferedChange::Put(_)) => _ = entry.remove(),
            Entry::Occupied(_) => {}
        }
    }

    /// Adds the writes in order.
    pub fn extend(&mut self, writes: Vec<Write>) {
        if self.rows.is_empty() && writes.is_sorted_by(|one, next| one.key() < next.key()) {
            // Fast path: sorted, distinct keys can be bulk-loaded without lookups.
            self.rows = writes.into_iter().map(BufferedChange::from_write).collect();
            return;
        }
        for write in writes {
            match write {
                Write::Put(key, value) => self.put(key, value),
                Write::Delete(key) => self.delete(key),
                Write::DeleteOnce(key) => self.delete_once(key),
            }
        }
    }

    /// Returns the value of `key` as if the pending writes had been applied to `store`.
    ///
    /// # Errors
    /// Fails if reading from `store` fails.
    pub fn get(&self, key: &[u8], store: &dyn Reader) -> Result<Option<Vec<u8>>, ReadError> {
        match self.rows.get(key) {
            Some(change) => Ok(change.value().cloned()),
            None => store.get(key),
        }
    }

    /// Returns up to `limit` rows in `from..to` as if the pending writes had been applied to `store`.
    ///
    /// # Errors
    /// Fails if reading from `store` fails.
    pub fn scan(&self, from: &[u8], to: &[u8], limit: usize, store: &dyn Reader) -> Result<Rows, ReadError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let changes = self.rows.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        let changes = changes.map(|(key, change)| (key.as_slice(), change.value().map(Cow::from)));
        scan_with_changes(store, from..to, limit, changes)
    }

    /// Returns the writes in key order.
    pub fn into_writes(self) -> impl Iterator<Item = Write> {
        self.rows.into_iter().map(|(key, change)| match change {
            BufferedChange::Put(value) => Write::Put(key, value),
            BufferedChange::Delete => Write::Delete(key),
            BufferedChange::DeleteOnce => Write::DeleteOnce(key),
        })
    }
}

/// Returns up to `limit` rows in `range` as if `changes` had been applied to `store`. `changes` must yield
/// each changed key of that range in order, with its value, or with `None` if it is deleted.
///
/// # Errors
/// Fails if reading from `store` fails.
pub fn scan_with_changes<'c>(
    store: &dyn Reader,
    range: Range<&[u8]>,
    limit: usize,
    mut changes: impl Iterator<Item = (&'c [u8], Option<Cow<'c, [u8]>>)>,
) -> Result<Rows, ReadError> {
    // The result ends no later than with the first `limit` puts.
    let mut changed = Vec::new();
    let mut puts = Rows::new();
    while puts.len() < limit
        && let Some((key, value)) = changes.next()
    {
        changed.push(key);
        puts.extend(value.map(|value| (key.to_vec(), value.into_owned())));
    }
    // Each deletion hides at most one stored row.
    let mut rows = store.scan(range.start, range.end, limit.saturating_add(changed.len() - puts.len()))?;
    if !changed.is_empty() {
        rows.retain(|(key, _)| changed.binary_search(&key.as_slice()).is_err());
        rows.append(&mut puts);
        rows.sort();
        rows.truncate(limit);
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::MemoryStore;

    fn put(key: &str) -> Write {
        Write::Put(key.into(), key.into())
    }

    #[test]
    fn pending_writes_overlay_stored_rows() {
        let mut store = MemoryStore::new();
        store.commit(&["b", "c", "d", "e"].map(put));
        let mut pending = WriteBuffer::default();
        pending.extend(vec![
            put("a"),
            Write::Delete("c".into()),
            put("da"),
            put("x"),
            Write::Delete("x".into()),
        ]);
        let keys = |from: &str, to: &str, limit| {
            let rows =
                pending.scan(from.as_bytes(), to.as_bytes(), limit, &store).expect("the read succeeds");
            rows.into_iter()
                .map(|(key, _)| String::from_utf8(key).expect("keys are UTF-8"))
                .collect::<Vec<_>>()
        };
        assert_eq!(pending.get(b"a", &store), Ok(Some(b"a".to_vec())));
        assert_eq!(pending.get(b"c", &store), Ok(None));
        assert_eq!(pending.get(b"d", &store), Ok(Some(b"d".to_vec())));
        assert_eq!(keys("", "z", 99), ["a", "b", "d", "da", "e"]);
        assert_eq!(keys("b", "da", 99), ["b", "d"]);
        assert_eq!(keys("", "z", 3), ["a", "b", "d"]);
        assert_eq!(keys("z", "a", 3), Vec::<String>::new());
    }

    #[test]
    fn delete_once_cancels_a_pending_put() {
        let mut pending = WriteBuffer::default();
        pending.extend(vec![
            put("a"),
            Write::DeleteOnce("a".into()),
            put("b"),
            Write::DeleteOnce("c".into()),
        ]);
        let writes: Vec<_> = pending.into_writes().collect();
        assert_eq!(writes, [put("b"), Write::DeleteOnce("c".into())]);
    }

    proptest! {
        /// A read through the buffer returns the same result as a read after the commit.
        #[test]
        fn buffered_reads_match_reads_after_commit(
            before in prop::collection::btree_set(0_u8..12, 0..12),
            changes in prop::collection::vec((0_u8..12, any::<bool>()), 0..12),
            (from, to, limit) in (0_u8..13, 0_u8..13, 0_usize..13),
        ) {
            let mut store = MemoryStore::new();
            store.commit(&before.iter().map(|key| Write::Put(vec![*key], vec![0])).collect::<Vec<_>>());
            let mut pending = WriteBuffer::default();
            let changes = changes.iter().map(|(key, puts)| match puts {
                true => Write::Put(vec![*key], vec![1]),
                false => Write::Delete(vec![*key]),
            });
            pending.extend(changes.collect());
            let rows = pending.scan(&[from], &[to], limit, &store);
            let row = pending.get(&[from], &store);
            store.commit(&pending.into_writes().collect::<Vec<_>>());
            prop_assert_eq!(rows, store.scan(&[from], &[to], limit));
            prop_assert_eq!(row, store.get(&[from]));
        }
    }
}
