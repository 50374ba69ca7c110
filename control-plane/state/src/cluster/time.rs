//! Cluster time: a time that no single wrong clock can move.
//!
//! Pruning a denial and expiring a session or message cannot be undone, so they do not rely on a single wall
//! clock. Each replica keeps a [`ClusterTime`], which advances with the monotonic clock and is corrected from
//! the wall clocks of a majority of the voters. A single voter has no peers to compare with, so it rejects
//! any jump that its monotonic clock does not confirm.

use revoq_credentials::Millis;

use crate::limits::SKEW_TOLERANCE_MS;

/// The longest downtime, in milliseconds, that a single voter accepts after a reboot. The monotonic clock
/// restarts with the machine, so a shorter forward jump is indistinguishable from downtime. This is far less
/// than the time for which a denial is retained after its credential expires.
pub const DOWNTIME_MAX_MS: u64 = 7 * 24 * 3_600_000;

/// For this many milliseconds after a reboot, a single voter follows corrections of its wall clock, because
/// NTP steps the clock soon after boot.
pub const SETTLING_MS: u64 = 15 * 60_000;

/// A single voter slews cluster time towards a wall clock that differs by up to this many milliseconds, so
/// that drift and small steps need no operator action.
pub const SLEW_RANGE_MS: u64 = 5 * 60_000;

/// Slewing adjusts cluster time by at most the elapsed time divided by this number.
const SLEW_DIVISOR: u64 = 100;

/// Both clocks of a machine, read at the same moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalClocks {
    /// The wall clock, which may be wrong and may jump.
    pub wall: Millis,
    /// Milliseconds since boot, including suspend.
    pub monotonic: u64,
}

/// Another voter's response to a query for its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerClockReading {
    /// The voter's wall clock.
    pub wall: Millis,
    /// The voter's cluster time, if verified.
    pub verified: Option<Millis>,
    /// The local monotonic clock at the moment of the reading.
    pub monotonic: u64,
}

/// The replicas whose clocks count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterMembership {
    /// 0 while the membership is unknown.
    pub count: usize,
    /// False on a learner.
    pub includes_self: bool,
}

/// A verified cluster time, stored so that it survives a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTimeCheckpoint {
    /// The cluster time.
    pub time: Millis,
    /// The monotonic clock at that time. Restore it as `None` if the machine has rebooted since.
    pub monotonic: Option<u64>,
}

/// A clock's offset in milliseconds from the local monotonic clock. It changes only if the clock drifts or
/// jumps.
type ClockOffset = i128;

/// One replica's estimate of cluster time.
///
/// Call [`update`](Self::update) about once a second, and store the [`checkpoint`](Self::checkpoint)
/// periodically. Between updates, a jump of the wall clock has no effect.
///
/// | state | [`stamp`](Self::stamp) | [`now`](Self::now) |
/// |---|---|---|
/// | verified, wall clock agrees | wall clock | wall clock |
/// | verified, wall clock is skewed | cluster time | cluster time |
/// | not verified | the latest time known to have passed | wall clock, but not before `stamp` |
#[derive(Clone, Debug)]
pub struct ClusterTime {
    verified: Option<ClockOffset>,
    /// A lower bound from before the reboot. Dropped once the time is verified and has settled.
    floor: Option<ClockOffset>,
    /// The time of the last committed command: the only bound on a replica without a checkpoint.
    committed: Millis,
    /// The monotonic clock at the start, and at the last update.
    started: u64,
    updated: u64,
    is_confirmed: bool,
    has_majority: bool,
}

impl ClusterTime {
    /// Creates the estimate at startup. If the machine has not rebooted since the checkpoint, the time
    /// continues from the checkpoint and is verified.
    #[must_use]
    pub fn new(local: LocalClocks, checkpoint: Option<ClusterTimeCheckpoint>) -> ClusterTime {
        let started = local.monotonic;
        let verified = checkpoint.and_then(|ClusterTimeCheckpoint { time, monotonic }| {
            monotonic.filter(|then| *then <= started).map(|then| offset(time, then))
        });
        let floor = checkpoint.filter(|_| verified.is_none()).map(|before| offset(before.time, started));
        ClusterTime {
            verified,
            floor,
            committed: Millis(0),
            started,
            updated: started,
            is_confirmed: false,
            has_majority: false,
        }
    }

    /// Updates the estimate from one round of queries, with at most one reading from each other voter.
    pub fn update(&mut self, local: LocalClocks, voters: VoterMembership, readings: &[PeerClockReading]) {
        let mut clocks: Vec<ClockOffset> =
            readings.iter().map(|peer| offset(peer.wall, peer.monotonic)).collect();
        clocks.extend(voters.includes_self.then(|| offset(local.wall, local.monotonic)));
        clocks.sort_unstable();
        let majority = voters.count.max(clocks.len()) / 2 + 1;
        match (voters, readings) {
            (VoterMembership { count: 1, includes_self: true }, _) => self.update_alone(local),
            // The only voter may have rejected a jump of its own wall clock.
            (VoterMembership { count: 1, .. }, [voter]) => {
                self.verify(offset(voter.verified.unwrap_or(voter.wall), voter.monotonic));
            }
            _ => self.update_by_majority(&clocks, majority, readings),
        }
        self.updated = local.monotonic;
        let verified = self.verified;
        let tolerance = ClockOffset::from(SKEW_TOLERANCE_MS);
        let skews = || clocks.iter().filter_map(|clock| Some(clock - verified?));
        self.is_confirmed = skews().filter(|skew| *skew <= tolerance).count() >= majority.max(2);
        self.has_majority = skews().filter(|skew| skew.abs() <= tolerance).count() >= majority;
    }

