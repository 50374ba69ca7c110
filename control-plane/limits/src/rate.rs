//! Rate limiting by the generic cell rate algorithm, which behaves like a token bucket and stores one number.

const NS_PER_MS: u64 = 1_000_000;

/// A number of units per period.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    units: u64,
    period_ns: u64,
}

impl Rate {
    /// A rate of 0 counts as 1.
    #[inline]
    pub fn per_second(units: u64) -> Rate {
        Rate { units: units.max(1), period_ns: 1_000 * NS_PER_MS }
    }

    /// A rate of 0 counts as 1.
    pub fn per_minute(units: u64) -> Rate {
        Rate { units: units.max(1), period_ns: 60_000 * NS_PER_MS }
    }

    /// The time that `units` take at this rate, in nanoseconds.
    #[inline]
    pub fn cost_ns(self, units: u64) -> u64 {
        units.saturating_mul(self.period_ns) / self.units
    }
}

/// The time, in nanoseconds, by which the rate pays for the units that were charged so far.
///
/// A *burst* is how far that time may be ahead of the clock before the caller must wait.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateLimiter(pub u64);

impl RateLimiter {
    /// Charges `units`, even if they exceed the burst.
    #[inline]
    pub fn charge(&mut self, now: u64, rate: Rate, units: u64) {
        self.0 = self.0.max(now.saturating_mul(NS_PER_MS)).saturating_add(rate.cost_ns(units));
    }

    /// Forgives the debt that would last beyond `time`.
    pub fn forgive_after(&mut self, time: u64) {
        self.0 = self.0.min(time.saturating_mul(NS_PER_MS));
    }

    /// Returns the time from which the charges are within the burst.
    #[inline]
    pub fn settled_at(self, burst_ms: u64) -> u64 {
        self.0.saturating_sub(burst_ms * NS_PER_MS).div_ceil(NS_PER_MS)
    }

    /// Returns the time from which one more unit fits within the burst.
    pub fn has_room_at(self, rate: Rate, burst_ms: u64) -> u64 {
        RateLimiter(self.0.saturating_add(rate.cost_ns(1))).settled_at(burst_ms)
    }

    /// Returns how many units fit within the burst now.
    pub fn room(self, now: u64, rate: Rate, burst_ms: u64) -> u64 {
        let debt_ns = self.0.saturating_sub(now.saturating_mul(NS_PER_MS));
        (burst_ms * NS_PER_MS).saturating_sub(debt_ns) / rate.cost_ns(1).max(1)
    }

    /// Charges one unit and returns true, if it fits within the burst.
    #[must_use]
    pub fn try_take(&mut self, now: u64, rate: Rate, burst_ms: u64) -> bool {
        let has_room = self.has_room_at(rate, burst_ms) <= now;
        if has_room {
            self.charge(now, rate, 1);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_followed_by_the_rate() {
        let mut limiter = RateLimiter::default();
        let mut taken =
            |now| (0..1_000).filter(|_| limiter.try_take(now, Rate::per_second(5), 10_000)).count();
        assert_eq!([1, 1_001, 1_101, 1_201, 10_000_000].map(&mut taken), [50, 5, 0, 1, 50]);
    }

    #[test]
    fn a_large_charge_is_repaid_unless_it_is_forgiven() {
        let mut limiter = RateLimiter::default();
        let rate = Rate::per_minute(120);
        limiter.charge(5_000, rate, 10);
        assert_eq!((limiter.settled_at(1_000), limiter.has_room_at(rate, 1_000)), (9_000, 9_500));
        assert_eq!([5_000, 9_500, 60_000].map(|now| limiter.room(now, rate, 1_000)), [0, 1, 2]);
        limiter.charge(5_000, rate, u64::MAX);
        limiter.forgive_after(7_000);
        assert_eq!(limiter.settled_at(1_000), 6_000);
    }
}
