//! A bounded cache that threads share: [`LruCache`] behind sharded locks.

use std::hash::{BuildHasher, Hash, RandomState};
use std::num::NonZeroUsize;

use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use revoq_credentials::Fingerprint;

const SHARDS: usize = 16;

/// A cache in which each shard evicts its least recently used entry. Memory is allocated as it fills.
pub(crate) struct SharedCache<V, K = Fingerprint> {
    hasher: RandomState,
    shards: [Mutex<LruCache<K, V>>; SHARDS],
}

impl<V, K: Eq + Hash> SharedCache<V, K> {
    /// Creates a cache for `entries_max` entries, rounded up to equal shards of at least two.
    pub(crate) fn new(entries_max: usize) -> SharedCache<V, K> {
        let capacity = NonZeroUsize::new(entries_max.div_ceil(SHARDS).max(2)).expect("at least two");
        let shards = std::array::from_fn(|_| Mutex::new(LruCache::sparse(capacity)));
        SharedCache { hasher: RandomState::new(), shards }
    }

    pub(crate) fn find(&self, key: &K) -> Option<V>
    where
        V: Clone,
    {
        self.shard(key).get(key).cloned()
    }

    pub(crate) fn insert(&self, key: K, value: V) {
        self.shard(&key).put(key, value);
    }

    /// Atomically updates the value of a key, starting from the default if it is absent.
    pub(crate) fn update<R>(&self, key: K, change: impl FnOnce(&mut V) -> R) -> R
    where
        V: Default,
    {
        change(self.shard(&key).get_or_insert_mut(key, V::default))
    }

    pub(crate) fn remove(&self, key: &K) {
        self.shard(key).pop(key);
    }

    pub(crate) fn clear(&self) {
        for shard in &self.shards {
            let empty = LruCache::sparse(shard.lock().cap());
            // Free the entries outside the lock, because dropping a large map is slow.
            let entries = std::mem::replace(&mut *shard.lock(), empty);
            drop(entries);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().len()).sum()
    }

    fn shard(&self, key: &K) -> MutexGuard<'_, LruCache<K, V>> {
        let hash = self.hasher.hash_one(key);
        self.shards[usize::try_from(hash % SHARDS as u64).unwrap_or(0)].lock()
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
        let cache = SharedCache::new(320);
        for number in 0..10_000 {
            cache.insert(fingerprint(number), number);
        }
        assert_eq!(cache.len(), 320);
        assert_eq!(cache.find(&fingerprint(9_999)), Some(9_999));
        assert_eq!(cache.find(&fingerprint(0)), None);
        cache.clear();
        assert_eq!(cache.len(), 0);
    }

    #[test]
    fn recently_used_entries_are_not_evicted() {
        let cache = SharedCache::new(320);
        cache.insert(fingerprint(0), 0);
        for number in 1..10_000 {
            cache.insert(fingerprint(number), number);
            assert_eq!(cache.find(&fingerprint(0)), Some(0), "after {number}");
        }
    }

    #[test]
    fn an_update_counts_as_a_use() {
        let cache = SharedCache::new(32);
        for number in 0..10_000 {
            cache.update(fingerprint(number), |count| *count += 1);
            cache.update(fingerprint(0), |count| *count += 1);
        }
        assert_eq!(cache.find(&fingerprint(0)), Some(10_001));
        assert!(cache.len() <= 32, "{}", cache.len());
    }

    #[test]
    fn remove_deletes_a_replaced_entry() {
        let cache = SharedCache::new(32);
        cache.insert(fingerprint(1), 1);
        cache.insert(fingerprint(1), 2);
        cache.remove(&fingerprint(1));
        assert_eq!(cache.find(&fingerprint(1)), None);
    }
}