    /// Records the time of the last committed command. It is used only while cluster time is not verified.
    pub fn handle_committed(&mut self, time: Millis) {
        self.committed = time;
    }

    /// Accepts the wall clock as correct. Called at bootstrap, and when an operator confirms a jump.
    pub fn accept(&mut self, local: LocalClocks) {
        self.verify(offset(local.wall, local.monotonic));
    }

    /// The timestamp for commands and log entries, and so for every irreversible step. It is always
    /// available. While the time is not verified, the timestamp errs on the early side, so nothing is pruned
    /// or expires prematurely.
    #[must_use]
    pub fn stamp(&self, local: LocalClocks) -> Millis {
        match (self.verified, self.floor) {
            (Some(verified), _) => {
                let time = time(verified, local.monotonic);
                if time.0.abs_diff(local.wall.0) <= SKEW_TOLERANCE_MS { local.wall } else { time }
            }
            (None, Some(floor)) => time(floor, local.monotonic),
            (None, None) => self.committed.min(local.wall),
        }
    }

    /// The time for checking and issuing validity periods. It is later than [`stamp`](Self::stamp) only while
    /// the time is not verified, so that a credential that expired during a long downtime is rejected.
    #[must_use]
    pub fn now(&self, local: LocalClocks) -> Millis {
        let stamp = self.stamp(local);
        if self.is_verified() { stamp } else { stamp.max(local.wall) }
    }

    /// Whether a majority, the monotonic clock or an operator has established the time.
    #[must_use]
    pub fn is_verified(&self) -> bool {
        self.verified.is_some()
    }

    /// Whether the last round showed that the time is not behind: a majority of the voters' clocks, and at least
    /// two, had not passed it. A verified time may instead stem from a single clock.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Whether a majority of the voters' clocks agreed with the time in the last round. Otherwise, a clock that differs
    /// may be the correct one.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        self.has_majority
    }

    /// Milliseconds by which a wall clock is ahead of cluster time; negative if it is behind. `None` if there
    /// is nothing to compare it with.
    #[must_use]
    pub fn skew(&self, wall: Millis, monotonic: u64) -> Option<i64> {
        let skew = offset(wall, monotonic) - self.verified.or(self.floor)?;
        Some(i64::try_from(skew).unwrap_or(if skew < 0 { i64::MIN } else { i64::MAX }))
    }

    /// The state to store. `None` while the time is not verified, in which case the stored checkpoint
    /// remains.
    #[must_use]
    pub fn checkpoint(&self, local: LocalClocks) -> Option<ClusterTimeCheckpoint> {
        let time = time(self.verified?, local.monotonic);
        Some(ClusterTimeCheckpoint { time, monotonic: Some(local.monotonic) })
    }

    fn verify(&mut self, offset: ClockOffset) {
        self.verified = Some(offset);
        self.floor = None;
    }

    /// As long as only a minority of the clocks is wrong, the true time lies between two bounds. The lower
    /// bound is the latest time that a majority has reached. The upper bound is the earliest time that a
    /// majority has not passed. With readings from all of an odd number of voters, both bounds are the
    /// median. With fewer readings the bounds may be far apart, and the previous estimate is clamped to them.
    /// A slow clock must not move the time either: deadlines based on the slow time would expire as soon as
    /// the clock is corrected.
    fn update_by_majority(&mut self, clocks: &[ClockOffset], majority: usize, readings: &[PeerClockReading]) {
        let of_peers = readings.iter().filter_map(|peer| Some(offset(peer.verified?, peer.monotonic)));
        let estimate = self.verified.or_else(|| of_peers.min());
        if clocks.len() >= majority {
            let reached = clocks[clocks.len() - majority];
            let not_passed = clocks[majority - 1];
            self.verify(estimate.or(self.floor).unwrap_or(reached).clamp(reached, not_passed));
        } else if let Some(estimate) = estimate {
            self.verify(estimate);
        }
    }

    fn update_alone(&mut self, local: LocalClocks) {
        let wall = offset(local.wall, local.monotonic);
        if self.is_verified() && local.monotonic.saturating_sub(self.started) > SETTLING_MS {
            self.floor = None;
        }
        let plausible = -ClockOffset::from(SKEW_TOLERANCE_MS)..=ClockOffset::from(DOWNTIME_MAX_MS);
        match (self.verified, self.floor) {
            (None, None) => self.verified = Some(wall),
            (_, Some(floor)) if plausible.contains(&(wall - floor)) => self.verified = Some(wall),
            (Some(verified), _) if (wall - verified).abs() <= ClockOffset::from(SLEW_RANGE_MS) => {
                let step = ClockOffset::from(local.monotonic.saturating_sub(self.updated) / SLEW_DIVISOR);
                self.verified = Some(wall.clamp(verified - step, verified + step));
            }
            _ => {}
        }
    }
}

fn offset(time: Millis, monotonic: u64) -> ClockOffset {
    ClockOffset::from(time.0) - ClockOffset::from(monotonic)
}

fn time(offset: ClockOffset, monotonic: u64) -> Millis {
    Millis(u64::try_from((offset + ClockOffset::from(monotonic)).max(0)).unwrap_or(u64::MAX))
}
