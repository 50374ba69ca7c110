//! The row changes of one entry, on top of the stored rows.
//!
//! [`RowOverlay`] produces the same writes as a [`revoq_rows::WriteBuffer`], but uses the layout of
//! [`crate::keys`]. Each table of each tenant has its own map, in which keys mostly compare as integers.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use revoq_rows::{ReadError, Reader, Rows, Write, decode_row, encode, scan_with_changes};

use crate::records::QueueRow;

/// Enough for each table letter to have its own hint.
const HINTS: usize = 32;

pub(crate) struct RowOverlay<'a> {
    store: &'a dyn Reader,
    tables: Vec<ChangedTable>,
    /// The index in `tables` of each prefix.
    by_prefix: BTreeMap<Vec<u8>, usize>,
    /// For each table letter, the index that was found last.
    hints: [Cell<usize>; HINTS],
}

struct ChangedTable {
    prefix: Vec<u8>,
    rows: BTreeMap<SortKey<'static>, RowChange>,
}

/// A row key. Within one table, it sorts as its bytes do.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SortKey<'k> {
    /// The first 16 bytes after the table's prefix, padded with zeros.
    head: (u64, u64),
    bytes: Cow<'k, [u8]>,
}

enum RowChange {
    Put(Vec<u8>),
    /// Every message changes the row of its queue, so that row is encoded only when its bytes are needed.
    PutQueue(Box<QueueRow>),
    Delete,
    DeleteOnce,
}

impl<'a> RowOverlay<'a> {
    pub(crate) fn new(store: &'a dyn Reader) -> RowOverlay<'a> {
        RowOverlay { store, tables: Vec::new(), by_prefix: BTreeMap::new(), hints: Default::default() }
    }

    /// Passes the value of a row to `parse`, without copying it. `parse` must not read other rows.
    pub(crate) fn read<T>(
        &self,
        key: &[u8],
        parse: impl FnMut(&[u8]) -> Result<T, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        self.resolve(key, self.change(key), parse)
    }

    pub(crate) fn queue(&self, key: &[u8]) -> Result<Option<QueueRow>, ReadError> {
        match self.change(key) {
            Some(RowChange::PutQueue(row)) => Ok(Some(QueueRow::clone(row))),
            change => self.resolve(key, change, |bytes| decode_row(key, bytes)),
        }
    }

    /// Whether the table that contains `key` is known to have no changes.
    pub(crate) fn is_table_unchanged(&self, key: &[u8]) -> bool {
        self.find_table(table_prefix(key)).is_none()
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.entry(key).insert_entry(RowChange::Put(value));
    }

    pub(crate) fn put_queue(&mut self, key: Vec<u8>, row: QueueRow) {
        match self.entry(key).or_insert(RowChange::Delete) {
            RowChange::PutQueue(pending) => **pending = row,
            change => *change = RowChange::PutQueue(Box::new(row)),
        }
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) {
        self.entry(key).insert_entry(RowChange::Delete);
    }

    /// See [`Write::DeleteOnce`].
    pub(crate) fn delete_once(&mut self, key: Vec<u8>) {
        match self.entry(key) {
            Entry::Vacant(entry) => _ = entry.insert(RowChange::DeleteOnce),
            // The put has not reached the store, so dropping it is enough.
            Entry::Occupied(entry) if entry.get().value().is_some() => _ = entry.remove(),
            Entry::Occupied(_) => {}
        }
    }

    /// Returns the writes in key order.
    pub(crate) fn into_writes(mut self) -> Vec<Write> {
        let mut writes = Vec::with_capacity(self.tables.iter().map(|table| table.rows.len()).sum());
        for index in self.by_prefix.into_values() {
            let rows = std::mem::take(&mut self.tables[index].rows);
            writes.extend(rows.into_iter().map(|(key, change)| change.into_write(key.bytes.into_owned())));
        }
        writes
    }

    fn resolve<T>(
        &self,
        key: &[u8],
        change: Option<&RowChange>,
        mut parse: impl FnMut(&[u8]) -> Result<T, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        if let Some(change) = change {
            return change.value().map(|bytes| parse(&bytes)).transpose();
        }
        let mut parsed = None;
        self.store.visit(key, &mut |bytes| parsed = Some(parse(bytes)))?;
        parsed.transpose()
    }

    fn change<'k>(&'k self, key: &'k [u8]) -> Option<&'k RowChange> {
        let prefix = table_prefix(key);
        self.rows(self.find_table(prefix)?).get(&SortKey::new(key.into(), prefix.len()))
    }

    /// Shortens the lifetime of a table's keys, so that they can be compared with a borrowed key.
    fn rows(&self, table: usize) -> &BTreeMap<SortKey<'_>, RowChange> {
        &self.tables[table].rows
    }

