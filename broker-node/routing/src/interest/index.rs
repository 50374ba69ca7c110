use std::collections::HashMap;

use ahash::RandomState;
use revoq_mqtt::Topic;

use super::shape::{FilterKey, FilterShape, HashedTopic};
use super::split_map::ShardedHashMap;
use crate::hash::{HashSeeds, shrink_if_sparse};

/// Maximum number of filter shapes per tenant, across all nodes. Each message needs one lookup per shape.
pub const SHAPES_MAX: usize = 256;

/// Maximum number of tenants whose filters are stored. This limit exceeds the number of tenants that a
/// cluster can have.
pub const TENANTS_MAX: usize = 16_384;

/// A map from filter keys to values that can be queried by topic.
pub(crate) struct FilterIndex<V> {
    tenants: HashMap<u64, Vec<ShapeBucket<V>>, RandomState>,
    keys: HashSeeds,
}

/// The filters of one tenant that have the same shape. Never empty.
struct ShapeBucket<V> {
    shape: FilterShape,
    filters: ShardedHashMap<V>,
}

impl<V> FilterIndex<V> {
    pub(crate) fn new(keys: HashSeeds) -> FilterIndex<V> {
        FilterIndex { tenants: HashMap::with_hasher(keys.hasher()), keys }
    }

    pub(crate) fn get(&self, key: FilterKey) -> Option<&V> {
        let bucket = self.tenants.get(&key.tenant)?.iter().find(|bucket| bucket.shape == key.shape)?;
        bucket.filters.get(key.hash)
    }

    /// Returns the value for `key`, inserting the default if it is missing.
    ///
    /// Returns `None` if the insertion would exceed [`TENANTS_MAX`] or [`SHAPES_MAX`]. [`FilterShape::ANY`]
    /// does not count towards the shape limit.
    pub(crate) fn entry(&mut self, key: FilterKey) -> Option<&mut V>
    where
        V: Default,
    {
        if self.tenants.len() >= TENANTS_MAX && !self.tenants.contains_key(&key.tenant) {
            return None;
        }
        let shapes = self.tenants.entry(key.tenant).or_default();
        let index = shapes.iter().position(|bucket| bucket.shape == key.shape);
        if index.is_none() {
            let counted = shapes.iter().filter(|bucket| bucket.shape != FilterShape::ANY).count();
            if counted >= SHAPES_MAX && key.shape != FilterShape::ANY {
                return None;
            }
            shapes.push(ShapeBucket { shape: key.shape, filters: ShardedHashMap::new(self.keys) });
        }
        let index = index.unwrap_or(shapes.len() - 1);
        Some(shapes[index].filters.entry(key.hash))
    }

    pub(crate) fn remove(&mut self, key: FilterKey) {
        let Some(shapes) = self.tenants.get_mut(&key.tenant) else { return };
        let Some(index) = shapes.iter().position(|bucket| bucket.shape == key.shape) else { return };
        let filters = &mut shapes[index].filters;
        filters.remove(key.hash);
        if filters.is_empty() {
            shapes.swap_remove(index);
        }
        if shapes.is_empty() {
            self.tenants.remove(&key.tenant);
            shrink_if_sparse(&mut self.tenants);
        }
    }

    /// Visits every value, and removes the filters for which `keep` returns false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&mut V) -> bool) {
        self.tenants.retain(|_, shapes| {
            shapes.retain_mut(|bucket| {
                bucket.filters.retain(&mut keep);
                !bucket.filters.is_empty()
            });
            !shapes.is_empty()
        });
        shrink_if_sparse(&mut self.tenants);
    }

    /// Calls `each` with the value of every filter that matches.
    pub(crate) fn matches<'a>(&'a self, tenant: u64, topic: &Topic, mut each: impl FnMut(&'a V)) {
        let Some(shapes) = self.tenants.get(&tenant) else { return };
        let topic = HashedTopic::new(topic);
        for ShapeBucket { shape, filters } in shapes {
            if let Some(value) = topic.hash(*shape).and_then(|hash| filters.get(hash)) {
                each(value);
            }
        }
    }

    /// Returns the memory used by the filter tables, in bytes.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.tenants.values().flatten().map(|bucket| bucket.filters.bytes()).sum()
    }
}
