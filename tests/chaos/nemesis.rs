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
use revoq_tests::daemon::describe_exit;
use revoq_tests::{ProcessFleet, TestClusterHost};
use tokio::time::timeout;

/// The lease and grace period that the durations of faults are scaled to. A workload that uses them must
/// tolerate leases that lapse without a fault.
pub(crate) const LEASE: Duration = Duration::from_secs(1);
pub(crate) const GRACE: Duration = Duration::from_secs(1);

/// The interval between two faults, in milliseconds. On average, one interval in four is long.
const INTERVAL_MS: std::ops::Range<u64> = 300..2_000;
const LONG_INTERVAL_MS: std::ops::Range<u64> = 3_000..6_000;
/// Time limit for a graceful shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for finding the leader. After that, a random replica is the target.
const LEADER_LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);
/// Time limit for a replica to notice a full disk. It writes on every lease renewal.
const DISK_FULL_TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of a replica after a disk failure.
const EXIT_DISK_FAILURE: i32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultKind {
    KillReplica,
    KillAllReplicas,
    KillBroker,
    KillAllBrokers,
    TerminateReplica,
    FillDisk,
    PauseReplica,
    PauseBroker,
    PauseBrokerLong,
    IsolateReplica,
    IsolateBroker,
    IsolateTogether,
    CutPair,
    BlockInbound,
    BlockOutbound,
    PacketLoss,
    DropResponses,
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FaultKind::KillReplica => "replica killed",
            FaultKind::KillAllReplicas => "all replicas killed",
            FaultKind::KillBroker => "broker killed",
            FaultKind::KillAllBrokers => "all brokers killed",
            FaultKind::TerminateReplica => "replica terminated",
            FaultKind::FillDisk => "disk full",
            FaultKind::PauseReplica => "replica paused",
            FaultKind::PauseBroker => "broker paused",
            FaultKind::PauseBrokerLong => "broker paused beyond its grace period",
            FaultKind::IsolateReplica => "replica isolated",
            FaultKind::IsolateBroker => "broker isolated",
            FaultKind::IsolateTogether => "broker isolated with a replica",
            FaultKind::CutPair => "two hosts partitioned",
            FaultKind::BlockInbound => "inbound traffic blocked",
            FaultKind::BlockOutbound => "outbound traffic blocked",
            FaultKind::PacketLoss => "packets lost",
            FaultKind::DropResponses => "responses lost",
        })
    }
}

/// The faults that one injector chooses from, with their relative weights.
///
/// Two injectors run concurrently, so that a broker can be paused during a leader change. They never act on
/// the same process or network.
pub(crate) type FaultWeights = &'static [(FaultKind, u32)];

/// Faults of replicas, and of the network between all hosts.
pub(crate) const CONTROL_PLANE: FaultWeights = &[
    (FaultKind::KillReplica, 10),
    (FaultKind::KillAllReplicas, 1),
    (FaultKind::TerminateReplica, 2),
    (FaultKind::FillDisk, 2),
    (FaultKind::PauseReplica, 6),
    (FaultKind::IsolateReplica, 5),
    (FaultKind::IsolateBroker, 5),
    (FaultKind::IsolateTogether, 4),
    (FaultKind::CutPair, 4),
    (FaultKind::BlockInbound, 3),
    (FaultKind::BlockOutbound, 3),
    (FaultKind::PacketLoss, 4),
    (FaultKind::DropResponses, 4),
];

/// Faults of broker processes.
pub(crate) const BROKER_NODES: FaultWeights =
    &[(FaultKind::KillBroker, 2), (FaultKind::PauseBroker, 2), (FaultKind::PauseBrokerLong, 3)];

/// Faults of broker processes, for clusters with replicated sessions.
pub(crate) const REPLICATED_BROKER_NODES: FaultWeights = &[
    (FaultKind::KillBroker, 6),
    (FaultKind::KillAllBrokers, 1),
    (FaultKind::PauseBroker, 2),
    (FaultKind::PauseBrokerLong, 1),
];

/// The rate at which faults are injected.
#[derive(Clone, Copy)]
pub(crate) enum FaultRate {
    Steady,
    /// Four times as fast, for short runs.
    Fast,
}

/// Injects random faults into a cluster, one at a time.
pub(crate) struct FaultInjector<'a> {
    fleet: &'a ProcessFleet,
    start: Instant,
    rate: FaultRate,
    weights: FaultWeights,
    random: SmallRng,
    done: BTreeMap<FaultKind, u64>,
}

/// The number of injected faults of each kind.
#[derive(Default)]
pub(crate) struct FaultCounts(BTreeMap<FaultKind, u64>);

