//! Monotonic time, and its conversion to Unix time for other machines.

use std::ops::Add;

/// A point in time, in milliseconds on a monotonic clock with an arbitrary origin.
///
/// All sessions that exchange messages must use the same clock, because the age of a message determines its
/// remaining expiry interval. [`ClockEpoch`] converts between machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonotonicMillis(pub u64);

impl MonotonicMillis {
    /// Milliseconds from `earlier` to `self`; 0 if `earlier` is later.
    #[must_use]
    #[inline]
    pub fn since(self, earlier: MonotonicMillis) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<u64> for MonotonicMillis {
    type Output = MonotonicMillis;

    #[inline]
    fn add(self, ms: u64) -> MonotonicMillis {
        MonotonicMillis(self.0.saturating_add(ms))
    }
}

/// The Unix time, in milliseconds, at which this machine's [`MonotonicMillis`] was 0.
///
/// It lets a time be interpreted on another machine, or after a restart. It changes when the wall clock is
/// set, so callers obtain it again each time they encode or decode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClockEpoch(pub u64);

impl ClockEpoch {
    /// Computes the epoch from simultaneous readings of both clocks.
    #[must_use]
    pub fn at(now: MonotonicMillis, unix_ms: u64) -> ClockEpoch {
        ClockEpoch(unix_ms.saturating_sub(now.0))
    }
}
