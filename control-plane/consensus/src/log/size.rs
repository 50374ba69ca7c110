//! Tracks the size of a log in bytes, by index.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Entries are accounted in segments of this size. Results are accurate to one segment, or one entry if that
/// is larger.
const SEGMENT_BYTES: u64 = 64 * 1024;

/// The size of a log, by index. Deleted entries are counted until their whole segment is deleted.
#[derive(Default)]
pub(crate) struct LogSize {
    table: Mutex<LogSizeTable>,
    /// Notified when the growth reaches the awaited amount.
    grown: Notify,
    /// Entries before this index are purged, or about to be.
    first_retained: AtomicU64,
}

/// An amount of log data. When used as a limit, it is reached as soon as either the byte count or the entry
/// count is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogBytesAndEntries {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

#[derive(Default)]
struct LogSizeTable {
    /// The segments that have not been purged, in log order.
    segments: VecDeque<LogSegment>,
    /// The offset at which the last segment ends.
    end: u64,
    /// The amount appended since [`LogSize::reset_growth`].
    growth: LogBytesAndEntries,
    awaited: Option<LogBytesAndEntries>,
}

/// A run of entries that extends to the next segment.
#[derive(Clone, Copy)]
struct LogSegment {
    /// Index of the first entry.
    first: u64,
    /// Total bytes of all earlier segments, including purged ones.
    offset: u64,
}

impl LogBytesAndEntries {
    fn reaches(self, limit: Self) -> bool {
        self.bytes >= limit.bytes || self.entries >= limit.entries
    }
}

impl LogSize {
    /// Records an entry, or a run of entries that starts at `index`.
    pub(crate) fn append(&self, index: u64, bytes: u64) {
        let mut table = self.table.lock();
        let offset = table.end;
        table.end += bytes;
        if table.segments.back().is_none_or(|last| table.end - last.offset > SEGMENT_BYTES) {
            table.segments.push_back(LogSegment { first: index, offset });
        }
        table.growth.bytes += bytes;
        table.growth.entries += 1;
        let growth = table.growth;
        if table.awaited.take_if(|awaited| growth.reaches(*awaited)).is_some() {
            self.grown.notify_one();
        }
    }

    /// Waits until the log has grown by `amount` since [`LogSize::reset_growth`]. Only one task may wait.
    pub(crate) async fn wait_for_growth(&self, amount: LogBytesAndEntries) {
        loop {
            {
                let mut table = self.table.lock();
                if table.growth.reaches(amount) {
                    return;
                }
                table.awaited = Some(amount);
            }
            self.grown.notified().await;
        }
    }

    pub(crate) fn reset_growth(&self) {
        self.table.lock().growth = LogBytesAndEntries::default();
    }

    /// Records that the entries from `index` onwards were deleted.
    pub(crate) fn truncate(&self, index: u64) {
        let mut table = self.table.lock();
        while let Some(segment) = table.segments.pop_back_if(|segment| segment.first >= index) {
            table.end = segment.offset;
        }
    }

    /// Records that the entries up to and including `index` were deleted.
    pub(crate) fn purge(&self, index: u64) {
        self.mark_for_purge(index);
        let mut table = self.table.lock();
        while table.segments.get(1).is_some_and(|next| next.first <= index + 1) {
            table.segments.pop_front();
        }
    }

    /// Returns the current size of the log in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes_from(0)
    }

    /// Returns the size of the entries from `index` onwards in bytes.
    pub(crate) fn bytes_from(&self, index: u64) -> u64 {
        let table = self.table.lock();
        let at = table.segments.partition_point(|segment| segment.first <= index).saturating_sub(1);
        table.segments.get(at).map_or(0, |segment| table.end - segment.offset)
    }

    /// Marks the entries up to and including `index` as about to be purged, so that they are no longer sent
    /// to replicas.
    pub(crate) fn mark_for_purge(&self, index: u64) {
        self.first_retained.fetch_max(index + 1, Ordering::Relaxed);
    }

    /// Returns the first index that is neither purged nor about to be.
    pub(crate) fn first_retained(&self) -> u64 {
        self.first_retained.load(Ordering::Relaxed)
    }

    /// Returns the last index before the newest `bytes_max` bytes of the log.
    pub(crate) fn last_before(&self, bytes_max: u64) -> Option<u64> {
        let table = self.table.lock();
        let older = table.segments.partition_point(|segment| table.end - segment.offset > bytes_max);
        // Always keep the newest segment, however large it is.
        let older = older.min(table.segments.len().saturating_sub(1));
        table.segments.get(older).filter(|_| older > 0).map(|segment| segment.first.saturating_sub(1))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn bytes_are_found_by_index() {
        let log_size = LogSize::default();
        log_size.append(5, 300_000);
        assert_eq!((log_size.bytes(), log_size.last_before(0)), (300_000, None));
        for index in 10..110 {
            log_size.append(index, 10_000);
        }
        // Each segment holds six entries, so the newest starts at 106.
        assert_eq!(log_size.last_before(0), Some(105));
        assert_eq!(log_size.last_before(99_999), Some(105));
        assert_eq!(log_size.last_before(100_000), Some(99));
        assert_eq!(log_size.last_before(1_000_000), Some(9));
        assert_eq!(log_size.last_before(2_000_000), None);
        assert_eq!([9, 10, 105].map(|index| log_size.bytes_from(index)), [1_300_000, 1_000_000, 100_000]);
        log_size.purge(99);
        assert_eq!((log_size.bytes(), log_size.last_before(100_000)), (100_000, None));
        log_size.purge(102);
        assert_eq!(log_size.bytes(), 100_000, "a partly purged segment still counts");
        log_size.truncate(104);
        assert_eq!(log_size.bytes(), 60_000);
        log_size.truncate(0);
        assert_eq!((log_size.bytes(), log_size.last_before(0)), (0, None));
    }

    #[test]
    fn growth_is_awaited_in_bytes_and_in_entries() {
        let log_size = LogSize::default();
        for (first, sizes) in [(0, &[99, 1][..]), (2, &[1, 1, 1])] {
            let mut grown = Box::pin(log_size.wait_for_growth(LogBytesAndEntries { bytes: 100, entries: 3 }));
            for (index, bytes) in (first..).zip(sizes) {
                assert_eq!(grown.as_mut().now_or_never(), None);
                log_size.append(index, *bytes);
            }
            assert_eq!(grown.now_or_never(), Some(()));
            log_size.reset_growth();
        }
    }
}
