//! The time base of messages that leave or enter this node.
//!
//! A message carries the time at which it was received, and expires relative to it. If this node's wall clock
//! were wrong, other nodes and the message log would discard its messages early, and this node would discard
//! their messages early. So a wall clock that disagrees with cluster time is not used.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use revoq_credentials::limits::SKEW_TOLERANCE_MS;
use revoq_message::{ClockEpoch, Message};

use super::ClockReading;
use crate::clock;

/// The cluster time at which this machine's monotonic clock was zero, or 0 until a replica reports it. Clones
/// share the value.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterEpoch(Arc<AtomicU64>);

impl ClusterEpoch {
    /// Records that cluster time was `time_ms` at some moment between `sent` and `received`. A `time_ms` of 0
    /// means that the replica does not know it. The estimate moves only as far as necessary, so a delayed
    /// response does not disturb it.
    pub(crate) fn observe(&self, sent: ClockReading, received: ClockReading, time_ms: u64) {
        if time_ms > 0 {
            let earliest = time_ms.saturating_sub(received.boot);
            let latest = time_ms.saturating_sub(sent.boot);
            self.0.store(self.cluster(received).max(earliest).min(latest), Ordering::Relaxed);
        }
    }

    /// The epoch for encoding and decoding messages: that of the wall clock, unless it is skewed.
    pub(crate) fn at(&self, now: ClockReading) -> ClockEpoch {
        ClockEpoch(if self.skew_ms(now) <= SKEW_TOLERANCE_MS { local(now) } else { self.cluster(now) })
    }

    /// Unix time in milliseconds, by that epoch.
    pub(crate) fn time_ms(&self, now: ClockReading) -> u64 {
        self.at(now).0.saturating_add(now.boot)
    }

    /// The distance between the wall clock and cluster time.
    pub(crate) fn skew_ms(&self, now: ClockReading) -> u64 {
        local(now).abs_diff(self.cluster(now))
    }

    /// Encodes a message for the message log.
    pub(crate) fn encode(&self, message: &Message) -> Bytes {
        let mut bytes = Vec::with_capacity(message.encoded_len());
        message.encode(self.at(clock::now()), &mut bytes);
        bytes.into()
    }

    /// Decodes a message from the message log.
    pub(crate) fn decode(&self, mut message: Bytes) -> Option<Message> {
        let now = clock::now();
        Some(Message::decode(&mut message, self.at(now)).ok()?.clamp_received(clock::tick(now)))
    }

    /// The epoch by cluster time alone, with which the times of different nodes can be compared.
    pub(crate) fn cluster(&self, now: ClockReading) -> u64 {
        Some(self.0.load(Ordering::Relaxed)).filter(|epoch| *epoch > 0).unwrap_or_else(|| local(now))
    }
}

fn local(now: ClockReading) -> u64 {
    ClockEpoch::at(clock::tick(now), now.wall).0
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOOTED: u64 = 1_800_000_000_000;
    const DAY: i64 = 86_400_000;

    fn at(boot: u64, error: i64) -> ClockReading {
        ClockReading { boot, wall: (BOOTED + boot).saturating_add_signed(error) }
    }

    #[test]
    fn a_skewed_wall_clock_is_replaced_by_cluster_time() {
        for error in [40 * DAY, -40 * DAY] {
            let epoch = ClusterEpoch::default();
            epoch.observe(at(1_000, error), at(1_010, error), BOOTED + 1_005);
            assert_eq!(epoch.at(at(2_000, error)).0.abs_diff(BOOTED), 5);
            assert_eq!(epoch.at(at(3_000, 0)), ClockEpoch(BOOTED), "corrected");
        }
    }

    #[test]
    fn jumps_and_delayed_responses_change_nothing() {
        let epoch = ClusterEpoch::default();
        epoch.observe(at(1_000, 0), at(1_010, 0), BOOTED + 1_005);
        epoch.observe(at(2_000, 0), at(62_000, DAY), BOOTED + 2_005);
        epoch.observe(at(63_000, DAY), at(63_010, DAY), 0);
        assert_eq!(epoch.at(at(64_000, DAY)), ClockEpoch(BOOTED));
        assert_eq!(epoch.skew_ms(at(64_000, DAY)), DAY.unsigned_abs());
    }
}
