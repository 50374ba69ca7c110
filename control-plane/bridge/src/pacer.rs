//! Spaces outbound messages evenly, at the configured rate or at one that the peer has shown to be its limit.

/// How late a message may be sent without delaying the following ones.
const SLACK_US: u64 = 10_000;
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
    due_us: u64,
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

    fn interval_us(&self) -> Option<u64> {
        let rate = self.configured.into_iter().chain(self.learned.map(|(rate, _)| rate)).min()?;
        Some(1_000_000_u64.div_ceil(rate.max(1)))
    }

    /// The number of messages that may be sent now.
    pub(crate) fn allowance(&mut self, now: u64) -> u64 {
        if let Some((rate, _)) = self.learned.filter(|(_, since)| now >= since + RAISE_INTERVAL_MS) {
            self.learned = Some((rate.saturating_add(rate / 8), now));
        }
        let (Some(interval), now_us) = (self.interval_us(), now * 1_000) else { return u64::MAX };
        self.due_us = self.due_us.clamp(now_us.saturating_sub(SLACK_US), now_us + interval);
        now_us.checked_sub(self.due_us).map_or(0, |late| late / interval + 1)
    }

    pub(crate) fn handle_sent(&mut self, messages: u64) {
        self.due_us += messages * self.interval_us().unwrap_or(0);
    }

    pub(crate) fn next_timeout(&self, now: u64) -> Option<u64> {
        Some(self.due_us.div_ceil(1_000)).filter(|due| *due > now)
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
