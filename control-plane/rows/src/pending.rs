//! A write buffer that overlays a store.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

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

    /// Like [`WriteBuffer::put`], but copies the value, into the memory of a pending value if there is one.
    pub fn put_copy(&mut self, key: Vec<u8>, value: &[u8]) {
        match self.rows.entry(key).or_insert(BufferedChange::Delete) {
            BufferedChange::Put(pending) => value.clone_into(pending),
            change => *change = BufferedChange::Put(value.to_vec()),
        }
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
        Ok(self.get_borrowed(key, store)?.map(Cow::into_owned))
    }

    /// Like [`WriteBuffer::get`], but does not copy a pending value.
    ///
    /// # Errors
    /// Fails if reading from `store` fails.
    pub fn get_borrowed(&self, key: &[u8], store: &dyn Reader) -> Result<Option<Cow<'_, [u8]>>, ReadError> {
        match self.rows.get(key) {
            Some(change) => Ok(change.value().map(Cow::from)),
            None => Ok(store.get(key)?.map(Cow::from)),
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
        // Each change hides at most one stored row, so one extra row per change is enough.
        let stored = store.scan(from, to, limit.saturating_add(changes.clone().count()))?;
        let mut changes = changes.peekable();
        if changes.peek().is_none() {
            return Ok(stored);
        }
        let mut rows: BTreeMap<_, _> = stored.into_iter().collect();
        for (key, change) in changes {
            match change.value() {
                Some(value) => rows.insert(key.clone(), value.clone()),
                None => rows.remove(key),
            };
        }
        Ok(rows.into_iter().take(limit).collect())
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
