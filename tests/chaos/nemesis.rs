//! Random fault injection. The seed determines each fault's kind, target and duration, and the intervals
//! between faults.
//!
//! Only a minority of the replicas is ever unreachable for long, so that the control plane makes progress.
//! Occasionally all replicas are killed together and restarted immediately.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use revoq_tests::daemon::how;
use revoq_tests::{Fleet, Host};
use tokio::time::timeout;

use crate::support::{GRACE, LEASE};

/// The interval between two faults, in milliseconds. On average, one interval in four is long.
const CALM: std::ops::Range<u64> = 300..2_000;
const CALM_LONG: std::ops::Range<u64> = 3_000..6_000;
/// Time limit for a graceful shutdown.
const ENDS_WITHIN: Duration = Duration::from_secs(20);
/// Time limit for finding the leader. After that, a random replica is the target.
const LEADER_KNOWN_WITHIN: Duration = Duration::from_millis(300);
/// Time limit for a replica to notice a full disk. It writes on every lease renewal.
const FILLS_WITHIN: Duration = Duration::from_secs(30);
/// The exit code of a replica after a disk failure.
const DISK: i32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    KillReplica,
    KillAllReplicas,
    KillBroker,
    KillAllBrokers,
    EndReplica,
    FillDisk,
    StopReplica,
    StopBroker,
    StopBrokerLong,
    IsolateReplica,
    IsolateBroker,
    IsolateTogether,
    CutPair,
    Deafen,
    Mute,
    Lose,
    LoseAnswers,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fault::KillReplica => "replica killed",
            Fault::KillAllReplicas => "all replicas killed",
            Fault::KillBroker => "broker killed",
            Fault::KillAllBrokers => "all brokers killed",
            Fault::EndReplica => "replica terminated",
            Fault::FillDisk => "disk full",
            Fault::StopReplica => "replica paused",
            Fault::StopBroker => "broker paused",
            Fault::StopBrokerLong => "broker paused beyond its grace period",
            Fault::IsolateReplica => "replica isolated",
            Fault::IsolateBroker => "broker isolated",
            Fault::IsolateTogether => "broker isolated with a replica",
            Fault::CutPair => "two hosts partitioned",
            Fault::Deafen => "inbound traffic blocked",
            Fault::Mute => "outbound traffic blocked",
            Fault::Lose => "packets lost",
            Fault::LoseAnswers => "responses lost",
        })
    }
}

/// The faults that one injector chooses from, with their relative weights.
///
/// Two injectors run concurrently, so that a broker can be paused during a leader change. They never act on
/// the same process or network.
pub(crate) type Repertoire = &'static [(Fault, u32)];

/// Faults of replicas, and of the network between all hosts.
pub(crate) const CONTROL_PLANE: Repertoire = &[
    (Fault::KillReplica, 10),
    (Fault::KillAllReplicas, 1),
    (Fault::EndReplica, 2),
    (Fault::FillDisk, 2),
    (Fault::StopReplica, 6),
    (Fault::IsolateReplica, 5),
    (Fault::IsolateBroker, 5),
    (Fault::IsolateTogether, 4),
    (Fault::CutPair, 4),
    (Fault::Deafen, 3),
    (Fault::Mute, 3),
    (Fault::Lose, 4),
    (Fault::LoseAnswers, 4),
];

/// Faults of broker processes.
pub(crate) const BROKER_NODES: Repertoire =
    &[(Fault::KillBroker, 2), (Fault::StopBroker, 2), (Fault::StopBrokerLong, 3)];

/// Faults of broker processes, for clusters with replicated sessions.
pub(crate) const BROKER_NODES_OF_MESSAGES: Repertoire =
    &[(Fault::KillBroker, 6), (Fault::KillAllBrokers, 1), (Fault::StopBroker, 2), (Fault::StopBrokerLong, 1)];

/// The rate at which faults are injected.
#[derive(Clone, Copy)]
pub(crate) enum Tempo {
    Steady,
    /// Four times as fast, for short runs.
    Fast,
}

/// Injects random faults into a cluster, one at a time.
pub(crate) struct Nemesis<'a> {
    fleet: &'a Fleet,
    start: Instant,
    tempo: Tempo,
    repertoire: Repertoire,
    random: SmallRng,
    done: BTreeMap<Fault, u64>,
}

/// The number of injected faults of each kind.
#[derive(Default)]
pub(crate) struct Faults(BTreeMap<Fault, u64>);

