//! The broker's side of the lease. It is checked on the packet path, not only by a timer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use revoq_credentials::{LeaseGracePeriod, Millis};

/// How far the wall clock may step back relative to the boot clock between two grants, in milliseconds.
const WALL_STEP_BACK_MAX_MS: u64 = 1000;

/// One reading of a broker's two clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// `CLOCK_BOOTTIME` in milliseconds. It is monotonic and advances while the machine is suspended.
    pub boot: u64,
    /// Milliseconds since the Unix epoch. Used only to check `notAfter` and to detect pauses.
    pub wall: u64,
}

impl ClockReading {
    /// Returns the wall-clock time, for credential verdicts.
    #[must_use]
    #[inline]
    pub fn millis(self) -> Millis {
        Millis(self.wall)
    }
}

/// The state of a broker's lease, which determines what the broker may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// No lease has been granted yet, so there is no usable view.
    NotGranted,
    /// The lease is valid.
    Fresh,
    /// The lease has expired, but the grace period has not.
    Stale,
    /// The grace period has expired. No packet may pass any gate.
    Lapsed,
}

/// A broker's lease expiry, stored in atomics so that the packet path can read it.
///
/// A grant keeps the view fresh for the lease duration, measured from *just before the renewal was sent*. The
/// expiry is tracked on both clocks, and the lease ends as soon as either clock reaches the expiry. After a
/// pause, the wall clock is ahead of the boot clock. Even a small difference must count as elapsed time,
/// because the leader's margin covers only clock drift. NTP slews both clocks equally, and a wall clock that
/// jumps forward only shortens the current lease.
///
/// This type cannot detect a pause after which both clocks continue from where they stopped. The view then
/// remains usable for the rest of the lease and grace period, or until a control plane message reveals the
/// pause (see [`PauseDetector`](crate::PauseDetector)). From then on the view is stale until a later renewal
/// is granted.
#[derive(Debug, Default)]
pub struct LeaseFreshness {
    /// Expiry on the boot clock in milliseconds, or zero before the first grant.
    until: AtomicU64,
    /// Expiry on the wall clock in milliseconds. This field is stored after `until` and loaded before
    /// `until`, so the value that a reader sees never comes from a later grant than its value of `until`.
    until_wall: AtomicU64,
    /// The grace period in milliseconds. `u64::MAX` means that sessions continue however stale the view is.
    grace: AtomicU64,
    /// Whether a pause has been detected since the last grant.
    pause_detected: AtomicBool,
    /// A lease that ends at or before this boot time has lapsed, whatever the grace period.
    lapsed_until: AtomicU64,
}

impl LeaseFreshness {
    /// Records a grant for the renewal sent at `sent`. Grants must be recorded in the order of their
    /// renewals, because each replaces the previous one.
    pub fn grant(&self, sent: ClockReading, lease_ms: u64) {
        self.until.store(sent.boot.saturating_add(lease_ms).max(1), Ordering::Release);
        self.until_wall.store(sent.wall.saturating_add(lease_ms), Ordering::Release);
        self.pause_detected.store(false, Ordering::Release);
    }

    /// Marks the view as stale after a pause that the local clocks missed. It stays stale until the next
    /// [`grant`](LeaseFreshness::grant), which must be for a renewal sent after this call.
    pub fn mark_stale(&self) {
        self.pause_detected.store(true, Ordering::Release);
    }

    /// Sets the grace period from the current `stale_grace` setting. A longer period does not revive a lease
    /// that has lapsed, because the leader may have committed that the node is fenced.
    pub fn set_grace(&self, now: ClockReading, grace: LeaseGracePeriod) {
        if matches!(self.state(now), LeaseState::Lapsed | LeaseState::NotGranted) {
            self.lapsed_until.store(now.boot.max(self.until.load(Ordering::Acquire)), Ordering::Release);
        }
        let grace = match grace {
            LeaseGracePeriod::Bounded(duration) => u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
            LeaseGracePeriod::Never => u64::MAX,
        };
        self.grace.store(grace, Ordering::Release);
    }

    /// Returns the state of the lease at `now`.
    #[inline]
    pub fn state(&self, now: ClockReading) -> LeaseState {
        let until_wall = self.until_wall.load(Ordering::Acquire);
        let until = self.until.load(Ordering::Acquire);
        if until == 0 {
            return LeaseState::NotGranted;
        }
        if now.boot < until && now.wall < until_wall {
            // If the wall clock has stepped back, the elapsed time is unknown and neither clock can be
            // trusted.
            let back = (until_wall - now.wall).saturating_sub(until - now.boot);
            let is_stale = back > WALL_STEP_BACK_MAX_MS || self.pause_detected.load(Ordering::Acquire);
            return if is_stale { LeaseState::Stale } else { LeaseState::Fresh };
        }
        let overdue = now.boot.saturating_sub(until).max(now.wall.saturating_sub(until_wall));
        if overdue < self.grace.load(Ordering::Acquire) && until > self.lapsed_until.load(Ordering::Acquire) {
            LeaseState::Stale
        } else {
            LeaseState::Lapsed
        }
    }

    /// Identifies the current lapse, if there is one. A late grant can admit clients and lapse again between two
    /// checks, so the state alone does not tell whether sessions must be closed again.
    pub fn lapse(&self, now: ClockReading) -> Option<u64> {
        (self.state(now) == LeaseState::Lapsed).then(|| self.until.load(Ordering::Acquire))
    }

