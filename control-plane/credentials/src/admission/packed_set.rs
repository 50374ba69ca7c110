//! Sets for the parts of a view that grow with the fleet, such as the denied set.
//!
//! Entries are packed into sorted, immutable chunks. Clones share the chunks, and a change copies one chunk.
//!
//! A fingerprint itself determines whether it starts a chunk. Two sets therefore have equal chunks wherever
//! their entries are equal, so a snapshot can share them with the view that it replaces. Chunk sizes also keep
//! their distribution as the set grows, so the allocator can reuse freed chunks.

use std::sync::Arc;

use imbl::OrdMap;

use crate::ids::Fingerprint;

/// The mean number of entries per chunk.
const CHUNK_LEN_MEAN: u8 = 32;
/// Bounds the cost of a change, even if a tenant chooses its certificates by their fingerprints.
const CHUNK_LEN_MAX: usize = 256;

/// A value with its key. The value should have an alignment of one, so that there is no padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PackedEntry<V> {
    pub(crate) fingerprint: Fingerprint,
    pub(crate) value: V,
}

/// Entries by fingerprint. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct PackedSet<V> {
    /// Keyed by their first fingerprint. Chunks are never empty and do not overlap.
    chunks: OrdMap<Fingerprint, Arc<[PackedEntry<V>]>>,
    len: usize,
}

impl<V: Copy + PartialEq> PackedSet<V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get<T: From<PackedEntry<V>>>(&self, fingerprint: &Fingerprint) -> Option<T> {
        let (_, chunk) = self.chunks.get_prev(fingerprint)?;
        Some(chunk[search(chunk, fingerprint).ok()?].into())
    }

    /// Adds or replaces an entry.
    pub(crate) fn insert(&mut self, entry: impl Into<PackedEntry<V>>) {
        let entry = entry.into();
        let chunk = self.take_chunk_at(&entry.fingerprint).or_else(|| {
            let first = self.chunks.get_min()?.0;
            self.take_chunk_at(&first)
        });
        let chunk = chunk.as_deref().unwrap_or_default();
        let (before, after) = match search(chunk, &entry.fingerprint) {
            Ok(at) => (&chunk[..at], &chunk[at + 1..]),
            Err(at) => chunk.split_at(at),
        };
        self.store(&[before, &[entry], after].concat());
    }

    pub(crate) fn remove(&mut self, fingerprint: &Fingerprint) {
        let Some(chunk) = self.take_chunk_at(fingerprint) else { return };
        match search(&chunk, fingerprint) {
            Ok(0) => {
                let previous = self.take_chunk_at(fingerprint);
                self.store(&[previous.as_deref().unwrap_or_default(), &chunk[1..]].concat());
            }
            Ok(at) => self.store(&[&chunk[..at], &chunk[at + 1..]].concat()),
            Err(_) => self.add_chunk(chunk),
        }
    }

    /// Removes the last chunk that starts at or before `fingerprint`.
    fn take_chunk_at(&mut self, fingerprint: &Fingerprint) -> Option<Arc<[PackedEntry<V>]>> {
        let first = *self.chunks.get_prev(fingerprint)?.0;
        let chunk = self.chunks.remove(&first)?;
        self.len -= chunk.len();
        Some(chunk)
    }

    /// Adds sorted entries that overlap no chunk.
    fn store(&mut self, entries: &[PackedEntry<V>]) {
        for run in entries.chunk_by(|_, next| !starts_chunk(&next.fingerprint)) {
            let parts = run.len().div_ceil(CHUNK_LEN_MAX);
            for chunk in run.chunks(run.len().div_ceil(parts)) {
                self.add_chunk(chunk.into());
            }
        }
    }

    fn add_chunk(&mut self, chunk: Arc<[PackedEntry<V>]>) {
        debug_assert!((1..=CHUNK_LEN_MAX).contains(&chunk.len()), "the cost of a change is bounded");
        debug_assert!(chunk.is_sorted_by(|a, b| a.fingerprint < b.fingerprint), "a search finds every entry");
        debug_assert!(
            chunk
                .last()
                .and_then(|last| self.chunks.get_prev(&last.fingerprint))
                .and_then(|(_, other)| other.last())
                .is_none_or(|before| before.fingerprint < chunk[0].fingerprint),
            "chunks do not overlap"
        );
        self.len += chunk.len();
        self.chunks.insert(chunk[0].fingerprint, chunk);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &PackedEntry<V>> {
        self.chunks.values().flat_map(|chunk| chunk.iter())
    }
}

impl<V> Default for PackedSet<V> {
    fn default() -> PackedSet<V> {
        PackedSet { chunks: OrdMap::new(), len: 0 }
    }
}

impl<V: Copy + PartialEq> PartialEq for PackedSet<V> {
    fn eq(&self, other: &PackedSet<V>) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

/// Builds a set. It accepts entries in any order, but only ascending fingerprints are fast and share chunks.
#[derive(Debug)]
pub(crate) struct PackedSetBuilder<V> {
    previous: PackedSet<V>,
    set: PackedSet<V>,
    /// The next chunk, which follows all entries in `set`.
    pending: Vec<PackedEntry<V>>,
    highest: Option<Fingerprint>,
}

impl<V: Copy + PartialEq> PackedSetBuilder<V> {
    /// Starts an empty set that will share its unchanged chunks with `previous`.
    pub(crate) fn new(previous: PackedSet<V>) -> PackedSetBuilder<V> {
        PackedSetBuilder { previous, set: PackedSet::default(), pending: Vec::new(), highest: None }
    }

