//! Cluster time: no single wrong clock moves it.

use proptest::prelude::*;
use revoq_credentials::Millis;
use revoq_credentials::limits::SKEW_TOLERANCE_MS;
use revoq_state::cluster::time::{
    ClusterTime, ClusterTimeCheckpoint, DOWNTIME_MAX_MS, LocalClocks, PeerClockReading, SETTLING_MS,
    VoterMembership,
};

const SECOND: u64 = 1_000;
const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;

struct SimulatedReplica {
    /// The error of the replica's wall clock.
    error: i64,
    /// The true time of its last boot.
    booted: u64,
    time: ClusterTime,
    stored: Option<ClusterTimeCheckpoint>,
}

/// Simulated replicas and the true time. The first `voters` replicas are voters.
struct ClockSimulation {
    now: u64,
    voters: usize,
    replicas: Vec<SimulatedReplica>,
}

impl ClockSimulation {
    /// Replicas with correct clocks that have exchanged readings.
    fn new(voters: usize) -> ClockSimulation {
        let mut world = ClockSimulation { now: 1_800_000_000_000, voters, replicas: Vec::new() };
        (0..voters).for_each(|_| world.add(0));
        world.run(SECOND);
        world
    }

    /// Starts a replica without a checkpoint.
    fn add(&mut self, error: i64) {
        let local = LocalClocks { wall: Millis(self.now.saturating_add_signed(error)), monotonic: 5_000 };
        let time = ClusterTime::new(local, None);
        self.replicas.push(SimulatedReplica {
            error,
            booted: self.now - local.monotonic,
            time,
            stored: None,
        });
    }

    fn clocks(&self, n: usize) -> LocalClocks {
        let SimulatedReplica { error, booted, .. } = self.replicas[n];
        LocalClocks { wall: Millis(self.now.saturating_add_signed(error)), monotonic: self.now - booted }
    }

    /// Runs one round of clock readings on replica `n`. Only the voters that it `reaches` respond.
    fn exchange(&mut self, n: usize, reaches: impl Fn(usize) -> bool) {
        let local = self.clocks(n);
        let reading = |peer: usize| {
            let clocks = self.clocks(peer);
            let time = &self.replicas[peer].time;
            let verified = time.is_verified().then(|| time.stamp(clocks));
            PeerClockReading { wall: clocks.wall, verified, monotonic: local.monotonic }
        };
        let peers = (0..self.voters).filter(|peer| *peer != n && reaches(*peer));
        let readings: Vec<PeerClockReading> = peers.map(reading).collect();
        let voters = VoterMembership { count: self.voters, includes_self: n < self.voters };
        let replica = &mut self.replicas[n];
        replica.time.update(local, voters, &readings);
        replica.stored = replica.time.checkpoint(local).or(replica.stored);
    }

    /// Time passes, and then all replicas exchange readings.
    fn run(&mut self, ms: u64) {
        self.now += ms;
        (0..self.replicas.len()).for_each(|n| self.exchange(n, |_| true));
    }

    fn restart(&mut self, n: usize) {
        self.replicas[n].time = ClusterTime::new(self.clocks(n), self.replicas[n].stored);
    }

    fn reboot(&mut self, n: usize, downtime: u64) {
        self.now += downtime;
        let replica = &mut self.replicas[n];
        replica.booted = self.now;
        replica.stored = replica.stored.map(|stored| ClusterTimeCheckpoint { monotonic: None, ..stored });
        self.restart(n);
    }

    fn accept(&mut self, n: usize) {
        let local = self.clocks(n);
        self.replicas[n].time.accept(local);
    }

    /// Returns how far the timestamp of replica `n` is ahead of the true time, in milliseconds.
    fn error(&self, n: usize) -> i64 {
        self.replicas[n].time.stamp(self.clocks(n)).0.cast_signed() - self.now.cast_signed()
    }

    fn errors(&self) -> Vec<i64> {
        (0..self.replicas.len()).map(|n| self.error(n)).collect()
    }

    fn skew(&self, n: usize) -> Option<i64> {
        let local = self.clocks(n);
        self.replicas[n].time.skew(local.wall, local.monotonic)
    }
}

