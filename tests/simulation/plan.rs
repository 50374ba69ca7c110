//! The random parameters of a run. Each seed enables a subset of the disruptions, so that each kind is tested
//! both alone and in combination.

use crate::chance::Chance;
use crate::clock::{MILLISECOND, RATE_MAX, SECOND, Time};

/// A kind of failure that the simulation inflicts on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Havoc {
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

const HAVOC: [(Havoc, u64); 15] = [
    (Havoc::Partition, 50),
    (Havoc::OneWay, 40),
    (Havoc::LeaderCutOff, 50),
    (Havoc::BrokerCutOff, 60),
    (Havoc::LinkDown, 35),
    (Havoc::CrashReplica, 60),
    (Havoc::CrashBroker, 50),
    (Havoc::PowerCut, 20),
    (Havoc::StopBroker, 25),
    (Havoc::Pause, 45),
    (Havoc::Freeze, 30),
    (Havoc::WallStep, 15),
    (Havoc::StreamBreak, 50),
    (Havoc::SlowLinks, 35),
    (Havoc::Replace, 25),
];

/// The parameters of one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) replicas: u8,
    pub(crate) brokers: u8,
    pub(crate) operators: u8,
    pub(crate) devices: usize,
    /// The length of the phase with disruptions.
    pub(crate) trouble: Time,
    /// The minimum and maximum network delay.
    pub(crate) delay: (Time, Time),
    pub(crate) lost_permille: u64,
    pub(crate) doubled_permille: u64,
    /// The minimum and maximum time for a write to reach the disk.
    pub(crate) flush: (Time, Time),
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
    pub(crate) calm: (Time, Time),
    pub(crate) havoc: Vec<Havoc>,
    /// The minimum and maximum interval between an administrator's operations.
    pub(crate) think: (Time, Time),
    /// Whether administrators change the lease duration and the grace period.
    pub(crate) terms_change: bool,
    /// Whether the grace period may be `never`.
    pub(crate) may_never: bool,
}

/// Setting values that are far enough apart to be distinguishable within a run.
pub(crate) const LEASES: [&str; 4] = ["300ms", "600ms", "1s", "2s"];
pub(crate) const GRACES: [&str; 5] = ["0s", "300ms", "1s", "2s", "4s"];

impl Plan {
    pub(crate) fn draw(chance: &mut Chance) -> Plan {
        let weighty = chance.between(40, 160);
        let havoc = HAVOC.iter().filter(|(_, percent)| chance.percent(percent * weighty / 100));
        let mut havoc: Vec<Havoc> = havoc.map(|(havoc, _)| *havoc).collect();
        if chance.percent(30) {
            havoc.truncate(2);
        }
        // A machine cannot detect a freeze if its wall clock is also set back within the same lease.
        if havoc.contains(&Havoc::Freeze) {
            havoc.retain(|havoc| *havoc != Havoc::WallStep);
        }
        let may_never = chance.percent(25);
        let slow = chance.percent(12);
        let (calm, think) = (chance.between(150, 1_500), chance.between(80, 500));
        Plan {
            replicas: if chance.percent(15) { 5 } else { 3 },
            brokers: u8::try_from(chance.between(2, 4)).expect("the value is small"),
            operators: u8::try_from(chance.between(2, 3)).expect("the value is small"),
            devices: 4 + chance.index(4),
            trouble: chance.between(6, 18) * SECOND,
            delay: if slow {
                (5 * MILLISECOND, chance.between(40, 250) * MILLISECOND)
            } else {
                (100, chance.between(1, 8) * MILLISECOND)
            },
            lost_permille: chance.pick(&[0, 0, 5, 20, 60]),
            doubled_permille: chance.pick(&[0, 0, 10, 50]),
            flush: chance.pick(&[
                (50, 500),
                (MILLISECOND, 10 * MILLISECOND),
                (MILLISECOND, 400 * MILLISECOND),
            ]),
            preempted_permille: chance.pick(&[0, 5, 30, 150]),
            lease: chance.pick(&LEASES),
            grace: if may_never && chance.percent(50) { "never" } else { chance.pick(&GRACES) },
            ring: chance.pick(&[2, 4, 16, 64]),
            changes_kept: chance.pick(&[3, 12, 60, 1_000]),
            compaction: chance.pick(&[8, 24, 60, 1_000]),
            log_kept: chance.pick(&[0, 4, 20]),
            calm: (calm * MILLISECOND / 2, calm * MILLISECOND * 2),
            havoc,
            think: (think * MILLISECOND / 4, think * MILLISECOND * 2),
            terms_change: chance.percent(50),
            may_never,
        }
    }

    /// Returns a random clock drift within the permitted range.
    pub(crate) fn rate(chance: &mut Chance) -> i64 {
        let limit = u64::try_from(RATE_MAX).expect("positive");
        let rate = i64::try_from(chance.between(0, 2 * limit)).expect("the value is small") - RATE_MAX;
        // Favor the extremes, which use up the whole lease margin.
        chance.pick(&[rate, rate, RATE_MAX, -RATE_MAX])
    }
}
