//! A map from filter hashes to values that splits into several tables as it grows.

use std::collections::HashMap;
use std::hash::{Hash, Hasher};

use ahash::RandomState;

use crate::hash::{HashSeeds, shrink_if_sparse};

/// Maximum number of filters in a single table. A larger map is split into [`TABLE_COUNT`] tables that grow
/// at different times. No single rehash then delays messages for long, and each rehash can reuse the memory
/// that the previous rehash freed.
const SINGLE_TABLE_MAX: usize = 4_096;
const TABLE_COUNT: usize = 64;

pub(super) struct ShardedHashMap<V> {
    /// Either one table or [`TABLE_COUNT`] tables.
    tables: Vec<HashMap<PackedHash, V, RandomState>>,
    keys: HashSeeds,
}

/// A hash with an alignment of 1. A 4-byte value paired with it needs no padding; paired with a `u64` it
/// would occupy 8 bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct PackedHash([u8; 8]);

impl From<u64> for PackedHash {
    fn from(hash: u64) -> PackedHash {
        PackedHash(hash.to_ne_bytes())
    }
}

impl Hash for PackedHash {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(u64::from_ne_bytes(self.0));
    }
}

impl<V> ShardedHashMap<V> {
    pub(super) fn new(keys: HashSeeds) -> ShardedHashMap<V> {
        ShardedHashMap { tables: vec![HashMap::with_hasher(keys.hasher())], keys }
    }

    fn table_index(&self, hash: u64) -> usize {
        let [one, two, ..] = hash.to_ne_bytes();
        // The square root gives each table a larger share of the hashes than the previous table. The tables
        // thus do not all double at once, which would leave them all half empty.
        usize::from(u16::from_ne_bytes([one, two]).isqrt()) * self.tables.len() / 256
    }

    pub(super) fn get(&self, hash: u64) -> Option<&V> {
        self.tables[self.table_index(hash)].get(&hash.into())
    }

    /// Returns the value for `hash`, inserting the default if it is missing.
    pub(super) fn entry(&mut self, hash: u64) -> &mut V
    where
        V: Default,
    {
        if self.tables.len() == 1 && self.tables[0].len() >= SINGLE_TABLE_MAX {
            self.split();
        }
        let index = self.table_index(hash);
        self.tables[index].entry(hash.into()).or_default()
    }

    fn split(&mut self) {
        let empty = (0..TABLE_COUNT).map(|_| HashMap::with_hasher(self.keys.hasher())).collect();
        for (packed, value) in std::mem::replace(&mut self.tables, empty).into_iter().flatten() {
            let index = self.table_index(u64::from_ne_bytes(packed.0));
            self.tables[index].insert(packed, value);
        }
    }

    pub(super) fn remove(&mut self, hash: u64) {
        let index = self.table_index(hash);
        self.tables[index].remove(&hash.into());
        shrink_if_sparse(&mut self.tables[index]);
    }

    /// Visits every value, and removes the filters for which `keep` returns false.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&mut V) -> bool) {
        for table in &mut self.tables {
            table.retain(|_, value| keep(value));
            shrink_if_sparse(table);
        }
    }

    /// Like [`ShardedHashMap::retain`], for one table. Returns whether more tables follow.
    pub(super) fn retain_in_table(&mut self, index: usize, mut keep: impl FnMut(&mut V) -> bool) -> bool {
        if let Some(table) = self.tables.get_mut(index) {
            table.retain(|_, value| keep(value));
            shrink_if_sparse(table);
        }
        index + 1 < self.tables.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tables.iter().all(HashMap::is_empty)
    }

    /// Returns the memory used by the tables, in bytes.
    pub(super) fn bytes(&self) -> usize {
        // A table's capacity is 7/8 of its buckets, and each bucket has one control byte.
        let bucket_size = size_of::<(PackedHash, V)>() + 1;
        self.tables.iter().map(|table| table.capacity() / 7 * 8 * bucket_size).sum()
    }
}
