//! The counters and status of the brokers in one process.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use super::{WatcherCounters, WatcherStatus};

/// Counters shared by the brokers in one process.
#[derive(Debug, Default)]
pub(super) struct SharedWatcherCounters(Mutex<WatcherCounters>);

impl SharedWatcherCounters {
    pub(super) fn with(&self, count: impl FnOnce(&mut WatcherCounters)) {
        count(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Returns the counters and resets them.
    pub(super) fn take(&self) -> WatcherCounters {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// One broker's [`WatcherStatus`] in atomics, which the broker updates.
#[derive(Debug, Default)]
pub(super) struct AtomicWatcherStatus {
    pub(super) replica: AtomicUsize,
    pub(super) asked_ns: AtomicU64,
    pub(super) granted_ns: AtomicU64,
    pub(super) snapshot: AtomicBool,
}

impl AtomicWatcherStatus {
    /// Records that a stream was requested.
    pub(super) fn stream_requested(&self, replica: usize, now_ns: u64) {
        self.granted_ns.store(0, Ordering::SeqCst);
        self.snapshot.store(false, Ordering::SeqCst);
        self.replica.store(replica, Ordering::SeqCst);
        self.asked_ns.store(now_ns, Ordering::SeqCst);
    }

    /// Records that the stream has ended.
    pub(super) fn stream_ended(&self) {
        self.granted_ns.store(0, Ordering::SeqCst);
        self.asked_ns.store(0, Ordering::SeqCst);
    }

    /// Records a lease grant. Returns `true` if it is the first on this stream.
    pub(super) fn grant(&self, now_ns: u64) -> bool {
        self.granted_ns.compare_exchange(0, now_ns, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    pub(super) fn read(&self) -> WatcherStatus {
        WatcherStatus {
            replica: self.replica.load(Ordering::SeqCst),
            asked_ns: self.asked_ns.load(Ordering::SeqCst),
            granted_ns: self.granted_ns.load(Ordering::SeqCst),
            snapshot: self.snapshot.load(Ordering::SeqCst),
        }
    }
}