impl Faults {
    /// Adds the counts of another injector.
    pub(crate) fn and(mut self, others: Faults) -> Faults {
        for (fault, times) in others.0 {
            *self.0.entry(fault).or_default() += times;
        }
        self
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (", self.0.values().sum::<u64>())?;
        for (n, (fault, times)) in self.0.iter().enumerate() {
            write!(f, "{}{fault} {times}", if n == 0 { "" } else { ", " })?;
        }
        f.write_str(")")
    }
}

impl<'a> Nemesis<'a> {
    pub(crate) fn new(
        fleet: &'a Fleet,
        repertoire: Repertoire,
        tempo: Tempo,
        random: SmallRng,
    ) -> Nemesis<'a> {
        Nemesis { fleet, start: Instant::now(), tempo, repertoire, random, done: BTreeMap::new() }
    }

    /// Injects faults until `end`, and repairs each before the next.
    pub(crate) async fn run(mut self, end: Instant) -> Result<Faults> {
        while Instant::now() < end {
            self.calm().await;
            let fault = self.draw();
            *self.done.entry(fault).or_default() += 1;
            self.inflict(fault).await.with_context(|| fault.to_string())?;
        }
        Ok(Faults(self.done))
    }

    fn draw(&mut self) -> Fault {
        let total = self.repertoire.iter().map(|(_, weight)| weight).sum::<u32>();
        let mut drawn = self.random.random_range(0..total);
        let found = self.repertoire.iter().find(|(_, weight)| match drawn.checked_sub(*weight) {
            Some(rest) => {
                drawn = rest;
                false
            }
            None => true,
        });
        found.expect("the random number is below the total weight").0
    }

    async fn calm(&mut self) {
        let calm = if self.random.random_bool(0.25) { CALM_LONG } else { CALM };
        self.wait(calm).await;
    }

    /// Sleeps for a random number of milliseconds in `range`, scaled by the fault rate.
    async fn wait(&mut self, range: std::ops::Range<u64>) {
        let time = Duration::from_millis(self.random.random_range(range));
        let time = match self.tempo {
            Tempo::Steady => time,
            Tempo::Fast => time / 4,
        };
        tokio::time::sleep(time).await;
    }

    /// Picks a replica. Half of the time it is the leader of one of the Raft groups.
    async fn replica(&mut self) -> usize {
        let any = self.random.random_range(0..self.fleet.replicas());
        let leader = match self.random.random_range(0..4) {
            0 => timeout(LEADER_KNOWN_WITHIN, self.fleet.leader()).await.ok().and_then(Result::ok),
            1 => timeout(LEADER_KNOWN_WITHIN, self.fleet.messages_leader()).await.ok().flatten(),
            _ => None,
        };
        leader.unwrap_or(any)
    }

    fn broker(&mut self) -> usize {
        self.random.random_range(0..self.fleet.brokers())
    }

    /// Picks a replica's or a broker's host.
    async fn host(&mut self) -> Host {
        if self.random.random_bool(0.5) {
            Host::Replica(self.replica().await)
        } else {
            Host::Broker(self.broker())
        }
    }

    fn say(&self, fault: Fault, whom: impl fmt::Display) {
        eprintln!("{:8.3} s: {fault}: {whom}", self.start.elapsed().as_secs_f64());
    }

