//! The driver of `revoq-lease`: supplies the time, rows and quorum, and delivers grants.
mod backend;
mod fences;
mod keeper;
mod leader_tasks;
mod served;
mod status;

use std::time::Duration;

use revoq_lease::MonotonicTime;

pub(crate) use backend::LeaseBackend;
pub(crate) use fences::wall_at;
pub(crate) use keeper::LeaseKeeper;
pub(crate) use leader_tasks::{DueLeaderTasks, run_leader_tasks};
pub(crate) use served::LeaseGrantSink;

/// Converts to whole milliseconds, for the wire.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Converts to whole microseconds, for the wire.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the current time on the lease clock, `CLOCK_BOOTTIME`.
pub(crate) fn moment() -> MonotonicTime {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    MonotonicTime::new(
        u64::try_from(now.tv_sec).unwrap_or_default(),
        u32::try_from(now.tv_nsec).unwrap_or_default(),
    )
}
