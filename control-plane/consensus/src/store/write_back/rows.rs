//! The changes that RocksDB does not have yet.
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use revoq_rows::Write;

use super::filter::KeyFilter;
use super::key::InlineKey;

/// The memory that a row takes in addition to its key and value, in a half-empty tree node.
const ROW_OVERHEAD_BYTES: usize = 224;

/// Receives keys and values in key order, until it returns false.
pub(crate) type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<bool> + 'a;

/// The latest change to each row. A clone takes constant time, and does not see later changes.
#[derive(Clone, Default)]
pub(crate) struct DirtyRows {
    pub(super) active: RowChanges,
    /// Earlier changes, which are being flushed.
    pub(super) frozen: RowChanges,
}

#[derive(Clone, Default)]
pub(super) struct RowChanges {
    changes: OrdMap<InlineKey, RowChange>,
    /// `None` until the first change.
    keys: Option<Arc<KeyFilter>>,
    bytes: usize,
}

#[derive(Clone)]
pub(super) enum RowChange {
    Put {
        /// The machine's vector, because converting it to a slice would copy it.
        value: Arc<Vec<u8>>,
        /// Whether the row is known to hide no earlier value, so that deleting it needs no tombstone.
        is_new: bool,
        /// Whether the row moves to the cache when it is flushed.
        is_worth_caching: bool,
    },
    Delete,
    DeleteOnce,
}

impl RowChange {
    pub(super) fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Put { value, .. } => Some(value),
            Self::Delete | Self::DeleteOnce => None,
        }
    }

    fn bytes(&self, key: &[u8]) -> usize {
        ROW_OVERHEAD_BYTES + key.len() + if let Self::Put { value, .. } = self { value.capacity() } else { 0 }
    }
}

impl DirtyRows {
    /// Returns the memory in use.
    pub(super) fn bytes(&self) -> usize {
        self.active.bytes + self.frozen.bytes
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
        self.active.get(key).or_else(|| self.frozen.get(key))
    }

    /// Whether only RocksDB can tell if deleting this short-lived row needs a tombstone.
    pub(super) fn may_hide_stored_row(&self, key: &[u8]) -> bool {
        matches!(self.active.change(key), Some(RowChange::Put { is_new: false, .. }))
            && self.frozen.get(key).is_none()
    }

    /// Adds a write, and returns whether it may have made a stored row obsolete. `is_unstored` is true
    /// only if RocksDB does not have the row.
    pub(super) fn add(&mut self, write: Write, is_unstored: bool, is_worth_caching: bool) -> bool {
        let Self { active, frozen } = self;
        let is_new = |key: &[u8]| is_unstored && frozen.get(key).is_none();
        match write {
            Write::Put(key, value) => active.insert(
                &key,
                RowChange::Put { value: Arc::new(value), is_new: is_new(&key), is_worth_caching },
            ),
            Write::Delete(key) => {
                let earlier = active.remove(&key);
                let hides_nothing =
                    is_new(&key) || matches!(earlier, Some(RowChange::Put { is_new: true, .. }));
                !hides_nothing && active.insert(&key, RowChange::Delete) && earlier.is_none()
            }
            Write::DeleteOnce(key) => match active.remove(&key) {
                // The only put of this key never reached RocksDB.
                Some(RowChange::Put { .. }) => false,
                earlier => active.insert(&key, earlier.unwrap_or(RowChange::DeleteOnce)),
            },
        }
    }

    /// Returns the first key of a range that follows this many active or frozen changes, if there is one.
    pub(crate) fn key_after(&self, from: &[u8], to: &[u8], changes: usize) -> Option<Vec<u8>> {
        let range = InlineKey::new(from)..InlineKey::new(to);
        let keys = [&self.active, &self.frozen].map(|rows| rows.changes.range(range.clone()).nth(changes));
        let mut bytes = Vec::new();
        keys.into_iter().flatten().map(|(key, _)| key).min()?.append_to(&mut bytes);
        Some(bytes)
    }

    /// Visits the rows in a range that result from applying the changes to the stored rows. `stored` must
    /// visit the stored rows of that range. Neither side is read further than `visit` needs.
    pub(crate) fn merge(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        stored: impl FnOnce(&mut RowVisitor<'_>) -> io::Result<()>,
        visit: &mut RowVisitor<'_>,
    ) -> io::Result<()> {
        self.active.merge(from, to, |visit| self.frozen.merge(from, to, stored, visit), visit)
    }
}

impl RowChanges {
    /// See [`DirtyRows::get`].
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.change(key).map(RowChange::value)
    }

    fn change(&self, key: &[u8]) -> Option<&RowChange> {
        if !self.keys.as_ref()?.may_contain(key) {
            return None;
        }
        self.changes.get(&InlineKey::new(key))
    }

    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Visits the changes in order. Each key starts with `prefix`.
    pub(super) fn for_each(&self, prefix: &[u8], mut visit: impl FnMut(&[u8], &RowChange)) {
        let mut bytes = prefix.to_vec();
        for (key, change) in &self.changes {
            bytes.truncate(prefix.len());
            key.append_to(&mut bytes);
            visit(&bytes, change);
        }
    }

    /// Returns whether the row was unchanged before.
    fn insert(&mut self, key: &[u8], change: RowChange) -> bool {
        self.bytes += change.bytes(key);
        self.keys.get_or_insert_default().insert(key);
        let earlier = self.changes.insert(InlineKey::new(key), change);
        earlier.inspect(|earlier| self.bytes -= earlier.bytes(key)).is_none()
    }

    fn remove(&mut self, key: &[u8]) -> Option<RowChange> {
        self.keys.as_ref().filter(|keys| keys.may_contain(key))?;
        self.changes.remove(&InlineKey::new(key)).inspect(|earlier| self.bytes -= earlier.bytes(key))
    }

    fn merge(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        stored: impl FnOnce(&mut RowVisitor<'_>) -> io::Result<()>,
        visit: &mut RowVisitor<'_>,
    ) -> io::Result<()> {
        if self.changes.is_empty() {
            return stored(visit);
        }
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
