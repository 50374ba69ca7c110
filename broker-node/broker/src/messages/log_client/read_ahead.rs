//! Shares `outbound_bytes_max` among the sessions that read their queues. Messages without room stay in the log.

use std::sync::Arc;
use std::time::Duration;

use revoq_session::{HeldMemory, QueuedMemoryTracker};
use tokio::sync::Mutex;

use crate::clock;

/// The bytes that every session may buffer. The last message may exceed any limit.
const BYTES_MIN: usize = 4096;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The node's memory for messages that are read from the log.
pub(super) struct ReadAheadBudget {
    tracker: QueuedMemoryTracker,
    /// Held by the session that has waited longest for memory.
    turn: Mutex<()>,
}

/// Memory for a message that is being read. Without it, all waiting sessions would read at once.
pub(super) struct PageReservation {
    tracker: QueuedMemoryTracker,
    bytes: usize,
}

impl ReadAheadBudget {
    pub(super) fn new(tracker: QueuedMemoryTracker) -> ReadAheadBudget {
        ReadAheadBudget { tracker, turn: Mutex::new(()) }
    }

    pub(super) fn open_account(&self) -> HeldMemory {
        HeldMemory::new(&self.tracker)
    }

    /// The bytes that a session may buffer after it has consumed this many. Once a quarter of the limit is in
    /// use, sessions must earn their buffer, so that stalled clients leave room for busy ones.
    pub(super) fn allowance(&self, consumed: usize) -> usize {
        let free_of =
            |eighths: usize| (self.tracker.bytes_max() / 8 * eighths).saturating_sub(self.tracker.bytes());
        free_of(2).max(consumed.min(free_of(5) / 2)).max(BYTES_MIN)
    }

    /// Whether a session may buffer another message.
    pub(super) fn has_room(&self, buffered: &HeldMemory, consumed: usize) -> bool {
        buffered.bytes() < BYTES_MIN || buffered.bytes() < self.allowance(consumed)
    }

    /// Whether a resumed session may take more of its backlog.
    pub(super) fn admits_backlog(&self) -> bool {
        self.tracker.admits_backlog(clock::tick(clock::now()))
    }

    /// Waits in turn until a resumed session may take a message of this size.
    pub(super) async fn reserve(self: Arc<Self>, size: usize) -> PageReservation {
        let _turn = self.turn.lock().await;
        while !self.admits_backlog() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // The write buffer takes a copy. After a timeout, there is nothing left to reserve.
        let bytes = if self.tracker.is_short() { 0 } else { 2 * size + BYTES_MIN };
        self.tracker.resize(0, bytes);
        PageReservation { tracker: self.tracker.clone(), bytes }
    }
}

impl Drop for PageReservation {
    fn drop(&mut self) {
        self.tracker.resize(self.bytes, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_thousand_stalled_sessions_leave_a_busy_one_its_read_ahead() {
        const MIB: usize = 1 << 20;
        let budget = ReadAheadBudget::new(QueuedMemoryTracker::new(1024 * MIB));
        for _ in 0..10_000 {
            budget.tracker.resize(0, budget.allowance(0).min(MIB));
        }
        assert!(budget.tracker.bytes() <= 256 * MIB + 10_000 * BYTES_MIN);
        assert_eq!([0, 20 * MIB].map(|consumed| budget.allowance(consumed)), [BYTES_MIN, 20 * MIB]);
    }
}
