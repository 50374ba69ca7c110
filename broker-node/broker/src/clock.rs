//! The two clocks: boot time, which is monotonic and includes time spent suspended, and wall-clock time.

use std::time::Duration;

pub(crate) use revoq_lease::ClockReading;
use revoq_message::MonotonicMillis;
use rustix::time::{ClockId, Timespec, clock_gettime};

/// Reads both clocks.
#[inline]
pub(crate) fn now() -> ClockReading {
    ClockReading {
        boot: millis(clock_gettime(ClockId::Boottime)),
        wall: millis(clock_gettime(ClockId::Realtime)),
    }
}

/// Converts to the time type of the protocol state machine.
#[inline]
pub(crate) fn tick(now: ClockReading) -> MonotonicMillis {
    MonotonicMillis(now.boot)
}

/// Returns `CLOCK_BOOTTIME` at full resolution, for measurements.
pub(crate) fn since_boot() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::new(u64::try_from(now.tv_sec).unwrap_or(0), u32::try_from(now.tv_nsec).unwrap_or(0))
}

/// A time before 1970 reads as zero. This fails safe, because no certificate is valid yet at that time.
#[inline]
fn millis(time: Timespec) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanoseconds = u64::try_from(time.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1000).saturating_add(nanoseconds / 1_000_000)
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub(crate) fn duration_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
