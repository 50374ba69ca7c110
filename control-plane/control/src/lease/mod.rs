//! The driver of `revoq-lease`: supplies the time, rows and quorum, and delivers grants.
mod duties;
mod fences;
mod ground;
mod keeper;
mod served;
mod status;

use std::time::Duration;

use revoq_lease::Moment;

pub(crate) use duties::{Due, duties};
pub(crate) use fences::wall_at;
pub(crate) use ground::Ground;
pub(crate) use keeper::LeaseKeeper;
pub(crate) use served::Outlet;

/// Converts to whole milliseconds, for the wire.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Converts to whole microseconds, for the wire.
pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the current time on the lease clock, `CLOCK_BOOTTIME`.
pub(crate) fn moment() -> Moment {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Moment::new(u64::try_from(now.tv_sec).unwrap_or_default(), u32::try_from(now.tv_nsec).unwrap_or_default())
}
