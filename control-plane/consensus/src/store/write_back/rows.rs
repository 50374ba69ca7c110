//! The changes that RocksDB does not have yet.
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use revoq_rows::Write;

use super::key::InlineKey;

/// The memory that a row takes in addition to its key and value, in a half-empty tree node.
const ROW_OVERHEAD_BYTES: usize = 224;

/// Receives keys and values in key order, until it returns false.
pub(crate) type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<bool> + 'a;

/// The latest change to each row. A clone takes constant time, and does not see later changes.
#[derive(Clone, Default)]
pub(crate) struct DirtyRows {
    changes: OrdMap<InlineKey, RowChange>,
    bytes: usize,
}

#[derive(Clone)]
pub(super) enum RowChange {
    /// Holds the machine's vector, because converting it to a slice would copy it.
    Put(Arc<Vec<u8>>),
    Delete,
    DeleteOnce,
}

impl RowChange {
    pub(super) fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Put(value) => Some(value),
            Self::Delete | Self::DeleteOnce => None,
        }
    }

    fn bytes(&self, key: &[u8]) -> usize {
        ROW_OVERHEAD_BYTES + key.len() + if let Self::Put(value) = self { value.capacity() } else { 0 }
    }
}

impl DirtyRows {
    /// Returns the memory in use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the most memory that adding `write` can take.
    pub(super) fn growth_max(write: &Write) -> usize {
        match write {
            Write::Put(key, value) => ROW_OVERHEAD_BYTES + key.len() + value.capacity(),
            Write::Delete(key) | Write::DeleteOnce(key) => ROW_OVERHEAD_BYTES + key.len(),
        }
    }

    /// Returns `None` if the row is unchanged, and `Some(None)` if it was deleted.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        if self.changes.is_empty() {
            return None;
        }
        self.changes.get(&InlineKey::new(key)).map(RowChange::value)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&InlineKey, &RowChange)> {
        self.changes.iter()
    }

    /// Adds a write, and returns whether it may have made a stored row obsolete. `is_unstored` returns true
    /// only for keys that RocksDB does not have.
    pub(super) fn add(&mut self, write: Write, is_unstored: impl FnOnce(&[u8]) -> bool) -> bool {
        match write {
            Write::Put(key, value) => self.insert(&key, RowChange::Put(Arc::new(value))),
            Write::Delete(key) => {
                if is_unstored(&key) {
                    self.remove(&key);
                    return false;
                }
                self.insert(&key, RowChange::Delete)
            }
            Write::DeleteOnce(key) => match self.remove(&key) {
                // The only put of this key never reached RocksDB.
                Some(RowChange::Put(_)) => false,
                earlier => self.insert(&key, earlier.unwrap_or(RowChange::DeleteOnce)),
            },
        }
    }

    /// Returns whether the row was unchanged before.
    fn insert(&mut self, key: &[u8], change: RowChange) -> bool {
        self.bytes += change.bytes(key);
        let earlier = self.changes.insert(InlineKey::new(key), change);
        earlier.inspect(|earlier| self.bytes -= earlier.bytes(key)).is_none()
    }

    fn remove(&mut self, key: &[u8]) -> Option<RowChange> {
        self.changes.remove(&InlineKey::new(key)).inspect(|earlier| self.bytes -= earlier.bytes(key))
    }

    /// Visits the rows in `from..to` that result from applying the changes to the stored rows. `stored` must
    /// visit the stored rows of that range. Neither side is read further than `visit` needs.
    pub(crate) fn merge(
        &self,
        (from, to): (&[u8], Option<&[u8]>),
        stored: impl FnOnce(&mut RowVisitor<'_>) -> io::Result<()>,
        visit: &mut RowVisitor<'_>,
    ) -> io::Result<()> {
        let end = to.map_or(Bound::Unbounded, |to| Bound::Excluded(InlineKey::new(to)));
        let mut changes =
            self.changes.range::<_, InlineKey>((Bound::Included(InlineKey::new(from)), end)).peekable();
        if changes.peek().is_none() {
            return stored(visit);
        }
        let mut bytes = Vec::new();
        // Visits the changes up to a stored row and then that row, or else all remaining changes.
        let mut advance = |row: Option<(&[u8], &[u8])>| -> io::Result<bool> {
            let until = row.map(|(key, _)| InlineKey::new(key));
            let is_due = |key: &InlineKey| until.as_ref().is_none_or(|until| key <= until);
            let mut is_hidden = false;
            while let Some((key, change)) = changes.next_if(|(key, _)| is_due(key)) {
                is_hidden = until.as_ref() == Some(key);
                let Some(value) = change.value() else { continue };
                bytes.clear();
                key.append_to(&mut bytes);
                if !visit(&bytes, value)? {
                    return Ok(false);
                }
            }
            row.filter(|_| !is_hidden).map_or(Ok(true), |(key, value)| visit(key, value))
        };
        let mut wants_more = true;
        stored(&mut |key, value| {
            wants_more = advance(Some((key, value)))?;
            Ok(wants_more)
        })?;
        if wants_more { advance(None).map(drop) } else { Ok(()) }
    }
}