impl FaultCounts {
    /// Adds the counts of another injector.
    pub(crate) fn and(mut self, others: FaultCounts) -> FaultCounts {
        for (fault, times) in others.0 {
            *self.0.entry(fault).or_default() += times;
        }
        self
    }
}

impl fmt::Display for FaultCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (", self.0.values().sum::<u64>())?;
        for (n, (fault, times)) in self.0.iter().enumerate() {
            write!(f, "{}{fault} {times}", if n == 0 { "" } else { ", " })?;
        }
        f.write_str(")")
    }
}

impl<'a> FaultInjector<'a> {
    pub(crate) fn new(
        fleet: &'a ProcessFleet,
        weights: FaultWeights,
        rate: FaultRate,
        random: SmallRng,
    ) -> FaultInjector<'a> {
        FaultInjector { fleet, start: Instant::now(), rate, weights, random, done: BTreeMap::new() }
    }

    /// Injects faults until `end`, and repairs each before the next.
    pub(crate) async fn run(mut self, end: Instant) -> Result<FaultCounts> {
        while Instant::now() < end {
            self.wait_between_faults().await;
            let fault = self.pick_fault();
            if fault == FaultKind::FillDisk && self.fleet.small_disk().is_none() {
                continue;
            }
            *self.done.entry(fault).or_default() += 1;
            self.inject(fault).await.with_context(|| fault.to_string())?;
        }
        Ok(FaultCounts(self.done))
    }

    fn pick_fault(&mut self) -> FaultKind {
        let total = self.weights.iter().map(|(_, weight)| weight).sum::<u32>();
        let mut drawn = self.random.random_range(0..total);
        let found = self.weights.iter().find(|(_, weight)| match drawn.checked_sub(*weight) {
            Some(rest) => {
                drawn = rest;
                false
            }
            None => true,
        });
        found.expect("the random number is below the total weight").0
    }

    async fn wait_between_faults(&mut self) {
        let calm = if self.random.random_bool(0.25) { LONG_INTERVAL_MS } else { INTERVAL_MS };
        self.wait(calm).await;
    }

    /// Sleeps for a random number of milliseconds in `range`, scaled by the fault rate.
    async fn wait(&mut self, range: std::ops::Range<u64>) {
        let time = Duration::from_millis(self.random.random_range(range));
        let time = match self.rate {
            FaultRate::Steady => time,
            FaultRate::Fast => time / 4,
        };
        tokio::time::sleep(time).await;
    }

    /// Picks a replica. Half of the time it is the leader of one of the Raft groups.
    async fn replica(&mut self) -> usize {
        let any = self.random.random_range(0..self.fleet.replicas());
        let leader = match self.random.random_range(0..4) {
            0 => timeout(LEADER_LOOKUP_TIMEOUT, self.fleet.leader()).await.ok().and_then(Result::ok),
            1 => timeout(LEADER_LOOKUP_TIMEOUT, self.fleet.messages_leader()).await.ok().flatten(),
            _ => None,
        };
        leader.unwrap_or(any)
    }

    fn broker(&mut self) -> usize {
        self.random.random_range(0..self.fleet.brokers())
    }

    /// Picks a replica's or a broker's host.
    async fn host(&mut self) -> TestClusterHost {
        if self.random.random_bool(0.5) {
            TestClusterHost::Replica(self.replica().await)
        } else {
            TestClusterHost::Broker(self.broker())
        }
    }

    fn log(&self, fault: FaultKind, whom: impl fmt::Display) {
        eprintln!("{:8.3} s: {fault}: {whom}", self.start.elapsed().as_secs_f64());
    }

    async fn inject(&mut self, fault: FaultKind) -> Result<()> {
        match fault {
            FaultKind::KillReplica | FaultKind::TerminateReplica => self.restart_replica(fault).await,
            FaultKind::KillAllReplicas => self.restart_all(fault).await,
            FaultKind::KillBroker => self.restart_broker(fault).await,
            FaultKind::KillAllBrokers => self.restart_all_brokers(fault).await,
            FaultKind::FillDisk => self.fill_disk(fault).await,
            FaultKind::PauseReplica | FaultKind::PauseBroker | FaultKind::PauseBrokerLong => {
                self.pause(fault).await
            }
            _ => self.inject_network_fault(fault).await,
        }
    }

    async fn restart_replica(&mut self, fault: FaultKind) -> Result<()> {
        let n = self.replica().await;
        self.log(fault, TestClusterHost::Replica(n));
        let process = self.fleet.replica_process(n);
        if fault == FaultKind::KillReplica {
            process.kill().await?;
        } else {
            process.terminate(SHUTDOWN_TIMEOUT).await?;
        }
        self.wait(0..4_000).await;
        self.fleet.start_replica(n).await
    }

    async fn restart_all(&mut self, fault: FaultKind) -> Result<()> {
        self.log(fault, "all");
        for n in 0..self.fleet.replicas() {
            self.fleet.replica_process(n).kill().await?;
        }
        for n in 0..self.fleet.replicas() {
            self.fleet.start_replica(n).await?;
        }
        Ok(())
    }

    /// Fills the small disk, waits for its replica to exit, and restarts the replica after freeing the space.
    async fn fill_disk(&mut self, fault: FaultKind) -> Result<()> {
        let (n, disk) = self.fleet.small_disk().context("no replica has a small disk")?;
        self.log(fault, TestClusterHost::Replica(n));
        tokio::select! {
            ended = self.fleet.replica_process(n).wait_for_exit(DISK_FULL_TIMEOUT) => {
                let status = ended?;
                ensure!(status.code() == Some(EXIT_DISK_FAILURE), "with a full disk: {}", describe_exit(status));
            }
            error = disk.keep_full() => return Err(error),
        }
        self.wait(0..4_000).await;
        disk.free()?;
        self.fleet.start_replica(n).await
    }

    async fn restart_broker(&mut self, fault: FaultKind) -> Result<()> {
        let n = self.broker();
        self.log(fault, TestClusterHost::Broker(n));
        self.fleet.broker_process(n).kill().await?;
        self.wait(0..3_000).await;
        self.fleet.start_broker(n).await
    }

    async fn restart_all_brokers(&mut self, fault: FaultKind) -> Result<()> {
        self.log(fault, "all");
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
    async fn pause(&mut self, fault: FaultKind) -> Result<()> {
        let bound = u64::try_from((LEASE + GRACE).as_millis())?;
        let (host, process, time) = match fault {
            FaultKind::PauseReplica => {
                let n = self.replica().await;
                (TestClusterHost::Replica(n), self.fleet.replica_process(n), 50..2 * bound)
            }
            _ => {
                let n = self.broker();
                let time = if fault == FaultKind::PauseBroker { 50..bound } else { bound..3 * bound };
                (TestClusterHost::Broker(n), self.fleet.broker_process(n), time)
            }
        };
        self.log(fault, host);
        process.pause().await?;
        self.wait(time).await;
        process.resume().await
    }

    /// Injects a network fault, and later clears all network faults.
    async fn inject_network_fault(&mut self, fault: FaultKind) -> Result<()> {
        let hosts = self.fleet.hosts();
        let host = self.host().await;
        match fault {
            FaultKind::IsolateReplica => {
                let host = TestClusterHost::Replica(self.replica().await);
                self.log(fault, host);
                hosts.isolate(host).await?;
            }
            FaultKind::IsolateBroker => {
                let host = TestClusterHost::Broker(self.broker());
                self.log(fault, host);
                hosts.isolate(host).await?;
            }
            FaultKind::IsolateTogether => self.isolate_together(fault).await?,
            FaultKind::CutPair => {
                let other = TestClusterHost::Replica((self.replica().await + 1) % self.fleet.replicas());
                self.log(fault, format!("{host} and {other}"));
                hosts.cut(host, other).await?;
            }
            FaultKind::BlockInbound | FaultKind::BlockOutbound => {
                self.log(fault, host);
                let others = self.all().filter(|other| *other != host);
                let ways =
                    others.map(
                        |other| if fault == FaultKind::BlockOutbound { (host, other) } else { (other, host) },
                    );
                hosts.cut_directions(&ways.collect::<Vec<_>>()).await?;
            }
            FaultKind::PacketLoss => {
                let percent = self.random.random_range(3..40);
                self.log(fault, format!("{percent}% at {host}"));
                hosts.set_host_loss(host, percent).await?;
            }
            _ => {
                self.log(fault, host);
                hosts.cut_oneway(host, TestClusterHost::Test).await?;
            }
        }
        self.wait(300..8_000).await;
        hosts.heal().await
    }

    fn all(&self) -> impl Iterator<Item = TestClusterHost> {
        (0..self.fleet.replicas())
            .map(TestClusterHost::Replica)
            .chain((0..self.fleet.brokers()).map(TestClusterHost::Broker))
    }

    /// Partitions one broker and one replica from all other hosts.
    async fn isolate_together(&mut self, fault: FaultKind) -> Result<()> {
        let pair = [TestClusterHost::Broker(self.broker()), TestClusterHost::Replica(self.replica().await)];
        self.log(fault, format!("{} and {}", pair[0], pair[1]));
        let others: Vec<TestClusterHost> = self.all().filter(|host| !pair.contains(host)).collect();
        self.fleet.hosts().partition(&pair, &others).await
    }
}
