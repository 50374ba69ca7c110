//! Paces QoS 1 and 2 messages by the client's acknowledgements.
//!
//! PINGRESP cannot overtake bytes in the buffers of a client or a proxy, and the transport does not reveal how
//! many there are. Acknowledgements do. The pacer limits the unacknowledged bytes to what the client
//! acknowledges in a quarter of its keep-alive. The limit doubles with each round trip of a fast client.
//!
//! A client that acknowledges in late batches would stall at that limit. Pacing is therefore suspended when
//! no acknowledgement arrives for [`LATE_MS`], and resumes once the client acknowledges a message promptly.

use crate::MonotonicMillis;

/// The time without an acknowledgement after which pacing is suspended, in milliseconds.
const LATE_MS: u64 = 2_000;
/// The initial limit for each second of the keep-alive. A client that reads 2 KiB/s receives that many bytes
/// in half of its keep-alive.
const INITIAL_BYTES_PER_S: u32 = 1_024;
/// A shorter keep-alive is treated like this one, so that a period is at least [`LATE_MS`].
const KEEPALIVE_S_MIN: u16 = 8;

/// The default value does not pace.
#[derive(Debug, Default)]
pub(super) struct AckPacer {
    /// The time of the latest acknowledgement, or of the latest message sent while none was in flight.
    progress_at: MonotonicMillis,
    /// The time at which the current period, a quarter of the keep-alive, ends.
    period_end: MonotonicMillis,
    /// The bytes acknowledged in the current and in the previous period.
    acknowledged: [u32; 2],
    unacknowledged: u32,
    /// 0 if the client has no keep-alive.
    keepalive_s: u16,
    /// Whether no acknowledgement has arrived since a message was sent while none was in flight.
    awaits_first_ack: bool,
    is_suspended: bool,
}

impl AckPacer {
    pub(super) fn new(keepalive_s: u16) -> AckPacer {
        let keepalive_s = if keepalive_s == 0 { 0 } else { keepalive_s.max(KEEPALIVE_S_MIN) };
        AckPacer { keepalive_s, ..AckPacer::default() }
    }

    /// If no message may be sent now, returns the time from which one may be sent even without an
    /// acknowledgement.
    #[inline]
    pub(super) fn blocked_until(&self, now: MonotonicMillis) -> Option<MonotonicMillis> {
        let limit = self.initial_limit().max(self.acknowledged[0]).max(self.acknowledged[1]);
        let is_at_limit = self.unacknowledged >= limit && self.keepalive_s > 0 && !self.is_suspended;
        Some(self.progress_at + LATE_MS).filter(|until| is_at_limit && now < *until)
    }

    pub(super) fn suspend(&mut self) {
        self.is_suspended = true;
    }

    #[inline]
    pub(super) fn count_sent(&mut self, now: MonotonicMillis, bytes: usize) {
        if self.unacknowledged == 0 {
            (self.progress_at, self.awaits_first_ack) = (now, true);
            self.start_period_if_due(now);
        }
        self.unacknowledged = self.unacknowledged.saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
    }

    /// Counts the end of an exchange, after which `in_flight` remain. Its message is assumed to have the
    /// average size.
    #[inline]
    pub(super) fn count_acknowledged(&mut self, now: MonotonicMillis, in_flight: usize) {
        let is_first = std::mem::take(&mut self.awaits_first_ack);
        if now >= self.progress_at + LATE_MS {
            self.is_suspended = true;
        } else if is_first && self.unacknowledged < self.initial_limit() {
            self.is_suspended = false;
        }
        self.progress_at = now;
        self.start_period_if_due(now);
        let bytes = self.unacknowledged / u32::try_from(in_flight + 1).unwrap_or(u32::MAX);
        self.unacknowledged -= bytes;
        self.acknowledged[0] = self.acknowledged[0].saturating_add(bytes);
    }

    #[inline]
    fn initial_limit(&self) -> u32 {
        u32::from(self.keepalive_s) * INITIAL_BYTES_PER_S
    }

    #[inline]
    fn start_period_if_due(&mut self, now: MonotonicMillis) {
        if now >= self.period_end {
            let period_ms = u64::from(self.keepalive_s) * 1_000 / 4;
            let previous = if now < self.period_end + period_ms { self.acknowledged[0] } else { 0 };
            (self.acknowledged, self.period_end) = ([0, previous], now + period_ms);
        }
    }
}
