//! Decides when connecting clients wait for each other, so that they share calls and log entries.

use std::ops::RangeInclusive;

const PERIOD_MS: u64 = 250;
/// With fewer connects in a period, a client would wait in vain. With more, batches form by themselves.
const CONNECTS: RangeInclusive<u32> = 8..=100;

/// Recognizes a moderate rate of connects. A client that connects again and again alone is not delayed.
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    period_end: u64,
    connects: u32,
    has_overlap: bool,
    pub(crate) until: u64,
}

impl Gathering {
    /// Records a connect, and whether another one is in progress.
    pub(crate) fn record(&mut self, now: u64, overlaps: bool) {
        if self.period_end <= now {
            let is_moderate = self.has_overlap && CONNECTS.contains(&self.connects);
            let until = if is_moderate { self.period_end + 2 * PERIOD_MS } else { 0 };
            *self = Gathering { period_end: now + PERIOD_MS, until, ..Gathering::default() };
        }
        self.connects += 1;
        self.has_overlap |= overlaps;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_concurrent_connects_at_a_moderate_rate_wait() {
        for (every_ms, overlaps, waits) in
            [(10, true, true), (10, false, false), (100, true, false), (1, true, false)]
        {
            let mut gathering = Gathering::default();
            (0..=1_000).step_by(every_ms).for_each(|now| gathering.record(now, overlaps));
            assert_eq!(gathering.until > 1_000, waits, "every {every_ms} ms");
            assert!(gathering.until < 2_000);
        }
    }
}
