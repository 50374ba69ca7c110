//! Tracks the size of a log in bytes, by index.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

/// Entries are accounted in segments of this size. Results are accurate to one segment, or one entry if that
/// is larger.
const SEGMENT_BYTES: u64 = 64 * 1024;

/// The size of a log, by index. Deleted entries are counted until their whole segment is deleted.
pub(crate) struct LogSize {
    /// Total bytes ever appended. Watchers are notified once per segment.
    appended: watch::Sender<u64>,
    /// The segments that have not been purged, in log order.
    segments: Mutex<VecDeque<Segment>>,
    /// Entries before this index are about to be purged.
    purge_before: AtomicU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    /// Index of the segment's first entry. The segment extends to the next one.
    pub(crate) first: u64,
    pub(crate) bytes: u64,
}

impl LogSize {
    pub(crate) fn new(found: impl IntoIterator<Item = Segment>) -> Self {
        let segments: VecDeque<_> = found.into_iter().collect();
        let appended = watch::Sender::new(segments.iter().map(|segment| segment.bytes).sum());
        Self { appended, segments: Mutex::new(segments), purge_before: AtomicU64::new(0) }
    }

    pub(crate) fn append(&self, index: u64, bytes: usize) {
        let bytes = bytes as u64;
        let starts_segment = {
            let mut segments = self.segments.lock();
            let open = segments.back_mut().filter(|segment| segment.bytes + bytes <= SEGMENT_BYTES);
            let starts_segment = open.is_none();
            match open {
                Some(segment) => segment.bytes += bytes,
                None => segments.push_back(Segment { first: index, bytes }),
            }
            starts_segment
        };
        self.appended.send_if_modified(|all| {
            *all += bytes;
            starts_segment
        });
    }

    /// Records that the entries from `index` onwards were deleted.
    pub(crate) fn truncate(&self, index: u64) {
        let mut segments = self.segments.lock();
        while segments.pop_back_if(|segment| segment.first >= index).is_some() {}
    }

    /// Records that the entries up to and including `index` were deleted.
    pub(crate) fn purge(&self, index: u64) {
        let mut segments = self.segments.lock();
        while segments.get(1).is_some_and(|next| next.first <= index + 1) {
            segments.pop_front();
        }
    }

    /// Returns the current size of the log in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.segments.lock().iter().map(|segment| segment.bytes).sum()
    }

    /// Returns a watch of the total bytes ever appended.
    pub(crate) fn appended(&self) -> watch::Receiver<u64> {
        self.appended.subscribe()
    }

    /// Marks the entries up to and including `index` as about to be purged, so that they are no longer sent
    /// to replicas.
    pub(crate) fn mark_for_purge(&self, index: u64) {
        self.purge_before.fetch_max(index + 1, Ordering::Relaxed);
    }

    /// Returns whether the entry at `index` is about to be purged.
    pub(crate) fn is_marked_for_purge(&self, index: u64) -> bool {
        index < self.purge_before.load(Ordering::Relaxed)
    }

    /// Returns the last index before the newest `bytes_max` bytes of the log.
    pub(crate) fn last_before(&self, bytes_max: u64) -> Option<u64> {
        let segments = self.segments.lock();
        let mut bytes = 0;
        let kept = segments.iter().rev().take_while(|segment| {
            bytes += segment.bytes;
            bytes <= bytes_max
        });
        // Always keep the newest segment, however large it is.
        let kept = kept.count().max(1);
        let oldest =
            segments.len().checked_sub(kept).filter(|gone| *gone > 0).and_then(|gone| segments.get(gone));
        oldest.map(|segment| segment.first.saturating_sub(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_found_by_index() {
        let log_size = LogSize::new([Segment { first: 5, bytes: 300_000 }]);
        assert_eq!((log_size.bytes(), log_size.last_before(0)), (300_000, None));
        let mut appended = log_size.appended();
        for index in 10..110 {
            log_size.append(index, 10_000);
        }
        assert!(appended.has_changed().is_ok_and(|changed| changed));
        assert_eq!(*appended.borrow_and_update(), 1_300_000);
        // Each segment holds six entries, so the newest starts at 106.
        assert_eq!(log_size.last_before(0), Some(105));
        assert_eq!(log_size.last_before(99_999), Some(105));
        assert_eq!(log_size.last_before(100_000), Some(99));
        assert_eq!(log_size.last_before(1_000_000), Some(9));
        assert_eq!(log_size.last_before(2_000_000), None);
        log_size.purge(99);
        assert_eq!((log_size.bytes(), log_size.last_before(100_000)), (100_000, None));
        log_size.purge(102);
        assert_eq!(log_size.bytes(), 100_000, "a partly purged segment still counts");
        log_size.truncate(104);
        assert_eq!(log_size.bytes(), 60_000);
        log_size.truncate(0);
        assert_eq!((log_size.bytes(), log_size.last_before(0)), (0, None));
    }
}
