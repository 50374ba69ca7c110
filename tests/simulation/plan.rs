//! The random parameters of a run. Each seed enables a subset of the disruptions, so that each kind is tested
//! both alone and in combination.

use crate::clock::{DRIFT_PPM_MAX, MILLISECOND, SECOND, SimulatedTime};
use crate::rng::SeededRng;

/// A kind of failure that the simulation inflicts on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disruption {
    /// The processes are split into two groups that cannot reach each other.
    Partition,
    /// One process either cannot send or cannot receive.
    OneWay,
    /// The leader is isolated from all processes, or only from the other replicas.
    LeaderCutOff,
    /// A broker is isolated from every replica.
    BrokerCutOff,
    /// Two replicas cannot reach each other.
    LinkDown,
    /// A replica crashes and restarts later.
    CrashReplica,
    CrashBroker,
    /// All replicas lose power at once.
    PowerCut,
    /// A broker shuts down gracefully.
    StopBroker,
    /// A process is paused, as by SIGSTOP.
    Pause,
    /// A machine is frozen, including its clocks.
    Freeze,
    /// A broker's wall clock is stepped.
    WallStep,
    StreamBreak,
    SlowLinks,
    /// A replica loses its disk and is replaced.
    Replace,
}

const DISRUPTIONS: [(Disruption, u64); 15] = [
    (Disruption::Partition, 50),
    (Disruption::OneWay, 40),
    (Disruption::LeaderCutOff, 50),
    (Disruption::BrokerCutOff, 60),
    (Disruption::LinkDown, 35),
    (Disruption::CrashReplica, 60),
    (Disruption::CrashBroker, 50),
    (Disruption::PowerCut, 20),
    (Disruption::StopBroker, 25),
    (Disruption::Pause, 45),
    (Disruption::Freeze, 30),
    (Disruption::WallStep, 15),
    (Disruption::StreamBreak, 50),
    (Disruption::SlowLinks, 35),
    (Disruption::Replace, 25),
];

/// The parameters of one run.
#[derive(Clone, Debug)]
pub(crate) struct ScenarioPlan {
    pub(crate) replicas: u8,
    pub(crate) brokers: u8,
    pub(crate) administrators: u8,
    pub(crate) devices: usize,
    /// The length of the phase with disruptions.
    pub(crate) disruption_phase: SimulatedTime,
    /// The minimum and maximum network delay.
    pub(crate) delay: (SimulatedTime, SimulatedTime),
    pub(crate) lost_permille: u64,
    pub(crate) duplicated_permille: u64,
    /// The minimum and maximum time for a write to reach the disk.
    pub(crate) flush: (SimulatedTime, SimulatedTime),
    /// The probability that a thread is preempted before a step, in thousandths.
    pub(crate) preempted_permille: u64,
    /// The initial settings.
    pub(crate) lease: &'static str,
    pub(crate) grace: &'static str,
    /// The capacity of a replica's event ring buffer, and the number of revisions whose change rows it
    /// retains.
    pub(crate) ring: usize,
    pub(crate) changes_kept: u64,
    /// The number of entries between compactions, and the number that a compaction retains.
    pub(crate) compaction: u64,
    pub(crate) log_kept: u64,
    /// The minimum and maximum interval between disruptions.
    pub(crate) disruption_interval: (SimulatedTime, SimulatedTime),
    pub(crate) disruptions: Vec<Disruption>,
    /// The minimum and maximum interval between an administrator's operations.
    pub(crate) think_time: (SimulatedTime, SimulatedTime),
    /// Whether administrators change the lease duration and the grace period.
    pub(crate) terms_change: bool,
    /// Whether the grace period may be `never`.
    pub(crate) allows_unlimited_grace: bool,
}

/// Setting values that are far enough apart to be distinguishable within a run.
pub(crate) const LEASES: [&str; 4] = ["300ms", "600ms", "1s", "2s"];
pub(crate) const GRACES: [&str; 5] = ["0s", "300ms", "1s", "2s", "4s"];

