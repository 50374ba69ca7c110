//! Publish rates that several sessions share.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::{MonotonicMillis, RateLimiter};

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
            // The closure never declines the update.
            let _ = spent.try_update(Ordering::Relaxed, Ordering::Relaxed, |at_us| {
                let mut limiter = RateLimiter { at_us };
                limiter.charge(now, units, per_s);
                Some(limiter.at_us)
            });
        }
    }

    /// Returns when the next message may start, or `None` if it may start now.
    pub(crate) fn overdrawn_until(&self, now: MonotonicMillis) -> Option<MonotonicMillis> {
        let until =
            |spent: &AtomicU64| RateLimiter { at_us: spent.load(Ordering::Relaxed) }.paused_until(now);
        self.spent.iter().filter_map(until).max()
    }
}
