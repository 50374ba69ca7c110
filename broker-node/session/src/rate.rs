//! Rate limiting.

use crate::MonotonicMillis;

/// The burst allowance: one second's worth.
const BURST_US: u64 = 1_000_000;

/// A rate limiter that allows a burst of one second's worth.
///
/// It tracks the time at which the units charged so far would have arrived at the allowed rate. While that
/// time is ahead of the clock by more than the burst, the caller must wait.
#[derive(Debug, Default)]
pub struct RateLimiter {
    pub(crate) at_us: u64,
}

impl RateLimiter {
    /// Charges `units` against a limit of `per_s` per second. `None` means unlimited.
    pub fn charge(&mut self, now: MonotonicMillis, units: u64, per_s: Option<u32>) {
        let Some(per_s) = per_s else { return };
        let cost_us = units.saturating_mul(1_000_000) / u64::from(per_s.max(1));
        self.at_us = self.at_us.max(now.0.saturating_mul(1_000)).saturating_add(cost_us);
    }

    /// Charges one unit and returns true, unless the rate is already exceeded.
    #[must_use]
    pub fn try_acquire(&mut self, now: MonotonicMillis, per_s: Option<u32>) -> bool {
        let is_due = self.paused_until(now).is_none();
        if is_due {
            self.charge(now, 1, per_s);
        }
        is_due
    }

    /// Returns when the next unit is allowed, or `None` if it is allowed now.
    #[must_use]
    pub fn paused_until(&self, now: MonotonicMillis) -> Option<MonotonicMillis> {
        let until = MonotonicMillis(self.at_us.saturating_sub(BURST_US).div_ceil(1_000));
        (until > now).then_some(until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_one_second_burst_is_allowed_before_the_rate_applies() {
        let mut rate = RateLimiter::default();
        let now = MonotonicMillis(5_000);
        for _ in 0..10 {
            rate.charge(now, 1, Some(10));
        }
        assert_eq!(rate.paused_until(now), None);
        rate.charge(now, 1, Some(10));
        assert_eq!(rate.paused_until(now), Some(MonotonicMillis(5_100)));
        assert_eq!(rate.paused_until(MonotonicMillis(5_100)), None);
        rate.charge(MonotonicMillis(60_000), 1, Some(10));
        assert_eq!(rate.paused_until(MonotonicMillis(60_000)), None, "old charges have expired");
    }

    #[test]
    fn a_rejected_unit_is_not_charged() {
        let mut rate = RateLimiter::default();
        let now = MonotonicMillis(5_000);
        let admitted = (0..100).filter(|_| rate.try_acquire(now, Some(2))).count();
        assert_eq!(admitted, 3);
        assert!(
            !rate.try_acquire(MonotonicMillis(5_499), Some(2))
                && rate.try_acquire(MonotonicMillis(5_500), Some(2))
        );
    }

    #[test]
    fn charges_without_a_limit_never_pause() {
        let mut rate = RateLimiter::default();
        rate.charge(MonotonicMillis(0), u64::MAX, None);
        assert_eq!(rate.paused_until(MonotonicMillis(0)), None);
        rate.charge(MonotonicMillis(0), 3_000, Some(1_000));
        assert_eq!(rate.paused_until(MonotonicMillis(0)), Some(MonotonicMillis(2_000)));
    }
}
