//! The clocks of one machine, as functions of true time.

use std::time::Duration;

use revoq_credentials::Millis;
use revoq_lease::{ClockReading, DRIFT_DIVISOR, MonotonicTime};

/// True time, in microseconds since the start of the run.
pub(crate) type SimulatedTime = u64;

pub(crate) const MILLISECOND: SimulatedTime = 1_000;
pub(crate) const SECOND: SimulatedTime = 1_000_000;

/// The maximum drift of a clock, in parts per million. It keeps any two clocks within one part in
/// [`DRIFT_DIVISOR`] of each other.
pub(crate) const DRIFT_PPM_MAX: i64 = 490_000 / DRIFT_DIVISOR as i64;

/// A machine's boot clock (`CLOCK_BOOTTIME`) and wall clock. Models `clock.rs` of broker-node/broker and
/// control-plane/replica.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedClock {
    /// The boot clock's reading at the start of the run.
    boot: SimulatedTime,
    /// The drift in parts per million. A positive value means that the clock runs fast.
    rate: i64,
    /// The wall clock minus the boot clock, in milliseconds.
    wall_ahead: i64,
    /// The total time for which the machine, and therefore its boot clock, was frozen.
    frozen: SimulatedTime,
    frozen_since: Option<SimulatedTime>,
}

impl SimulatedClock {
    /// Creates a clock. The magnitude of `rate` must not exceed [`DRIFT_PPM_MAX`].
    pub(crate) fn new(boot: SimulatedTime, rate: i64, wall_ahead: i64) -> SimulatedClock {
        assert!(rate.abs() <= DRIFT_PPM_MAX, "a drift of {rate} ppm exceeds the lease margin");
        SimulatedClock { boot, rate, wall_ahead, frozen: 0, frozen_since: None }
    }

    /// Reads the boot clock, in microseconds.
    fn boot(&self, now: SimulatedTime) -> SimulatedTime {
        let ran = self.frozen_since.unwrap_or(now).min(now) - self.frozen;
        let off = i128::from(ran) * i128::from(self.rate) / 1_000_000;
        let ran = i128::from(ran) + off + i128::from(self.boot);
        SimulatedTime::try_from(ran).expect("the boot clock is never negative")
    }

    /// Reads the monotonic time in which leases are measured.
    pub(crate) fn monotonic(&self, now: SimulatedTime) -> MonotonicTime {
        Duration::from_micros(self.boot(now))
    }

    /// Reads both clocks, as a broker does.
    pub(crate) fn read(&self, now: SimulatedTime) -> ClockReading {
        ClockReading { boot: self.boot(now) / MILLISECOND, wall: self.wall(now).0 }
    }

    pub(crate) fn wall(&self, now: SimulatedTime) -> Millis {
        let boot = i64::try_from(self.boot(now) / MILLISECOND).expect("the time fits in 64 bits");
        Millis(u64::try_from(boot + self.wall_ahead).expect("the wall clock is after 1970"))
    }

    /// Returns a true time by which the boot clock has reached `moment`, unless the machine is frozen first.
    pub(crate) fn reaches(&self, now: SimulatedTime, moment: MonotonicTime) -> SimulatedTime {
        let left = moment.saturating_sub(self.monotonic(now));
        let left = u64::try_from(left.as_micros()).expect("the time fits in 64 bits");
        // A slow clock needs less than 1% longer.
        now + left + left / u64::from(DRIFT_DIVISOR) + 1
    }

    /// Stops both clocks, as when a virtual machine is paused or migrated.
    pub(crate) fn freeze(&mut self, now: SimulatedTime) {
        self.frozen_since.get_or_insert(now);
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.frozen_since.is_some()
    }

    /// Restarts the clocks, and steps the wall clock forward by the length of the freeze.
    pub(crate) fn thaw(&mut self, now: SimulatedTime) {
        let Some(since) = self.frozen_since.take() else { return };
        self.frozen += now - since;
        self.step_wall(i64::try_from((now - since).div_ceil(MILLISECOND)).expect("a pause is short"));
    }

    /// Steps the wall clock forward, or backward if `milliseconds` is negative.
    pub(crate) fn step_wall(&mut self, milliseconds: i64) {
        self.wall_ahead += milliseconds;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_between_two_clocks_stays_within_the_lease_margin() {
        let fast = SimulatedClock::new(0, DRIFT_PPM_MAX, 0);
        let slow = SimulatedClock::new(0, -DRIFT_PPM_MAX, 0);
        let fast = fast.monotonic(100 * SECOND);
        let slow = slow.monotonic(100 * SECOND);
        assert!(fast - slow <= slow / DRIFT_DIVISOR, "{fast:?} {slow:?}");
    }

    #[test]
    fn a_freeze_advances_only_the_wall_clock() {
        let mut clock = SimulatedClock::new(5 * SECOND, 0, 1_000_000);
        clock.freeze(SECOND);
        assert_eq!(clock.read(3 * SECOND), clock.read(SECOND));
        clock.thaw(4 * SECOND);
        assert_eq!(clock.read(4 * SECOND).boot, 6_000);
        assert_eq!(clock.read(4 * SECOND).wall, 1_000_000 + 6_000 + 3_000);
        assert_eq!(clock.reaches(4 * SECOND, Duration::from_secs(7)), 4 * SECOND + 1_010_001);
    }
}
