//! A least-recently-used cache with a limit in bytes.

use std::hash::Hash;

use lru::LruCache;

pub(super) struct SizedCache<K, V> {
    /// Each value with its size.
    entries: LruCache<K, (V, usize)>,
    bytes: usize,
    bytes_max: usize,
}

impl<K: Hash + Eq, V: Clone> SizedCache<K, V> {
    pub(super) fn new(bytes_max: usize) -> Self {
        SizedCache { entries: LruCache::unbounded(), bytes: 0, bytes_max }
    }

    pub(super) fn get(&mut self, key: &K) -> Option<V> {
        self.entries.get(key).map(|(value, _)| value.clone())
    }

    pub(super) fn insert(&mut self, key: K, value: V, bytes: usize) {
        self.bytes += bytes;
        self.bytes -= self.entries.put(key, (value, bytes)).map_or(0, |(_, replaced)| replaced);
        while self.bytes > self.bytes_max
            && let Some((_, (_, evicted))) = self.entries.pop_lru()
        {
            self.bytes -= evicted;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_entries_are_evicted_above_the_limit() {
        let mut cache = SizedCache::new(10);
        for (key, bytes) in [(1, 4), (2, 5), (2, 6)] {
            cache.insert(key, bytes, bytes);
        }
        assert_eq!([2, 1].map(|key| cache.get(&key)), [Some(6), Some(4)]);
        cache.insert(3, 1, 1);
        assert_eq!([1, 2, 3].map(|key| cache.get(&key)), [Some(4), None, Some(1)]);
    }
}
