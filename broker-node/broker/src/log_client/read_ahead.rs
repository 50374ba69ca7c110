//! Shares `outbound_bytes_max` among the sessions that read their queues. Messages without room stay in the log.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoq_overload::Share;
use revoq_session::{HeldMemory, QueuedMemoryTracker};
use tokio::time::Instant;

use crate::pool::{Holdings, Tenancy};

/// The bytes that every session may buffer. The last message may exceed any limit.
const BYTES_MIN: usize = 4096;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// After this time without progress, reads continue, and the limit disconnects the clients that hold the most.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The upper bounds of the size classes, in bytes. The last class has none.
const CLASS_BYTES_MAX: [usize; 2] = [16 * 1024, 256 * 1024];
/// The reserve of each class is the limit divided by this value. All reserves fit in the last quarter.
const RESERVE_DIVISOR: usize = 16;

/// The node's memory for messages that are read from the log.
pub(crate) struct ReadAheadBudget {
    tracker: QueuedMemoryTracker,
    tenancy: Tenancy,
    classes: [SizeClass; CLASS_BYTES_MAX.len() + 1],
}

/// Sessions that need similar amounts of memory. While memory is short, they share a reserve, so they wait only
/// for each other, whoever holds the rest.
#[derive(Default)]
struct SizeClass {
    /// For each tenant, the time since which its share of the reserve has been exhausted. It is locked by the
    /// tenant's session that has waited longest.
    exhausted_since: Mutex<HashMap<Share, Arc<tokio::sync::Mutex<Option<Instant>>>>>,
    /// The part of the reserve that is in use, in bytes.
    borrowed: Mutex<Holdings>,
}

/// Memory for one page. Without it, all waiting sessions would read at once.
pub(crate) struct PageReservation {
    budget: Arc<ReadAheadBudget>,
    class: usize,
    share: Share,
    /// The bytes that count towards the limit in place of the page, until it arrives.
    charged: usize,
    /// The bytes that are taken from the reserve, until the client has received the page.
    borrowed: usize,
}

impl ReadAheadBudget {
    pub(crate) fn new(tracker: QueuedMemoryTracker, tenancy: Tenancy) -> ReadAheadBudget {
        ReadAheadBudget { tracker, tenancy, classes: Default::default() }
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
    pub(crate) fn has_room(&self, buffered: &HeldMemory, consumed: usize) -> bool {
        buffered.bytes() < BYTES_MIN || buffered.bytes() < self.allowance(consumed)
    }

    /// Whether backlogs and retained pages need a reservation.
    pub(crate) fn is_short(&self) -> bool {
        self.tracker.is_short()
    }

    /// Waits in turn until a session that holds `held` bytes may read `size` more.
    pub(super) async fn reserve(self: Arc<Self>, share: Share, size: usize, held: usize) -> PageReservation {
        let index = CLASS_BYTES_MAX.partition_point(|max| *max < size + held);
        let class = &self.classes[index];
        // The write buffer takes a copy.
        let bytes = 2 * size + BYTES_MIN;
        let turn = class.exhausted_since.lock().entry(share).or_default().clone();
        let mut exhausted_since = turn.lock().await;
        let (charged, borrowed) = loop {
            let is_short = self.is_short();
            if !is_short || self.may_borrow(class, share, bytes) {
                *exhausted_since = None;
                break if is_short { (0, bytes) } else { (bytes, 0) };
            }
            if exhausted_since.get_or_insert_with(Instant::now).elapsed() >= STALL_TIMEOUT {
                break (0, 0);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        self.tracker.resize(0, charged);
        class.borrowed.lock().add(share, borrowed);
        PageReservation { budget: self.clone(), class: index, share, charged, borrowed }
    }

    /// A page may exceed the reserve, unless it is a further page of one of several tenants.
    fn may_borrow(&self, class: &SizeClass, share: Share, bytes: usize) -> bool {
        let borrowed = class.borrowed.lock();
        let amount = if self.tenancy.is_shared() && borrowed.of(&share) > 0 { bytes } else { 0 };
        borrowed.admits(&self.tenancy, self.tracker.bytes_max() / RESERVE_DIVISOR, &share, amount)
    }
}

impl PageReservation {
    /// Records that the page has arrived, and now counts towards the limit itself.
    pub(crate) fn finish_read(&mut self) {
        self.budget.tracker.resize(std::mem::take(&mut self.charged), 0);
    }
}

impl Drop for PageReservation {
    fn drop(&mut self) {
        self.finish_read();
        self.budget.classes[self.class].borrowed.lock().remove(&self.share, self.borrowed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_small_read_waits_only_for_other_small_reads() {
        let budget = Arc::new(ReadAheadBudget::new(QueuedMemoryTracker::new(1_000_000), Tenancy::default()));
        budget.tracker.resize(0, 800_000);
        let reserve = |size, held| budget.clone().reserve(Share::of("a"), size, held).now_or_never();
        let _stalled = reserve(30_000, 0).expect("the reserve is unused");
        let mut waiting = budget.clone().reserve(Share::of("a"), 30_000, 0).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        assert!(reserve(1_000, 30_000).is_none(), "held memory counts towards the class");
        let mut small: Vec<_> = std::iter::from_fn(|| reserve(1_000, 0)).collect();
        assert_eq!(small.len(), 11);
        small.pop();
        assert!(reserve(1_000, 0).is_some());
    }

    #[test]
    fn ten_thousand_stalled_sessions_leave_a_busy_one_its_read_ahead() {
        const MIB: usize = 1 << 20;
        let budget = ReadAheadBudget::new(QueuedMemoryTracker::new(1024 * MIB), Tenancy::default());
        for _ in 0..10_000 {
            budget.tracker.resize(0, budget.allowance(0).min(MIB));
        }
        assert!(budget.tracker.bytes() <= 256 * MIB + 10_000 * BYTES_MIN);
        assert_eq!([0, 20 * MIB].map(|consumed| budget.allowance(consumed)), [BYTES_MIN, 20 * MIB]);
    }

    #[tokio::test]
    async fn a_tenant_with_stalled_sessions_does_not_delay_the_reads_of_another() {
        let budget = Arc::new(ReadAheadBudget::new(QueuedMemoryTracker::new(1_000_000), Tenancy::shared()));
        budget.tracker.resize(0, 800_000);
        let reserve = |tenant| budget.clone().reserve(Share::of(tenant), 1_000, 0).boxed();
        let _stalled: Vec<_> = std::iter::from_fn(|| reserve("a").now_or_never()).collect();
        let mut waiting = reserve("a");
        assert!((&mut waiting).now_or_never().is_none());
        assert!(reserve("b").now_or_never().is_some());
    }
}
