//! The delays between the attempts of an operation that keeps failing.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBuilder};

/// Delays whose limit doubles from `first` to `max`. Each is between half of its limit and all of it, so that those who
/// failed together do not retry together.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Creates the delays of an operation that has not failed yet.
    pub const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff { first, max, failures: 0 }
    }

    /// Counts a failure, and returns the delay after it. `random` is any random number.
    pub fn fail(&mut self, random: u64) -> Duration {
        let delay = self.after(self.failures, random);
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Returns the delay after a failure that follows `earlier` ones, for a caller that counts them itself.
    pub fn after(self, earlier: u32, random: u64) -> Duration {
        // The library adds up to the delay itself as jitter.
        let halves = ExponentialBuilder::new().with_min_delay(self.first / 2).with_max_delay(self.max / 2);
        let mut delays = halves.with_jitter().with_jitter_seed(random).without_max_times().build();
        delays.nth(earlier.min(u32::BITS) as usize).unwrap_or(self.max)
    }

    /// The number of failures since the start or the last reset.
    pub fn failures(self) -> u32 {
        self.failures
    }

    /// Starts again after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_differ_between_callers() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
        for (random, limit) in (0..).zip([100, 200, 400, 800].into_iter().chain([1_000; 100])) {
            assert!((limit / 2 - 1..=limit).contains(&backoff.fail(random).as_millis()), "{random}");
        }
        backoff.reset();
        assert!(backoff.fail(7) <= Duration::from_millis(100));
        assert_ne!(backoff.after(0, 1), backoff.after(0, 2));
    }
}