    async fn inflict(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::KillReplica | Fault::EndReplica => self.restart_replica(fault).await,
            Fault::KillAllReplicas => self.restart_all(fault).await,
            Fault::KillBroker => self.restart_broker(fault).await,
            Fault::KillAllBrokers => self.restart_all_brokers(fault).await,
            Fault::FillDisk => self.fill_disk(fault).await,
            Fault::StopReplica | Fault::StopBroker | Fault::StopBrokerLong => self.stop(fault).await,
            _ => self.disturb(fault).await,
        }
    }

    async fn restart_replica(&mut self, fault: Fault) -> Result<()> {
        let n = self.replica().await;
        self.say(fault, Host::Replica(n));
        let process = self.fleet.replica_process(n);
        if fault == Fault::KillReplica {
            process.kill().await?;
        } else {
            process.terminate(ENDS_WITHIN).await?;
        }
        self.wait(0..4_000).await;
        self.fleet.start_replica(n).await
    }

    async fn restart_all(&mut self, fault: Fault) -> Result<()> {
        self.say(fault, "all");
        for n in 0..self.fleet.replicas() {
            self.fleet.replica_process(n).kill().await?;
        }
        for n in 0..self.fleet.replicas() {
            self.fleet.start_replica(n).await?;
        }
        Ok(())
    }

    /// Fills the small disk, waits for its replica to exit, and restarts the replica after freeing the space.
    async fn fill_disk(&mut self, fault: Fault) -> Result<()> {
        let Some((n, disk)) = self.fleet.small_disk() else { return Ok(()) };
        self.say(fault, Host::Replica(n));
        tokio::select! {
            ended = self.fleet.replica_process(n).ended(FILLS_WITHIN) => {
                let status = ended?;
                ensure!(status.code() == Some(DISK), "with a full disk: {}", how(status));
            }
            error = disk.keep_full() => return Err(error),
        }
        self.wait(0..4_000).await;
        disk.free()?;
        self.fleet.start_replica(n).await
    }

    async fn restart_broker(&mut self, fault: Fault) -> Result<()> {
        let n = self.broker();
        self.say(fault, Host::Broker(n));
        self.fleet.broker_process(n).kill().await?;
        self.wait(0..3_000).await;
        self.fleet.start_broker(n).await
    }

    async fn restart_all_brokers(&mut self, fault: Fault) -> Result<()> {
        self.say(fault, "all");
        for n in 0..self.fleet.brokers() {
            self.fleet.broker_process(n).kill().await?;
        }
        self.wait(0..3_000).await;
        for n in 0..self.fleet.brokers() {
            self.fleet.start_broker(n).await?;
        }
        Ok(())
    }

    /// Pauses a process, and resumes it before or after its lease and grace period have expired.
    async fn stop(&mut self, fault: Fault) -> Result<()> {
        let bound = u64::try_from((LEASE + GRACE).as_millis())?;
        let (host, process, time) = match fault {
            Fault::StopReplica => {
                let n = self.replica().await;
                (Host::Replica(n), self.fleet.replica_process(n), 50..2 * bound)
            }
            _ => {
                let n = self.broker();
                let time = if fault == Fault::StopBroker { 50..bound } else { bound..3 * bound };
                (Host::Broker(n), self.fleet.broker_process(n), time)
            }
        };
        self.say(fault, host);
        process.pause().await?;
        self.wait(time).await;
        process.resume().await
    }

    /// Injects a network fault, and later clears all network faults.
    async fn disturb(&mut self, fault: Fault) -> Result<()> {
        let hosts = self.fleet.hosts();
        let host = self.host().await;
        match fault {
            Fault::IsolateReplica => {
                let host = Host::Replica(self.replica().await);
                self.say(fault, host);
                hosts.isolate(host).await?;
            }
            Fault::IsolateBroker => {
                let host = Host::Broker(self.broker());
                self.say(fault, host);
                hosts.isolate(host).await?;
            }
            Fault::IsolateTogether => self.isolate_together(fault).await?,
            Fault::CutPair => {
                let other = Host::Replica((self.replica().await + 1) % self.fleet.replicas());
                self.say(fault, format!("{host} and {other}"));
                hosts.cut(host, other).await?;
            }
            Fault::Deafen | Fault::Mute => {
                self.say(fault, host);
                let others = self.all().filter(|other| *other != host);
                let ways =
                    others.map(|other| if fault == Fault::Mute { (host, other) } else { (other, host) });
                hosts.cut_ways(&ways.collect::<Vec<_>>()).await?;
            }
            Fault::Lose => {
                let percent = self.random.random_range(3..40);
                self.say(fault, format!("{percent}% at {host}"));
                hosts.loss(host, percent).await?;
            }
            _ => {
                self.say(fault, host);
                hosts.cut_oneway(host, Host::Test).await?;
            }
        }
        self.wait(300..8_000).await;
        hosts.heal().await
    }

    fn all(&self) -> impl Iterator<Item = Host> {
        (0..self.fleet.replicas()).map(Host::Replica).chain((0..self.fleet.brokers()).map(Host::Broker))
    }

    /// Partitions one broker and one replica from all other hosts.
    async fn isolate_together(&mut self, fault: Fault) -> Result<()> {
        let pair = [Host::Broker(self.broker()), Host::Replica(self.replica().await)];
        self.say(fault, format!("{} and {}", pair[0], pair[1]));
        let others: Vec<Host> = self.all().filter(|host| !pair.contains(host)).collect();
        self.fleet.hosts().split(&pair, &others).await
    }
}