#[test]
fn one_wrong_clock_moves_no_replica_and_is_reported() {
    for (voters, error) in [1, 2, 3, 4, 5].into_iter().flat_map(|n| [(n, 40 * DAY), (n, -40 * DAY)]) {
        let mut world = ClockSimulation::new(voters);
        world.replicas[0].error = error;
        assert_eq!(world.error(0), 0, "before the next update");
        world.run(SECOND);
        world.restart(0);
        world.run(100 * DAY.unsigned_abs());
        assert_eq!(world.errors(), vec![0; voters]);
        assert_eq!(world.replicas[0].time.now(world.clocks(0)), Millis(world.now));
        assert_eq!(world.skew(0), Some(error));

        world.replicas[0].error = 0;
        world.run(SECOND);
        assert_eq!((world.error(0), world.skew(0)), (0, Some(0)), "corrected");
    }
}

#[test]
fn a_time_that_stems_from_one_slow_clock_is_not_confirmed() {
    let tolerance = SKEW_TOLERANCE_MS.cast_signed();
    for (error, voters_needed) in [(0, 2), (-tolerance, 2), (-tolerance - 1, 3), (-DAY, 3)] {
        let mut world = ClockSimulation::new(1);
        world.replicas[0].error = error;
        world.accept(0);
        for voters in 1..=3 {
            world.voters = voters;
            // A learner, whose clock does not count yet.
            world.add(0);
            world.run(SECOND);
            assert_eq!(world.replicas[0].time.is_confirmed(), voters >= voters_needed, "{error} {voters}");
            assert_eq!(world.replicas[0].time.has_majority(), voters == 1 || voters >= voters_needed);
        }
        assert!(world.error(0) >= -tolerance);
        world.exchange(0, |_| false);
        assert!(!world.replicas[0].time.is_confirmed(), "the others do not respond");
    }
}

#[test]
fn a_majority_moves_the_time_in_both_directions() {
    let mut world = ClockSimulation::new(3);
    for error in [40 * DAY, 0] {
        world.replicas[0].error = error;
        world.replicas[1].error = error;
        world.run(SECOND);
        assert_eq!(world.errors(), [error; 3]);
    }
}

#[test]
fn a_clock_within_the_tolerance_is_used_as_it_is() {
    let mut world = ClockSimulation::new(3);
    let tolerance = SKEW_TOLERANCE_MS.cast_signed();
    for (error, expected) in [(tolerance, tolerance), (tolerance + 1, 0), (-tolerance - 1, 0)] {
        world.replicas[0].error = error;
        world.run(SECOND);
        assert_eq!(world.errors(), [expected, 0, 0]);
    }
}

#[test]
fn a_wrong_clock_does_not_win_while_another_replica_is_down() {
    for error in [40 * DAY, -40 * DAY] {
        let mut world = ClockSimulation::new(3);
        world.replicas[0].error = error;
        world.reboot(0, HOUR.unsigned_abs());
        (0..2).for_each(|n| world.exchange(n, |peer| peer != 2));
        assert_eq!(world.errors(), [0; 3]);
    }
}

#[test]
fn without_a_majority_the_stamp_is_a_time_that_has_passed() {
    let mut world = ClockSimulation::new(3);
    world.replicas[0].error = 40 * DAY;
    world.reboot(0, HOUR.unsigned_abs());
    world.exchange(0, |_| false);
    assert_eq!((world.error(0), world.replicas[0].time.is_verified()), (-HOUR, false));

    world.replicas[0].stored = None;
    world.restart(0);
    world.replicas[0].time.handle_committed(Millis(world.now - SECOND));
    world.exchange(0, |_| false);
    assert_eq!((world.error(0), world.skew(0)), (-1_000, None));
}

#[test]
fn growing_and_shrinking_keep_the_time_whichever_clock_is_wrong() {
    for (first, second) in [(40 * DAY, 0), (-40 * DAY, 0), (0, 40 * DAY), (0, -40 * DAY)] {
        let mut world = ClockSimulation::new(1);
        world.replicas[0].error = first;
        world.add(second);
        // The new replica is a learner, then a second voter, and then not a voter again.
        for voters in [1, 2, 1] {
            world.voters = voters;
            world.run(SECOND);
            assert_eq!(world.errors(), [0, 0], "{voters} voters");
        }
    }
}

#[test]
fn a_single_replica_follows_drift_and_small_steps_gradually() {
    let mut world = ClockSimulation::new(1);
    world.replicas[0].error = 60_000;
    world.run(100 * SECOND);
    assert_eq!(world.error(0), 1_000);
    world.run(6_000 * SECOND);
    assert_eq!((world.error(0), world.skew(0)), (60_000, Some(0)));
}