impl ScenarioPlan {
    pub(crate) fn random(rng: &mut SeededRng) -> ScenarioPlan {
        let intensity = rng.between(40, 160);
        let disruptions = DISRUPTIONS.iter().filter(|(_, percent)| rng.percent(percent * intensity / 100));
        let mut disruptions: Vec<Disruption> = disruptions.map(|(disruptions, _)| *disruptions).collect();
        if rng.percent(30) {
            disruptions.truncate(2);
        }
        // A machine cannot detect a freeze if its wall clock is also set back within the same lease.
        if disruptions.contains(&Disruption::Freeze) {
            disruptions.retain(|disruption| *disruption != Disruption::WallStep);
        }
        let allows_unlimited_grace = rng.percent(25);
        let slow = rng.percent(12);
        let calm = rng.between(150, 1_500);
        let think = rng.between(80, 500);
        ScenarioPlan {
            replicas: if rng.percent(15) { 5 } else { 3 },
            brokers: u8::try_from(rng.between(2, 4)).expect("the value is small"),
            administrators: u8::try_from(rng.between(2, 3)).expect("the value is small"),
            devices: 4 + rng.index(4),
            disruption_phase: rng.between(6, 18) * SECOND,
            delay: if slow {
                (5 * MILLISECOND, rng.between(40, 250) * MILLISECOND)
            } else {
                (100, rng.between(1, 8) * MILLISECOND)
            },
            lost_permille: rng.pick(&[0, 0, 5, 20, 60]),
            duplicated_permille: rng.pick(&[0, 0, 10, 50]),
            flush: rng.pick(&[(50, 500), (MILLISECOND, 10 * MILLISECOND), (MILLISECOND, 400 * MILLISECOND)]),
            preempted_permille: rng.pick(&[0, 5, 30, 150]),
            lease: rng.pick(&LEASES),
            grace: if allows_unlimited_grace && rng.percent(50) { "never" } else { rng.pick(&GRACES) },
            ring: rng.pick(&[2, 4, 16, 64]),
            changes_kept: rng.pick(&[3, 12, 60, 1_000]),
            compaction: rng.pick(&[8, 24, 60, 1_000]),
            log_kept: rng.pick(&[0, 4, 20]),
            disruption_interval: (calm * MILLISECOND / 2, calm * MILLISECOND * 2),
            disruptions,
            think_time: (think * MILLISECOND / 4, think * MILLISECOND * 2),
            terms_change: rng.percent(50),
            allows_unlimited_grace,
        }
    }

    /// Returns a plan without disruptions, in which administrators neither change the lease terms nor remove nodes.
    pub(crate) fn healthy(rng: &mut SeededRng) -> ScenarioPlan {
        // In an idle cluster, only a missing renewal reveals a replica that hangs.
        let think = rng.pick(&[200 * MILLISECOND, SECOND, 60 * SECOND]);
        ScenarioPlan {
            delay: (100, 2 * MILLISECOND),
            lost_permille: 0,
            flush: (50, 500),
            preempted_permille: 0,
            // Two thirds of it outlast an election with a split vote.
            lease: "7s",
            disruptions: Vec::new(),
            think_time: (think / 20, think),
            terms_change: false,
            allows_unlimited_grace: true,
            ..ScenarioPlan::random(rng)
        }
    }

    /// Returns a healthy plan in which all links are about equally slow.
    pub(crate) fn slow(rng: &mut SeededRng) -> ScenarioPlan {
        let delay = rng.between(10, 250) * MILLISECOND;
        ScenarioPlan { delay: (delay, delay + delay / 10), ..ScenarioPlan::healthy(rng) }
    }

    /// Returns a random clock drift within the permitted range.
    pub(crate) fn random_drift(rng: &mut SeededRng) -> i64 {
        let limit = u64::try_from(DRIFT_PPM_MAX).expect("positive");
        let rate = i64::try_from(rng.between(0, 2 * limit)).expect("the value is small") - DRIFT_PPM_MAX;
        // Favor the extremes, which use up the whole lease margin.
        rng.pick(&[rate, rate, DRIFT_PPM_MAX, -DRIFT_PPM_MAX])
    }
}
