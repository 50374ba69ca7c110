//! Detection of machine pauses that a broker's own clocks do not show.

use crate::{ClockReading, DRIFT_DIVISOR};

/// Maximum tolerated skew between the wall clocks of two replicas, in milliseconds.
const REPLICA_SKEW_MAX_MS: u64 = 1000;

/// Detects that this machine was paused, by comparing its clock with the control plane's.
///
/// When a paused virtual machine resumes, both of its clocks may continue from where they stopped. Its lease
/// then still looks fresh, although the leader has fenced the node in the meantime. Every message from a
/// replica carries a timestamp. If replica time has advanced further than the local boot clock since a
/// renewal was sent, the local clock must have stopped.
///
/// Network delay cannot be mistaken for a pause: the first timestamp is taken after the renewal arrived, and
/// the second before the message left. A replica clock that jumps forward does look like a pause, but that
/// only costs the broker an extra renewal.
#[derive(Debug, Default)]
pub struct PauseDetector {
    /// For the last grant: the local boot time at which the renewal was sent, and the replica's timestamp.
    last_grant: Option<(u64, u64)>,
}

impl PauseDetector {
    /// Records a grant for a renewal sent at `sent`. `time_ms` is the replica's timestamp, or 0 if it sent
    /// none.
    pub fn record_grant(&mut self, sent: ClockReading, time_ms: u64) {
        self.last_grant = (time_ms > 0).then_some((sent.boot, time_ms));
    }

    /// Checks a message received at `now`. `time_ms` is the replica's timestamp, or 0 if it sent none.
    ///
    /// If the machine was paused, returns a lower bound for the pause in milliseconds, and the caller must
    /// call [`LeaseFreshness::mark_stale`](crate::LeaseFreshness::mark_stale). Each pause is reported once.
    pub fn check(&mut self, now: ClockReading, time_ms: u64) -> Option<u64> {
        let (sent, granted) = self.last_grant?;
        let local_elapsed = now.boot.saturating_sub(sent);
        let replica_elapsed = time_ms.saturating_sub(granted);
        let tolerated = local_elapsed + local_elapsed / u64::from(DRIFT_DIVISOR) + REPLICA_SKEW_MAX_MS;
        if replica_elapsed <= tolerated {
            return None;
        }
        self.last_grant = None;
        Some(replica_elapsed - local_elapsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The replica's wall clock when the local boot clock is zero.
    const REPLICA_EPOCH: u64 = 1_700_000_000_000;

    fn at(boot: u64) -> ClockReading {
        ClockReading { boot, wall: boot }
    }

    #[test]
    fn a_pause_hidden_from_local_clocks_is_reported_once() {
        let mut pauses = PauseDetector::default();
        assert_eq!(pauses.check(at(0), REPLICA_EPOCH), None, "nothing to compare with");
        pauses.record_grant(at(1_000), REPLICA_EPOCH + 1_005);
        assert_eq!(pauses.check(at(2_000), REPLICA_EPOCH + 2_000), None);
        // A ten-minute pause that the local clock missed.
        assert_eq!(pauses.check(at(2_100), REPLICA_EPOCH + 602_100), Some(599_995));
        assert_eq!(pauses.check(at(2_101), REPLICA_EPOCH + 602_101), None, "reported only once");
        pauses.record_grant(at(2_102), REPLICA_EPOCH + 602_103);
        assert_eq!(pauses.check(at(2_500), REPLICA_EPOCH + 602_500), None);
        assert_eq!(pauses.check(at(2_600), REPLICA_EPOCH + 604_600), Some(1_999), "a second pause");
    }

    #[test]
    fn delay_and_small_skew_are_not_reported_as_pauses() {
        let mut pauses = PauseDetector::default();
        // The renewal was delayed by five seconds, and the next message not at all.
        pauses.record_grant(at(0), REPLICA_EPOCH + 5_000);
        assert_eq!(pauses.check(at(6_000), REPLICA_EPOCH + 6_000), None);
        // The response was delayed by five seconds.
        pauses.record_grant(at(0), REPLICA_EPOCH);
        assert_eq!(pauses.check(at(5_000), REPLICA_EPOCH), None);
        // A different replica, whose clock is ahead or behind.
        assert_eq!(pauses.check(at(100), REPLICA_EPOCH + 1_100), None);
        assert_eq!(pauses.check(at(100), REPLICA_EPOCH - 60_000), None);
        // An hour without a grant, with a local clock that is half a percent slow.
        assert_eq!(pauses.check(at(3_582_000), REPLICA_EPOCH + 3_600_000), None);
    }

    #[test]
    fn missing_timestamps_are_ignored() {
        let mut pauses = PauseDetector::default();
        pauses.record_grant(at(1_000), REPLICA_EPOCH);
        assert_eq!(pauses.check(at(1_100), 0), None);
        pauses.record_grant(at(2_000), 0);
        assert_eq!(pauses.check(at(2_100), REPLICA_EPOCH + 600_000), None);
    }
}
