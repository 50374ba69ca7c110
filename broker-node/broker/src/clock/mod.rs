//! The two clocks: boot time, which is monotonic and includes time spent suspended, and wall-clock time.

mod cluster_epoch;

use std::time::{Duration, UNIX_EPOCH};

pub(crate) use revoq_lease::ClockReading;
use revoq_message::MonotonicMillis;
use rustix::time::{ClockId, Timespec, clock_gettime};

pub(crate) use cluster_epoch::ClusterEpoch;

/// Reads both clocks.
#[inline]
pub(crate) fn now() -> ClockReading {
    #[cfg(test)]
    if let Some(frozen) = simulated::FROZEN.get() {
        return frozen;
    }
    ClockReading {
        boot: millis(clock_gettime(ClockId::Boottime)),
        // Read through libc, like the clock of rustls, so that libfaketime moves both.
        wall: UNIX_EPOCH.elapsed().map_or(0, duration_millis),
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

/// Simulated time for tests with real sockets, on a single-threaded runtime. Tokio's clock cannot stay paused
/// in such tests, because it would jump to the next timeout whenever the test waits for a socket.
#[cfg(test)]
pub(crate) mod simulated {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        pub(super) static FROZEN: Cell<Option<ClockReading>> = const { Cell::new(None) };
    }

    /// Stops [`now`] on this thread until it is dropped. Tokio's timers keep running.
    pub(crate) struct FrozenClock(());

    impl FrozenClock {
        pub(crate) fn new() -> FrozenClock {
            FROZEN.set(Some(now()));
            FrozenClock(())
        }

        /// Moves [`now`] and tokio's clock forward.
        pub(crate) async fn advance(&self, duration: Duration) {
            let before = now();
            let step = duration_millis(duration);
            FROZEN.set(Some(ClockReading { boot: before.boot + step, wall: before.wall + step }));
            advance_timers(duration).await;
        }
    }

    impl Drop for FrozenClock {
        fn drop(&mut self) {
            FROZEN.set(None);
        }
    }

    /// Moves only tokio's clock forward.
    pub(crate) async fn advance_timers(duration: Duration) {
        tokio::time::pause();
        tokio::time::advance(duration).await;
        tokio::time::resume();
    }
}
