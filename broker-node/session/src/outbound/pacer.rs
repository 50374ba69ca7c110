//! Paces QoS 1 and 2 messages by the client's acknowledgements.
//!
//! PINGRESP cannot overtake bytes in the buffers of a client or a proxy, and the transport does not reveal how
//! many there are. Acknowledgements do. The pacer limits the unacknowledged bytes to what the client
//! acknowledges in a quarter of its keep-alive. The limit doubles with each round trip of a fast client.
//!
//! A client that acknowledges in batches would stall at that limit. Pacing is therefore suspended when an
//! acknowledgement is late or a large batch arrives, and resumes once the client acknowledges a message promptly.

use crate::MonotonicMillis;

/// The time after which the first acknowledgement is late, in milliseconds.
const LATE_MS: u64 = 2_000;
/// A later acknowledgement is late after half of the keep-alive, or at most this time, because links stall.
const STALL_MS_MAX: u64 = 10_000;
/// A batch follows a pause of at least this time, and arrives within it.
const BATCH_MS: u64 = 200;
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
    /// The number of messages that have these bytes.
    messages: u32,
    /// When the latest batch ends, and its bytes so far.
    batch: (MonotonicMillis, u32),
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
        is_at_limit.then(|| self.late_at()).filter(|until| now < *until)
    }

    /// Returns the number of unacknowledged messages, and since when no acknowledgement has arrived.
    pub(super) fn unacknowledged(&self) -> Option<(u32, MonotonicMillis)> {
        (self.messages > 0).then_some((self.messages, self.progress_at))
    }

    pub(super) fn suspend(&mut self) {
        self.is_suspended = true;
    }

    #[inline]
    pub(super) fn count_sent(&mut self, now: MonotonicMillis, bytes: usize) {
        if self.messages == 0 {
            self.progress_at = now;
            self.awaits_first_ack = true;
            self.start_period_if_due(now);
        }
        self.messages += 1;
        self.unacknowledged = self.unacknowledged.saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
    }

    /// Counts a PUBACK or PUBREC. Its message is assumed to have the average size.
    #[inline]
    pub(super) fn count_acknowledged(&mut self, now: MonotonicMillis) {
        // The message may be from an earlier connection.
        let Some(bytes) = self.unacknowledged.checked_div(self.messages) else { return };
        if now >= self.progress_at + BATCH_MS {
            self.batch = (now + BATCH_MS, 0);
        }
        self.batch.1 = if now < self.batch.0 { self.batch.1.saturating_add(bytes) } else { 0 };
        if now >= self.late_at() || self.batch.1 >= self.initial_limit() {
            self.is_suspended = true;
        } else if self.awaits_first_ack && self.unacknowledged < self.initial_limit() {
            self.is_suspended = false;
        }
        self.progress_at = now;
        self.awaits_first_ack = false;
        self.start_period_if_due(now);
        self.unacknowledged -= bytes;
        self.messages -= 1;
        self.acknowledged[0] = self.acknowledged[0].saturating_add(bytes);
    }

    #[inline]
    fn late_at(&self) -> MonotonicMillis {
        let stall_ms = STALL_MS_MAX.min(u64::from(self.keepalive_s) * 1_000 / 2);
        self.progress_at + if self.awaits_first_ack { LATE_MS } else { stall_ms }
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
            self.acknowledged = [0, previous];
            self.period_end = now + period_ms;
        }
    }
}
