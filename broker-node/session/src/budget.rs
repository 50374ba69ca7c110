//! Publish rates that several sessions share.

use std::sync::atomic::{AtomicU64, Ordering};

use revoq_limits::{Rate, RateLimiter};

use crate::MonotonicMillis;

/// A publisher may send one second's worth at once.
const BURST_MS: u64 = 1_000;

/// Returns when the next message may start, or `None` if it may start now.
pub(crate) fn paused_until(limiter: RateLimiter, now: MonotonicMillis) -> Option<MonotonicMillis> {
    Some(MonotonicMillis(limiter.settled_at(BURST_MS))).filter(|until| *until > now)
}

/// A queue in which publishers wait for their turn to publish a message. The driver provides it, and polls the session
/// again when the wait ends.
pub trait PublishTurns: std::fmt::Debug + Send + Sync {
    /// Takes a turn. If there is none, joins the queue or keeps its place there, and returns false.
    fn take(&mut self, now: MonotonicMillis) -> bool;

    /// Whether the publisher is in the queue, so that [`take`](PublishTurns::take) would fail.
    fn is_waiting(&self) -> bool;
}

/// The messages and bytes that some sessions may publish together, with a burst of one second's worth.
///
/// A message may start unless the budget is overdrawn, and is then charged in full. All sessions must use the same
/// clock.
#[derive(Debug, Default)]
pub struct PublishBudget {
    rates: [Option<u32>; 2],
    /// The state of a [`RateLimiter`] for each rate.
    spent: [AtomicU64; 2],
}

impl PublishBudget {
    /// Creates a full budget. `rates` are the messages and the bytes per second, and `None` is unlimited.
    #[must_use]
    pub fn new(rates: [Option<u32>; 2]) -> PublishBudget {
        PublishBudget { rates, spent: Default::default() }
    }

    /// Returns the rates with which the budget was created.
    #[must_use]
    pub fn rates(&self) -> [Option<u32>; 2] {
        self.rates
    }

    /// Charges one message of size `bytes`.
    pub(crate) fn charge(&self, now: MonotonicMillis, bytes: u64) {
        for ((spent, per_s), units) in self.spent.iter().zip(self.rates).zip([1, bytes]) {
            let Some(per_s) = per_s else { continue };
            // The closure never declines the update.
            let _ = spent.try_update(Ordering::Relaxed, Ordering::Relaxed, |state| {
                let mut limiter = RateLimiter(state);
                limiter.charge(now.0, Rate::per_second(per_s.into()), units);
                Some(limiter.0)
            });
        }
    }

    /// Returns when the next message may start, or `None` if it may start now.
    pub(crate) fn overdrawn_until(&self, now: MonotonicMillis) -> Option<MonotonicMillis> {
        let until = |spent: &AtomicU64| paused_until(RateLimiter(spent.load(Ordering::Relaxed)), now);
        self.spent.iter().filter_map(until).max()
    }
}
