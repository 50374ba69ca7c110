//! Limits the output that is committed to the transport, where a response can no longer overtake it.
//!
//! Output is written in chunks of about a quarter of what the connection carries in a second. Before the next
//! chunk, the transport must have sent most of the previous one. A fast connection soon reaches a chunk size
//! that does not limit it.

/// The smallest and the largest chunk, in bytes. Both are powers of two.
const CHUNK_MIN: u32 = 4 * 1024;
const CHUNK_MAX: u32 = 4 * 1024 * 1024;
/// The period over which output is measured, in milliseconds.
const PERIOD_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct WritePacer {
    /// The number of the current period.
    period: u64,
    /// The bytes written in the current and in the previous period.
    written: [u32; 2],
    /// The bytes written since the transport was last found drained.
    unchecked: u32,
    /// The limit on unsent bytes that the transport has, or 0.
    unsent_max: u32,
    /// Whether the transport has blocked since the last chunk was taken.
    pub(super) is_congested: bool,
}

impl WritePacer {
    /// Returns the size of the next chunk, in bytes. `now` is boot time.
    #[inline]
    pub(super) fn chunk_size(&mut self, now: u64) -> u32 {
        let period = now / PERIOD_MS;
        if period != self.period {
            self.written = [0, if period == self.period + 1 { self.written[0] } else { 0 }];
            self.period = period;
        }
        1 << (self.written[0].max(self.written[1]) / 4).clamp(CHUNK_MIN, CHUNK_MAX).ilog2()
    }

    #[inline]
    pub(super) fn count(&mut self, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.written[0] = self.written[0].saturating_add(bytes);
        self.unchecked = self.unchecked.saturating_add(bytes);
    }

    /// Whether the transport must drain before the next chunk.
    #[inline]
    pub(super) fn must_drain(&self, chunk_size: u32) -> bool {
        self.unchecked >= chunk_size
    }

    /// Records the transport's limit on unsent bytes, and returns whether it has changed.
    pub(super) fn set_unsent_max(&mut self, bytes: u32) -> bool {
        std::mem::replace(&mut self.unsent_max, bytes) != bytes
    }

    pub(super) fn drained(&mut self) {
        self.unchecked = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chunk_size_follows_the_recent_rate() {
        let mut pacer = WritePacer::default();
        assert_eq!(pacer.chunk_size(5_000), CHUNK_MIN);
        pacer.count(5_000);
        assert!(pacer.must_drain(CHUNK_MIN));
        assert_eq!(pacer.chunk_size(5_500), CHUNK_MIN);
        pacer.count(300_000);
        assert_eq!([5_900, 6_999, 7_000].map(|now| pacer.chunk_size(now)), [65_536, 65_536, CHUNK_MIN]);
        pacer.count(usize::MAX);
        assert_eq!([7_001, 9_000].map(|now| pacer.chunk_size(now)), [CHUNK_MAX, CHUNK_MIN]);
    }
}