    /// Returns the remaining lease in milliseconds, for metrics.
    pub fn remaining_ms(&self, now: ClockReading) -> u64 {
        self.until.load(Ordering::Acquire).saturating_sub(now.boot)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const START: ClockReading = ClockReading { boot: 10_000, wall: 1_000_000 };

    fn later(ms: u64) -> ClockReading {
        ClockReading { boot: START.boot + ms, wall: START.wall + ms }
    }

    fn granted(grace: LeaseGracePeriod) -> LeaseFreshness {
        let freshness = LeaseFreshness::default();
        freshness.set_grace(START, grace);
        freshness.grant(START, 5000);
        freshness
    }

    #[test]
    fn the_lease_expires_and_then_the_grace_period() {
        let freshness = granted(LeaseGracePeriod::Bounded(Duration::from_secs(60)));
        assert_eq!(freshness.state(later(4999)), LeaseState::Fresh);
        assert_eq!(freshness.state(later(5000)), LeaseState::Stale);
        assert_eq!(freshness.state(later(64_999)), LeaseState::Stale);
        assert_eq!(freshness.state(later(65_000)), LeaseState::Lapsed);
        freshness.grant(later(65_000), 5000);
        assert_eq!(freshness.state(later(65_001)), LeaseState::Fresh);
    }

    #[test]
    fn a_longer_grace_period_extends_a_lease_only_until_it_has_lapsed() {
        for (changed_at, state) in [(5_999, LeaseState::Stale), (6_000, LeaseState::Lapsed)] {
            let freshness = granted(LeaseGracePeriod::Bounded(Duration::from_secs(1)));
            freshness.set_grace(later(changed_at), LeaseGracePeriod::Never);
            freshness.grant(START, 5000);
            assert_eq!(freshness.state(later(7_000)), state);
            freshness.grant(later(7_000), 5000);
            assert_eq!(freshness.state(later(60_000)), LeaseState::Stale);
        }
    }

    #[test]
    fn nothing_is_granted_at_first() {
        assert_eq!(LeaseFreshness::default().state(START), LeaseState::NotGranted);
    }

    #[test]
    fn grace_may_be_zero_or_unbounded() {
        assert_eq!(granted(LeaseGracePeriod::Bounded(Duration::ZERO)).state(later(5000)), LeaseState::Lapsed);
        assert_eq!(granted(LeaseGracePeriod::Never).state(later(u64::MAX / 4)), LeaseState::Stale);
    }

    #[test]
    fn a_paused_machine_is_stale_by_its_wall_clock() {
        let freshness = granted(LeaseGracePeriod::Bounded(Duration::from_secs(60)));
        let resumed = |pause| ClockReading { wall: later(100).wall + pause, ..later(100) };
        assert_eq!(freshness.state(resumed(4_899)), LeaseState::Fresh);
        assert_eq!(freshness.state(resumed(4_900)), LeaseState::Stale);
        assert_eq!(freshness.state(resumed(10_000)), LeaseState::Stale);
        assert_eq!(freshness.state(resumed(70_000)), LeaseState::Lapsed);
        // Only a grant for a renewal sent after the pause makes the view fresh again.
        freshness.grant(later(50), 5000);
        assert_eq!(freshness.state(resumed(10_000)), LeaseState::Stale);
        freshness.grant(resumed(10_000), 5000);
        assert_eq!(freshness.state(resumed(10_000)), LeaseState::Fresh);
    }

    #[test]
    fn a_short_pause_counts_too() {
        let freshness = granted(LeaseGracePeriod::Bounded(Duration::from_secs(1)));
        let resumed = ClockReading { wall: later(4_800).wall + 200, ..later(4_800) };
        assert_eq!(freshness.state(resumed), LeaseState::Stale);
        let resumed = ClockReading { wall: later(5_800).wall + 200, ..later(5_800) };
        assert_eq!(freshness.state(resumed), LeaseState::Lapsed);
    }

    #[test]
    fn a_shorter_lease_after_a_pause_expires_on_time() {
        let freshness = granted(LeaseGracePeriod::Bounded(Duration::ZERO));
        // The machine pauses for two seconds, then gets a shorter lease of one second.
        let resumed = |ms| ClockReading { boot: START.boot + ms - 2_000, wall: START.wall + ms };
        freshness.grant(resumed(3_000), 1_000);
        assert_eq!(freshness.state(resumed(3_999)), LeaseState::Fresh);
        assert_eq!(freshness.state(resumed(5_000)), LeaseState::Lapsed);
    }

    #[test]
    fn a_detected_pause_makes_the_view_stale_until_the_next_grant() {
        let freshness = LeaseFreshness::default();
        freshness.mark_stale();
        assert_eq!(freshness.state(START), LeaseState::NotGranted);
        // The view is stale, not lapsed, even with zero grace: a replica clock that jumps forward must not
        // end every session.
        let freshness = granted(LeaseGracePeriod::Bounded(Duration::ZERO));
        freshness.mark_stale();
        assert_eq!(freshness.state(later(4_999)), LeaseState::Stale);
        assert_eq!(freshness.state(later(5_000)), LeaseState::Lapsed);
        freshness.grant(later(5_000), 5000);
        assert_eq!(freshness.state(later(5_001)), LeaseState::Fresh);
    }

    #[test]
    fn a_wall_clock_set_back_is_stale_until_the_next_grant() {
        let freshness = granted(LeaseGracePeriod::Bounded(Duration::from_secs(60)));
        let back = ClockReading { wall: START.wall - 20_000, ..later(100) };
        assert_eq!(freshness.state(back), LeaseState::Stale);
        freshness.grant(back, 5000);
        assert_eq!(freshness.state(back), LeaseState::Fresh);
    }
}