    fn entry(&mut self, key: Vec<u8>) -> Entry<'_, SortKey<'static>, RowChange> {
        let prefix = table_prefix(&key);
        let index = self.find_table(prefix).unwrap_or_else(|| {
            self.by_prefix.insert(prefix.to_vec(), self.tables.len());
            self.tables.push(ChangedTable { prefix: prefix.to_vec(), rows: BTreeMap::new() });
            self.tables.len() - 1
        });
        let table = &mut self.tables[index];
        table.rows.entry(SortKey::new(key.into(), table.prefix.len()))
    }

    fn find_table(&self, prefix: &[u8]) -> Option<usize> {
        let hint = &self.hints[prefix.last().map_or(0, |letter| usize::from(*letter) % HINTS)];
        if self.tables.get(hint.get()).is_none_or(|table| table.prefix != prefix) {
            hint.set(*self.by_prefix.get(prefix)?);
        }
        Some(hint.get())
    }
}

impl Reader for RowOverlay<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        match self.change(key) {
            Some(change) => Ok(change.value().map(Cow::into_owned)),
            None => self.store.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        if from >= to {
            return Ok(Vec::new());
        }
        let first = table_prefix(from);
        let tables = self.by_prefix.range::<[u8], _>((Bound::Included(first), Bound::Excluded(to)));
        let changes = tables.flat_map(|(prefix, index)| {
            let start = if prefix == first { from } else { prefix.as_slice() };
            self.rows(*index).range(SortKey::new(start.into(), prefix.len())..)
        });
        let changes = changes.map(|(key, change)| (&*key.bytes, change.value()));
        scan_with_changes(self.store, from..to, limit, changes.take_while(|(key, _)| *key < to))
    }
}

impl<'k> SortKey<'k> {
    fn new(bytes: Cow<'k, [u8]>, prefix_len: usize) -> SortKey<'k> {
        let word = |at: usize| {
            let rest = bytes.get(at..).unwrap_or_default();
            match rest.first_chunk() {
                Some(word) => u64::from_be_bytes(*word),
                None => rest.iter().rev().fold(0, |word, byte| (word >> 8) | (u64::from(*byte) << 56)),
            }
        };
        SortKey { head: (word(prefix_len), word(prefix_len + 8)), bytes }
    }
}

impl RowChange {
    fn value(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            RowChange::Put(value) => Some(value.into()),
            RowChange::PutQueue(row) => Some(encode(&**row).into()),
            RowChange::Delete | RowChange::DeleteOnce => None,
        }
    }

    fn into_write(self, key: Vec<u8>) -> Write {
        match self {
            RowChange::Put(value) => Write::Put(key, value),
            RowChange::PutQueue(row) => Write::Put(key, encode(&*row)),
            RowChange::Delete => Write::Delete(key),
            RowChange::DeleteOnce => Write::DeleteOnce(key),
        }
    }
}

/// Returns a key up to and including its table letter, or all of it if it has none. Keys with different
/// prefixes sort as their prefixes do.
fn table_prefix(key: &[u8]) -> &[u8] {
    key.iter().position(|byte| *byte == 0).and_then(|end| key.get(..end + 2)).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use revoq_rows::{MemoryStore, WriteBuffer};

    use super::*;
    use crate::Position;

    /// Keys with and without a table, which differ at the boundaries of [`SortKey::head`].
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let start = prop::sample::select(vec!["", "t", "\0Q", "t\0M", "t\0Q", "tt\0Q"]);
        let zeros = prop::sample::select(vec![0_usize, 7, 15]);
        (start, zeros, prop::collection::vec(0_u8..2, 0..3))
            .prop_map(|(start, zeros, end)| [start.as_bytes(), &[0; 15][..zeros], &end[..]].concat())
    }

    proptest! {
        #[test]
        fn reads_and_writes_equal_those_of_a_write_buffer(
            stored in prop::collection::vec(key(), 0..40),
            steps in prop::collection::vec((0_u8..4, key(), key(), key(), 0_usize..6), 0..80),
        ) {
            let row = |number| QueueRow::new(Position(number), Position::START);
            let mut store = MemoryStore::new();
            stored.into_iter().for_each(|key| store.commit(&[Write::Put(key, encode(&row(0)))]));
            let mut overlay = RowOverlay::new(&store);
            let mut expected = WriteBuffer::default();
            for (number, (kind, key, from, to, limit)) in (1..).zip(steps) {
                match kind {
                    0 => overlay.delete(key.clone()),
                    1 => overlay.delete_once(key.clone()),
                    2 => overlay.put(key.clone(), encode(&row(number))),
                    _ => overlay.put_queue(key.clone(), row(number)),
                }
                match kind {
                    0 => expected.delete(key),
                    1 => expected.delete_once(key),
                    _ => expected.put(key, encode(&row(number))),
                }
                let value = expected.get(&from, &store)?;
                prop_assert_eq!(&overlay.get(&from)?, &value);
                prop_assert_eq!(overlay.queue(&from)?.map(|row| encode(&row)), value);
                prop_assert_eq!(overlay.scan(&from, &to, limit), expected.scan(&from, &to, limit, &store));
            }
            prop_assert_eq!(overlay.into_writes(), expected.into_writes().collect::<Vec<_>>());
        }
    }
}