#[test]
fn a_single_replica_accepts_downtime_and_early_corrections_after_a_reboot() {
    let mut world = ClockSimulation::new(1);
    // Without a hardware clock, a machine boots with the time of its shutdown.
    world.replicas[0].error = -DAY;
    world.reboot(0, DAY.unsigned_abs());
    world.run(SECOND);
    for (error, expected) in [(40 * DAY, -DAY), (0, 0)] {
        world.replicas[0].error = error;
        world.run(SECOND);
        assert_eq!(world.error(0), expected);
    }
    world.run(SETTLING_MS);
    world.replicas[0].error = HOUR;
    world.run(SECOND);
    assert_eq!(world.error(0), 0, "the clock has settled");
}

#[test]
fn a_single_replica_that_boots_with_a_wrong_clock_waits_for_the_correction() {
    for error in [40 * DAY, -40 * DAY] {
        let mut world = ClockSimulation::new(1);
        world.replicas[0].error = error;
        world.reboot(0, HOUR.unsigned_abs());
        world.run(2 * SETTLING_MS);
        assert_eq!((world.error(0), world.replicas[0].time.is_verified()), (-HOUR, false));
        world.restart(0);
        world.run(SECOND);
        assert!(world.error(0) <= -HOUR, "a restart confirms nothing");
        world.run(2 * SETTLING_MS);
        world.replicas[0].error = 0;
        world.run(SECOND);
        assert_eq!((world.error(0), world.replicas[0].time.is_verified()), (0, true));
    }
}

#[test]
fn a_long_downtime_expires_credentials_at_once_and_prunes_after_an_operator_confirms_it() {
    let mut world = ClockSimulation::new(1);
    let downtime = DOWNTIME_MAX_MS + SECOND;
    world.reboot(0, downtime);
    world.run(SECOND);
    assert_eq!(world.error(0), -downtime.cast_signed());
    assert_eq!(world.replicas[0].time.now(world.clocks(0)), Millis(world.now));
    world.accept(0);
    world.run(SECOND);
    world.restart(0);
    assert_eq!((world.error(0), world.skew(0)), (0, Some(0)));
}

#[derive(Clone, Debug)]
enum ClockSimulationStep {
    /// Sets the error of the faulty clock.
    Jump(i64),
    Wait(u64),
    /// A round in which the replica reaches only the peers in the bit mask.
    Exchange(usize, u8),
    Restart(usize),
    Reboot(usize, u64),
    LoseCheckpoint(usize),
}

fn step() -> impl Strategy<Value = ClockSimulationStep> {
    let duration = || prop_oneof![0..10 * SECOND, 0..50 * DAY.unsigned_abs()];
    prop_oneof![
        2 => prop_oneof![Just(0), -5_000..5_000_i64, -400 * DAY..400 * DAY].prop_map(ClockSimulationStep::Jump),
        2 => duration().prop_map(ClockSimulationStep::Wait),
        6 => (0..60_usize, any::<u8>()).prop_map(|(n, mask)| ClockSimulationStep::Exchange(n, mask)),
        1 => (0..60_usize).prop_map(ClockSimulationStep::Restart),
        1 => (0..60_usize, duration()).prop_map(|(n, downtime)| ClockSimulationStep::Reboot(n, downtime)),
        1 => (0..60_usize).prop_map(ClockSimulationStep::LoseCheckpoint),
    ]
}

proptest! {
    #[test]
    fn no_stamp_is_ahead_of_the_true_time_whatever_one_clock_does(
        voters in 2..=5_usize,
        steps in prop::collection::vec(step(), 1..200),
    ) {
        let mut world = ClockSimulation::new(voters);
        let tolerance = SKEW_TOLERANCE_MS.cast_signed();
        for step in steps {
            match step {
                ClockSimulationStep::Jump(error) => world.replicas[0].error = error,
                ClockSimulationStep::Wait(ms) => world.now += ms,
                ClockSimulationStep::Exchange(n, mask) => world.exchange(n % voters, |peer| mask >> peer & 1 == 1),
                ClockSimulationStep::Restart(n) => world.restart(n % voters),
                ClockSimulationStep::Reboot(n, downtime) => world.reboot(n % voters, downtime),
                ClockSimulationStep::LoseCheckpoint(n) => world.replicas[n % voters].stored = None,
            }
            // A peer's timestamp may be off by the tolerance, and so may the clock that is compared with it.
            prop_assert!(world.errors().iter().all(|error| *error <= 2 * tolerance), "{:?}", world.errors());
        }
        if voters > 2 {
            world.run(SECOND);
            prop_assert!(world.errors().iter().all(|error| error.abs() <= tolerance), "{:?}", world.errors());
        }
    }
}
