use std::collections::HashMap;

use ahash::RandomState;
use revoq_mqtt::Topic;

use super::shape::{FilterKey, FilterShape, HashedTopic};
use super::split_map::ShardedHashMap;
use crate::hash::{HashSeeds, shrink_if_sparse};

/// The maximum number of filter shapes per tenant, across all nodes. A node whose filters have more receives
/// every message of the tenant.
///
/// Each message needs one lookup per shape.
pub const SHAPES_MAX: usize = 256; // limit: mesh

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

/// The progress of a stepwise pass over a [`FilterIndex`], which may change between the steps.
#[derive(Default)]
pub(crate) struct IndexPass {
    /// The tenants and shapes that remain, with the current one last.
    buckets: Vec<(u64, FilterShape)>,
    next_table: usize,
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
        self.remove_from_bucket(key.tenant, key.shape, |filters| filters.remove(key.hash));
    }

    /// Starts a pass over the filters that exist now.
    pub(crate) fn begin_pass(&self) -> IndexPass {
        let mut pass = IndexPass::default();
        for (tenant, shapes) in &self.tenants {
            pass.buckets.extend(shapes.iter().map(|bucket| (*tenant, bucket.shape)));
        }
        pass
    }

    /// Like [`FilterIndex::retain`], for the next table of a pass. Returns false if the pass has ended.
    pub(crate) fn retain_step(&mut self, pass: &mut IndexPass, keep: impl FnMut(&mut V) -> bool) -> bool {
        let Some(&(tenant, shape)) = pass.buckets.last() else { return false };
        let mut has_more = false;
        self.remove_from_bucket(tenant, shape, |filters| {
            has_more = filters.retain_in_table(pass.next_table, keep);
        });
        pass.next_table += 1;
        if !has_more {
            pass.buckets.pop();
            pass.next_table = 0;
        }
        true
    }

    fn remove_from_bucket(
        &mut self,
        tenant: u64,
        shape: FilterShape,
        remove: impl FnOnce(&mut ShardedHashMap<V>),
    ) {
        let Some(shapes) = self.tenants.get_mut(&tenant) else { return };
        let Some(index) = shapes.iter().position(|bucket| bucket.shape == shape) else { return };
        let filters = &mut shapes[index].filters;
        remove(filters);
        if filters.is_empty() {
            shapes.swap_remove(index);
        }
        if shapes.is_empty() {
            self.tenants.remove(&tenant);
            shrink_if_sparse(&mut self.tenants);
        }
    }

    /// Visits every value, and removes the filters for which `keep` returns false. It also gets their tenant and shape.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(u64, FilterShape, &mut V) -> bool) {
        self.tenants.retain(|tenant, shapes| {
            shapes.retain_mut(|bucket| {
                bucket.filters.retain(|value| keep(*tenant, bucket.shape, value));
                !bucket.filters.is_empty()
            });
            !shapes.is_empty()
        });
        shrink_if_sparse(&mut self.tenants);
    }

    /// Calls `each` with the value of every filter that matches.
    pub(crate) fn matches<'a>(&'a self, tenant: u64, topic: &Topic, mut each: impl FnMut(&'a V)) {
        let Some(shapes) = self.tenants.get(&tenant) else { return };
        debug_assert!((1..=SHAPES_MAX + 1).contains(&shapes.len()), "the lookups per message are bounded");
        let topic = HashedTopic::new(topic);
        for ShapeBucket { shape, filters } in shapes {
            if let Some(value) = topic.hash(*shape).and_then(|hash| filters.get(hash)) {
                each(value);
            }
        }
    }

    /// Returns the memory used by the filter tables, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.tenants.values().flatten().map(|bucket| bucket.filters.bytes()).sum()
    }
}