    pub(crate) fn insert(&mut self, entry: impl Into<PackedEntry<V>>) {
        let entry = entry.into();
        if Some(entry.fingerprint) <= self.highest {
            self.flush();
            return self.set.insert(entry);
        }
        if starts_chunk(&entry.fingerprint) || self.pending.len() == CHUNK_LEN_MAX {
            self.flush();
        }
        self.highest = Some(entry.fingerprint);
        self.pending.push(entry);
    }

    pub(crate) fn remove(&mut self, fingerprint: &Fingerprint) {
        self.flush();
        self.set.remove(fingerprint);
    }

    pub(crate) fn finish(mut self) -> PackedSet<V> {
        self.flush();
        self.set
    }

    fn flush(&mut self) {
        let Some(first) = self.pending.first() else { return };
        let chunk = match self.previous.chunks.get(&first.fingerprint) {
            Some(chunk) if chunk[..] == self.pending[..] => Arc::clone(chunk),
            _ => self.pending.as_slice().into(),
        };
        self.set.add_chunk(chunk);
        self.pending.clear();
    }
}

fn starts_chunk(fingerprint: &Fingerprint) -> bool {
    fingerprint.0[31].is_multiple_of(CHUNK_LEN_MEAN)
}

fn search<V>(chunk: &[PackedEntry<V>], fingerprint: &Fingerprint) -> Result<usize, usize> {
    chunk.binary_search_by(|entry| entry.fingerprint.cmp(fingerprint))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::admission::packed_denial::PackedDenial;
    use crate::event::Denial;
    use crate::ids::Millis;
    use crate::state::{RevocationReason, State};

    type DeniedSet = PackedSet<PackedDenial>;

    fn denial(number: u64) -> Denial {
        let fingerprint = Fingerprint::of(&number.to_be_bytes());
        let reason = RevocationReason::Superseded;
        Denial { fingerprint, state: State::Revoked, reason: Some(reason), not_after: Millis(number) }
    }

    /// Builds a set as a snapshot does.
    fn load(previous: &DeniedSet, denials: impl Iterator<Item = Denial>) -> DeniedSet {
        let mut denials: Vec<_> = denials.collect();
        denials.sort_by_key(|denial| denial.fingerprint);
        let mut builder = PackedSetBuilder::new(previous.clone());
        for denial in denials {
            builder.insert(denial);
            assert!(builder.pending.len() <= CHUNK_LEN_MAX);
        }
        builder.finish()
    }

    /// The bytes of the chunks, with their reference counts and their entries in half-full tree nodes.
    fn bytes(set: &DeniedSet) -> usize {
        let overhead =
            2 * size_of::<usize>() + 2 * size_of::<(Fingerprint, Arc<[PackedEntry<PackedDenial>]>)>();
        set.chunks.values().map(|chunk| size_of_val(&chunk[..]) + overhead).sum()
    }

    fn unshared_chunks(set: &DeniedSet, other: &DeniedSet) -> usize {
        let is_shared = |chunk: &Arc<[PackedEntry<PackedDenial>]>| {
            other.chunks.get(&chunk[0].fingerprint).is_some_and(|theirs| Arc::ptr_eq(chunk, theirs))
        };
        set.chunks.values().filter(|chunk| !is_shared(chunk)).count()
    }

    #[test]
    fn the_set_agrees_with_a_map_whether_some_all_or_no_fingerprints_start_a_chunk() {
        for last_byte in [None, Some(0), Some(1)] {
            let mut set = DeniedSet::default();
            let mut map = BTreeMap::new();
            let mut builder = PackedSetBuilder::new(DeniedSet::default());
            for step in 0..20_000 {
                let [high, low, action, ..] = denial(step).fingerprint.0;
                let number = u64::from(u16::from_be_bytes([high, low]) % 3_000);
                let mut denial = Denial { not_after: Millis(step), ..denial(number) };
                denial.fingerprint.0[31] = last_byte.unwrap_or(denial.fingerprint.0[31]);
                let expected = map.remove(&denial.fingerprint);
                assert_eq!(set.get::<Denial>(&denial.fingerprint), expected);
                if action < 85 {
                    set.remove(&denial.fingerprint);
                    builder.remove(&denial.fingerprint);
                } else {
                    set.insert(denial);
                    builder.insert(denial);
                    map.insert(denial.fingerprint, denial);
                }
                assert_eq!(set.len(), map.len());
            }
            assert!(set.chunks.values().all(|chunk| chunk.len() <= CHUNK_LEN_MAX));
            assert!(set == builder.finish() && set == load(&set, map.values().copied()));
            let clone = set.clone();
            for (fingerprint, denial) in map {
                set.remove(&fingerprint);
                assert_eq!((set.get::<Denial>(&fingerprint), clone.get(&fingerprint)), (None, Some(denial)));
            }
            assert!(set.chunks.is_empty());
        }
    }

    #[test]
    fn a_denial_takes_at_most_47_bytes_after_a_snapshot_and_after_events() {
        let mut set = load(&DeniedSet::default(), (0..20_000).map(denial));
        assert!(bytes(&set) <= 47 * 20_000, "{}", bytes(&set));
        for number in 0..20_000 {
            set.remove(&denial(number).fingerprint);
            set.insert(denial(20_000 + number));
        }
        assert!(bytes(&set) <= 47 * 20_000, "{}", bytes(&set));
    }

    #[test]
    fn events_and_snapshots_copy_only_the_chunks_that_changed() {
        let before = load(&DeniedSet::default(), (0..20_000).map(denial));
        let mut after = before.clone();
        after.remove(&denial(0).fingerprint);
        after.insert(denial(20_000));
        let loaded = load(&before, (1..=20_000).map(denial));
        assert!(loaded == after && loaded != before);
        assert!(unshared_chunks(&after, &before) <= 4 && unshared_chunks(&loaded, &before) <= 4);
    }
}
