//! The newest log entries in memory. Each entry is read soon after it is appended: once for every follower, and
//! once to apply it.
use std::collections::VecDeque;

use crate::types::LogEntry;

/// The maximum total size of the cached entries as encoded, in bytes.
const BYTES_MAX: usize = 4 * 1024 * 1024;
const ENTRIES_MAX: usize = 64;

/// A suffix of the log.
#[derive(Default)]
pub(crate) struct LogCache {
    /// Consecutive entries with their encoded sizes.
    entries: VecDeque<(LogEntry, usize)>,
    bytes: usize,
}

impl LogCache {
    pub(crate) fn append(&mut self, entry: LogEntry, bytes: usize) {
        if self.entries.back().is_some_and(|(last, _)| last.log_id.index + 1 != entry.log_id.index) {
            self.clear();
        }
        self.entries.push_back((entry, bytes));
        self.bytes += bytes;
        while self.bytes > BYTES_MAX || self.entries.len() > ENTRIES_MAX {
            self.bytes -= self.entries.pop_front().map_or(0, |(_, bytes)| bytes);
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the entries `from..to`, or `None` if the first is not cached. Stops at `bytes_max`, but always
    /// returns the first entry.
    pub(crate) fn read(&self, from: u64, to: u64, bytes_max: usize) -> Option<Vec<LogEntry>> {
        let skipped = usize::try_from(from.checked_sub(self.entries.front()?.0.log_id.index)?).ok()?;
        self.entries.get(skipped)?;
        let mut total = 0;
        let wanted = self.entries.range(skipped..).take_while(|(entry, bytes)| {
            total += bytes;
            entry.log_id.index < to && (entry.log_id.index == from || total <= bytes_max)
        });
        Some(wanted.map(|(entry, _)| entry.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use openraft::testing::blank_ent;

    use super::*;
    use crate::types::TypeConfig;

    fn cache(indexes: impl IntoIterator<Item = u64>, bytes: usize) -> LogCache {
        let mut cache = LogCache::default();
        indexes.into_iter().for_each(|index| cache.append(blank_ent::<TypeConfig>(1, 1, index), bytes));
        cache
    }

    fn read(cache: &LogCache, from: u64, to: u64, bytes_max: usize) -> Option<Vec<u64>> {
        Some(cache.read(from, to, bytes_max)?.iter().map(|entry| entry.log_id.index).collect())
    }

    #[test]
    fn reads_are_bounded_and_have_no_gaps() {
        let cache = cache([1, 2, 5, 6, 7], 10);
        assert_eq!(read(&cache, 5, 7, 100), Some(vec![5, 6]));
        assert_eq!(read(&cache, 5, 9, 20), Some(vec![5, 6]));
        assert_eq!(read(&cache, 6, 9, 1), Some(vec![6]));
        assert_eq!(read(&cache, 2, 9, 100), None);
        assert_eq!(read(&cache, 8, 9, 100), None);
    }

    #[test]
    fn the_oldest_entries_are_evicted() {
        assert_eq!(cache(0..1_000, 1).entries.len(), ENTRIES_MAX);
        assert_eq!(cache(0..1, BYTES_MAX + 1).bytes, 0);
        let full = cache(0..3, BYTES_MAX / 2);
        assert_eq!(read(&full, 0, 3, usize::MAX), None);
        assert_eq!(read(&full, 1, 3, usize::MAX), Some(vec![1, 2]));
    }
}
