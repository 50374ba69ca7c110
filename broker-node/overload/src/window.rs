//! A concurrency limit that follows the measured queueing delay.

const LIMIT_MIN: f64 = 32.0;
const LIMIT_MAX: f64 = 1024.0;
/// The queueing delay to aim for. It keeps the server busy, and its batches large.
const QUEUEING_MS: u64 = 100;
/// Latency beyond this always counts as queueing.
const BASE_MAX_MS: u64 = 800;
/// The part of the way to its target that the limit moves in one round trip.
const GAIN: f64 = 0.5;
/// How often the base latency is measured, and an unused limit falls.
const PERIOD_MS: u64 = 5_000;

/// Limits the requests in flight to a server whose capacity and distance are unknown.
///
/// By Little's law, a saturated server's latency is proportional to the requests in flight. As in FAST TCP, the
/// limit is therefore scaled by the ratio of the intended latency to the measured one. A small constant is added,
/// which divides the server evenly among broker nodes.
#[derive(Debug)]
pub struct Window {
    in_flight: u32,
    limit: f64,
    /// The mean latency without this window's own queueing. The lowest latency would be no estimate of that,
    /// because requests differ: some registrations need a commit, and some do not.
    base_ms: u64,
    period_end: u64,
    /// The completed requests, the sum of their latencies, and the most requests in flight, in this period.
    completed: u64,
    total_ms: u64,
    peak: u32,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            in_flight: 0,
            limit: LIMIT_MIN,
            base_ms: 0,
            period_end: 0,
            completed: 0,
            total_ms: 0,
            peak: 0,
        }
    }
}

impl Window {
    /// Whether another request may begin.
    #[must_use]
    pub fn has_room(&self) -> bool {
        f64::from(self.in_flight) < self.limit
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight as usize
    }

    /// Whether this many requests reach the limit.
    pub(crate) fn is_filled_by(&self, requests: usize) -> bool {
        requests as f64 >= self.limit
    }

    /// Counts a request, whether or not there is room.
    pub fn begin(&mut self) {
        self.in_flight += 1;
        self.peak = self.peak.max(self.in_flight);
    }

    /// Ends a request. `latency_ms` is `None` if the server did not complete it.
    pub fn end(&mut self, now: u64, latency_ms: Option<u64>) {
        debug_assert!((1..=self.peak).contains(&self.in_flight), "a request ends once, after it began");
        self.in_flight -= 1;
        let ratio = latency_ms.map_or(0.0, |latency_ms| {
            self.record_latency(now, latency_ms);
            (self.base_ms + QUEUEING_MS) as f64 / latency_ms.max(1) as f64
        });
        debug_assert!((LIMIT_MIN..=LIMIT_MAX).contains(&self.limit), "the window never closes or runs away");
        let step = GAIN * (ratio - 1.0 + LIMIT_MIN / self.limit).min(1.0);
        if step < 0.0 || self.limit < self.justified_limit() {
            self.limit = (self.limit + step).clamp(LIMIT_MIN, LIMIT_MAX);
        }
    }

    fn record_latency(&mut self, now: u64, latency_ms: u64) {
        self.completed += 1;
        self.total_ms += latency_ms;
        if self.period_end <= now {
            self.limit = self.limit.min(self.justified_limit());
            // With many requests in flight, the latency includes their own queue.
            let base_max_ms = if self.limit < 3.0 * LIMIT_MIN { BASE_MAX_MS } else { self.base_ms };
            self.base_ms = base_max_ms.min(self.total_ms / self.completed);
            self.completed = 0;
            self.total_ms = 0;
            self.period_end = now + PERIOD_MS;
            self.peak = self.in_flight;
        }
    }

    /// Quick responses at low load say nothing about a much higher one.
    fn justified_limit(&self) -> f64 {
        LIMIT_MIN.max(2.0 * f64::from(self.peak))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_quick_responses_do_not_make_the_others_count_as_queueing() {
        let mut window = Window::default();
        for second in 0..30 {
            while window.has_room() {
                window.begin();
            }
            for request in 0..window.in_flight() {
                window.end(second * 1_000, Some(if request % 50 == 49 { 100 } else { 700 }));
            }
        }
        assert!(window.limit > 10.0 * LIMIT_MIN, "{window:?}");
    }
}
