//! A bounded cache that threads and tenants share: [`LruCache`] behind sharded locks.

use std::hash::{BuildHasher, Hash, RandomState};
use std::time::Duration;

use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use revoq_credentials::Fingerprint;
use revoq_overload::Share;
use tokio::time::Instant;

use crate::pool::Holdings;

const SHARDS: usize = 16;
/// An entry that has not been used for this long counts as expired, so any tenant may evict it.
const PROTECTED_FOR: Duration = Duration::from_secs(300);

/// A cache in which each shard evicts its least recently used entry, but spares the recent entries of the tenants
/// that have fewer than the average. Memory is allocated as it fills.
pub(crate) struct SharedCache<V, K = Fingerprint> {
    hasher: RandomState,
    shards: [Mutex<Shard<K, V>>; SHARDS],
    shard_entries_max: usize,
}

struct Shard<K, V> {
    entries: LruCache<K, CacheEntry<V>>,
    counts: Holdings,
}

struct CacheEntry<V> {
    value: V,
    share: Share,
    used_at: Instant,
}

impl<V, K: Eq + Hash> SharedCache<V, K> {
    /// Creates a cache for `entries_max` entries, rounded up to equal shards of at least two.
    pub(crate) fn new(entries_max: usize) -> SharedCache<V, K> {
        SharedCache {
            hasher: RandomState::new(),
            shards: std::array::from_fn(|_| Mutex::new(Shard::new())),
            shard_entries_max: entries_max.div_ceil(SHARDS).max(2),
        }
    }

    pub(crate) fn find(&self, key: &K) -> Option<V>
    where
        V: Clone,
    {
        self.shard(key).touch(key).cloned()
    }

    /// Inserts an entry whose tenant is not known. All such entries count as those of one tenant.
    pub(crate) fn insert(&self, key: K, value: V) {
        self.insert_for(Share::of(()), key, value);
    }

    pub(crate) fn insert_for(&self, share: Share, key: K, value: V) {
        self.shard(&key).put(share, key, value, self.shard_entries_max);
    }

    /// Like [`SharedCache::update_for`], for an entry whose tenant is not known.
    pub(crate) fn update<R>(&self, key: K, change: impl FnOnce(&mut V) -> R) -> R
    where
        V: Default,
    {
        self.update_for(Share::of(()), key, change)
    }

    /// Atomically updates the value of a key, starting from the default if it is absent.
    pub(crate) fn update_for<R>(&self, share: Share, key: K, change: impl FnOnce(&mut V) -> R) -> R
    where
        V: Default,
    {
        let mut shard = self.shard(&key);
        if let Some(value) = shard.touch(&key) {
            return change(value);
        }
        let mut value = V::default();
        let result = change(&mut value);
        shard.put(share, key, value, self.shard_entries_max);
        result
    }

    pub(crate) fn remove(&self, key: &K) {
        self.shard(key).remove(key);
    }

    pub(crate) fn clear(&self) {
        for shard in &self.shards {
            // Free the entries outside the lock, because dropping a large map is slow.
            let entries = std::mem::replace(&mut *shard.lock(), Shard::new());
            drop(entries);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().entries.len()).sum()
    }

    fn shard(&self, key: &K) -> MutexGuard<'_, Shard<K, V>> {
        let hash = self.hasher.hash_one(key);
        self.shards[usize::try_from(hash % SHARDS as u64).unwrap_or(0)].lock()
    }
}

impl<K: Eq + Hash, V> Shard<K, V> {
    fn new() -> Shard<K, V> {
        Shard { entries: LruCache::unbounded(), counts: Holdings::default() }
    }

    fn touch(&mut self, key: &K) -> Option<&mut V> {
        let entry = self.entries.get_mut(key)?;
        entry.used_at = Instant::now();
        Some(&mut entry.value)
    }

    fn remove(&mut self, key: &K) {
        if let Some(entry) = self.entries.pop(key) {
            self.counts.remove(&entry.share, 1);
        }
    }

    fn put(&mut self, share: Share, key: K, value: V, entries_max: usize) {
        self.remove(&key);
        let now = Instant::now();
        // Some tenant has at least the average, so the loop ends.
        while self.entries.len() >= entries_max
            && let Some((oldest, entry)) = self.entries.pop_lru()
        {
            if now < entry.used_at + PROTECTED_FOR && self.counts.is_below_average(&entry.share) {
                self.entries.put(oldest, entry);
            } else {
                self.counts.remove(&entry.share, 1);
            }
        }
        self.counts.add(share, 1);
        self.entries.put(key, CacheEntry { value, share, used_at: now });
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

    #[tokio::test(start_paused = true)]
    async fn a_tenant_that_fills_the_cache_evicts_only_the_unused_entries_of_another() {
        let cache = SharedCache::new(1_600);
        let flood =
            || (100..10_000).for_each(|number| cache.insert_for(Share::of("a"), fingerprint(number), number));
        flood();
        (0..40).for_each(|number| cache.insert_for(Share::of("b"), fingerprint(number), number));
        flood();
        assert!((0..40).all(|number| cache.find(&fingerprint(number)).is_some()));
        tokio::time::advance(PROTECTED_FOR).await;
        flood();
        assert!((0..40).all(|number| cache.find(&fingerprint(number)).is_none()));
        assert_eq!(cache.len(), 1_600);
    }
}
