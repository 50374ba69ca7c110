use std::hash::Hash;

use crate::hash::{HashSeeds, SeededMap, shrink_if_sparse};
use crate::targets::FilterTargets;

/// Subscriptions whose filters have no wildcards.
#[derive(Clone)]
pub(crate) struct ExactFilterTable<T, O> {
    /// The keys are copied, because a slice of the packet would keep its whole frame in memory.
    filters: SeededMap<Box<[u8]>, FilterTargets<T, O>>,
}

impl<T, O> ExactFilterTable<T, O> {
    pub(crate) fn new(keys: HashSeeds) -> ExactFilterTable<T, O> {
        ExactFilterTable { filters: SeededMap::with_hasher(keys.hasher()) }
    }
}

impl<T: Copy + Eq + Hash, O> ExactFilterTable<T, O> {
    pub(crate) fn len(&self) -> usize {
        self.filters.len()
    }

    pub(crate) fn insert(&mut self, filter: &[u8], target: T, options: O) -> Option<O> {
        if let Some(targets) = self.filters.get_mut(filter) {
            return targets.insert(target, options);
        }
        let mut targets = FilterTargets::default();
        targets.insert(target, options);
        self.filters.insert(filter.into(), targets);
        None
    }

    pub(crate) fn remove(&mut self, filter: &[u8], target: T) -> Option<O> {
        let targets = self.filters.get_mut(filter)?;
        let (_, options) = targets.remove(target)?;
        if targets.is_empty() {
            self.filters.remove(filter);
            shrink_if_sparse(&mut self.filters);
        }
        Some(options)
    }

    pub(crate) fn get(&self, topic: &[u8]) -> Option<&FilterTargets<T, O>> {
        self.filters.get(topic)
    }
}
