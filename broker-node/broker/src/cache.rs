//! A bounded cache that evicts entries that have not been used recently.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};

use parking_lot::Mutex;
use revoq_credentials::Fingerprint;

const SHARDS: usize = 16;

/// A sharded cache with two generations per shard. When the young generation is full, it replaces the old
/// one. A hit moves the entry into the young generation.
pub(crate) struct GenerationalCache<V, K = Fingerprint> {
    hasher: RandomState,
    shards: [Mutex<CacheShard<V, K>>; SHARDS],
    generation_max: usize,
}

struct CacheShard<V, K> {
    young: HashMap<K, V>,
    old: HashMap<K, V>,
}

impl<V, K: Copy + Eq + Hash> GenerationalCache<V, K> {
    /// Creates a cache for `entries_max` entries, rounded up to a multiple of twice the number of shards.
    pub(crate) fn new(entries_max: usize) -> GenerationalCache<V, K> {
        let empty = || Mutex::new(CacheShard { young: HashMap::new(), old: HashMap::new() });
        let generation_max = entries_max.div_ceil(2 * SHARDS);
        GenerationalCache {
            hasher: RandomState::new(),
            shards: std::array::from_fn(|_| empty()),
            generation_max,
        }
    }

    pub(crate) fn find(&self, key: &K) -> Option<V>
    where
        V: Clone,
    {
        let mut shard = self.shard(key).lock();
        if let Some(value) = shard.young.get(key) {
            return Some(value.clone());
        }
        let value = shard.old.remove(key)?;
        shard.insert(*key, value.clone(), self.generation_max);
        Some(value)
    }

    pub(crate) fn insert(&self, key: K, value: V) {
        self.shard(&key).lock().insert(key, value, self.generation_max);
    }

    /// Atomically updates the value of a key, starting from the default if it is absent.
    pub(crate) fn update<R>(&self, key: K, change: impl FnOnce(&mut V) -> R) -> R
    where
        V: Default,
    {
        let mut shard = self.shard(&key).lock();
        if let Some(value) = shard.young.get_mut(&key) {
            return change(value);
        }
        let mut value = shard.old.remove(&key).unwrap_or_default();
        let result = change(&mut value);
        shard.insert(key, value, self.generation_max);
        result
    }

    pub(crate) fn remove(&self, key: &K) {
        let mut shard = self.shard(key).lock();
        shard.young.remove(key);
        shard.old.remove(key);
    }

    pub(crate) fn clear(&self) {
        for shard in &self.shards {
            // Free the maps outside the lock, because dropping a large map is slow.
            let (young, old) = {
                let mut shard = shard.lock();
                (std::mem::take(&mut shard.young), std::mem::take(&mut shard.old))
            };
            drop((young, old));
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock()).map(|shard| shard.young.len() + shard.old.len()).sum()
    }

    fn shard(&self, key: &K) -> &Mutex<CacheShard<V, K>> {
        let hash = self.hasher.hash_one(key);
        &self.shards[usize::try_from(hash % SHARDS as u64).unwrap_or(0)]
    }
}

impl<V, K: Eq + Hash> CacheShard<V, K> {
    fn insert(&mut self, key: K, value: V, generation_max: usize) {
        if self.young.len() >= generation_max && !self.young.contains_key(&key) {
            self.old = std::mem::take(&mut self.young);
        }
        self.old.remove(&key);
        self.young.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fingerprint(number: u32) -> Fingerprint {
        Fingerprint::of(&number.to_be_bytes())
    }

    #[test]
    fn the_size_is_bounded() {
        let cache = GenerationalCache::new(320);
        for number in 0..10_000 {
            cache.insert(fingerprint(number), number);
        }
        assert!((160..=320).contains(&cache.len()), "{}", cache.len());
        assert_eq!(cache.find(&fingerprint(9_999)), Some(9_999));
        assert_eq!(cache.find(&fingerprint(0)), None);
        cache.clear();
        assert_eq!(cache.len(), 0);
    }

    #[test]
    fn recently_used_entries_are_not_evicted() {
        let cache = GenerationalCache::new(320);
        cache.insert(fingerprint(0), 0);
        for number in 1..10_000 {
            cache.insert(fingerprint(number), number);
            assert_eq!(cache.find(&fingerprint(0)), Some(0), "after {number}");
        }
    }

    #[test]
    fn update_finds_entries_in_either_generation() {
        let cache = GenerationalCache::new(32);
        for number in 0..10_000 {
            cache.update(fingerprint(number), |count| *count += 1);
            cache.update(fingerprint(0), |count| *count += 1);
        }
        assert_eq!(cache.find(&fingerprint(0)), Some(10_001));
        assert!(cache.len() <= 32, "{}", cache.len());
    }

    #[test]
    fn remove_deletes_from_both_generations() {
        let cache = GenerationalCache::new(32);
        cache.insert(fingerprint(1), 1);
        cache.insert(fingerprint(1), 2);
        cache.remove(&fingerprint(1));
        assert_eq!(cache.find(&fingerprint(1)), None);
    }
}
