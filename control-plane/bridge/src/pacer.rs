//! Spaces outbound messages evenly, at the configured rate or at one that the peer has shown to be its limit.

use revoq_limits::{Rate, RateLimiter};

/// How late a message may be sent without delaying the following ones.
const SLACK_MS: u64 = 10;
const LEARNED_RATE_MIN: u64 = 10;
/// A learned rate grows by an eighth at this interval, because the peer's limit may have been temporary.
const RAISE_INTERVAL_MS: u64 = 10_000;
const PATIENCE_FIRST_MS: u64 = 3_000;

/// Rates are messages per second.
#[derive(Default)]
pub(crate) struct Pacer {
    configured: Option<u64>,
    /// The rate, and when it last changed.
    learned: Option<(u64, u64)>,
    limiter: RateLimiter,
    /// The start of the current second, and its acknowledgements.
    second: (u64, u64),
    /// The most acknowledgements in one second since the last drop.
    peak: u64,
    /// How long a responsive peer may take to acknowledge a message before it counts as dropped.
    pub(crate) patience_ms: u64,
}

impl Pacer {
    pub(crate) fn new(rate: Option<u32>) -> Pacer {
        Pacer { configured: rate.map(u64::from), patience_ms: PATIENCE_FIRST_MS, ..Pacer::default() }
    }

    fn rate(&self) -> Option<Rate> {
        self.configured.into_iter().chain(self.learned.map(|(rate, _)| rate)).min().map(Rate::per_second)
    }

    /// The number of messages that may be sent now.
    pub(crate) fn allowance(&mut self, now: u64) -> u64 {
        if let Some((rate, _)) = self.learned.filter(|(_, since)| now >= since + RAISE_INTERVAL_MS) {
            self.learned = Some((rate.saturating_add(rate / 8), now));
        }
        let Some(rate) = self.rate() else { return u64::MAX };
        self.limiter.forgive_after(now + SLACK_MS + rate.cost_ns(1).div_ceil(1_000_000));
        if self.next_timeout(now).is_some() { 0 } else { self.limiter.room(now, rate, SLACK_MS) + 1 }
    }

    pub(crate) fn handle_sent(&mut self, now: u64, messages: u64) {
        if let Some(rate) = self.rate() {
            self.limiter.charge(now, rate, messages);
        }
    }

    pub(crate) fn next_timeout(&self, now: u64) -> Option<u64> {
        Some(self.limiter.settled_at(SLACK_MS)).filter(|due| *due > now)
    }

    pub(crate) fn handle_ack(&mut self, now: u64) {
        if now.abs_diff(self.second.0) >= 1_000 {
            self.second = (now, 0);
        }
        self.second.1 += 1;
        self.peak = self.peak.max(self.second.1);
    }

    /// Slows down, and returns the new rate.
    pub(crate) fn handle_drop(&mut self, now: u64) -> u64 {
        let limit = std::mem::take(&mut self.peak).min(self.learned.map_or(u64::MAX, |(rate, _)| rate));
        let rate = LEARNED_RATE_MIN.max(limit * 3 / 4);
        self.learned = Some((rate, now));
        rate
    }

    /// Handles the acknowledgement of a message that counted as dropped: the peer is merely slow.
    pub(crate) fn handle_late_ack(&mut self) {
        if self.learned.take().is_some() {
            self.patience_ms *= 4;
        }
    }

    pub(crate) fn handle_idle(&mut self) {
        self.learned = None;
        self.peak = 0;
    }
}
