//! Wakes many connections behind their tenant's other work, so that a mass disconnect or a message to all clients
//! cannot stall live clients.

use std::sync::Arc;
use std::task::{Wake, Waker};

use revoq_overload::{Lane, Priority, Share};

use super::ConnectionEntry;
use crate::scheduler::Scheduler;

/// The connections that one message wakes at once. Any further ones are deferred.
pub(crate) const IMMEDIATE_WAKEUPS_MAX: usize = 1_024;
/// More connections than this are woken with [`Priority::Bulk`].
const BULK_THRESHOLD: usize = 128;

/// Wakes the recipients of a message. Those beyond [`IMMEDIATE_WAKEUPS_MAX`] are queued when it is dropped.
pub(crate) struct WakeBatch<'a> {
    scheduler: &'a Scheduler,
    immediate: usize,
    deferred: Vec<Arc<ConnectionEntry>>,
}

/// Wakes each connection when the scheduler reaches it. It still runs earlier if its own socket or timer wakes it.
pub(super) fn wake_in_turn(scheduler: &Scheduler, entries: Vec<Arc<ConnectionEntry>>) {
    let priority = if entries.len() > BULK_THRESHOLD { Priority::Bulk } else { Priority::Deferred };
    let lane = |entry: &ConnectionEntry| Lane { priority, share: Share::of(&entry.tenant) };
    scheduler.defer(entries.into_iter().map(|entry| (lane(&entry), Waker::from(entry))));
}

impl<'a> WakeBatch<'a> {
    #[inline]
    pub(crate) fn new(scheduler: &'a Scheduler) -> WakeBatch<'a> {
        WakeBatch { scheduler, immediate: 0, deferred: Vec::new() }
    }

    #[inline]
    pub(crate) fn wake(&mut self, entry: &Arc<ConnectionEntry>) {
        if self.immediate < IMMEDIATE_WAKEUPS_MAX {
            self.immediate += 1;
            entry.gate.wake();
        } else {
            self.deferred.push(entry.clone());
        }
    }
}

impl Drop for WakeBatch<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.deferred.is_empty() {
            wake_in_turn(self.scheduler, std::mem::take(&mut self.deferred));
        }
    }
}

impl Wake for ConnectionEntry {
    fn wake(self: Arc<Self>) {
        self.gate.wake();
    }
}
