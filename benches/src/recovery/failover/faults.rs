//! The faults of the scenario `roles`, each injected into a new cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::ValueEnum;
use serde::Serialize;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, sleep_until};

use super::probes::{LongestWaits, Probes, SUSPENSION_INTERVAL};
use crate::servers::{ClusterOptions, ClusterSize, ReleaseCluster, count_lapsed_leases};
use crate::system::clock::within;
use crate::system::http::{metric, until_metric};

pub(super) const SIZE: ClusterSize = ClusterSize { replicas: 3, nodes: 3 };
/// The suspensions before the fault. It is a multiple of the number of replicas, so the next one lists the failed
/// replica first.
const WARM_UP_SUSPENSIONS: u32 = 6;
/// How long before that suspension the fault begins, so that the suspension waits for all of the outage.
const FAULT_LEAD: Duration = Duration::from_millis(10);
/// How long the probes continue after a fault. It exceeds the default lease, and the time in which a ping fails.
const FAULT_TIME: Duration = Duration::from_millis(5_500);
const RESTART_TIME: Duration = Duration::from_millis(3_500);
/// How long the probes continue after a quorum has returned.
const RETURN_TIME: Duration = Duration::from_secs(2);
const FOLLOWER_WAIT_MAX_S: f64 = 0.3;
const ELECTION_WAIT_MAX_S: f64 = 1.5;
/// How many clusters are started to find one whose roles suit the fault.
const CLUSTERS_MAX: usize = 5;
const START_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Fault {
    /// A follower of both Raft groups gets SIGKILL.
    FollowerKilled,
    /// A follower of both Raft groups gets SIGSTOP.
    FollowerFrozen,
    /// The leader of only the credentials group gets SIGKILL.
    CredentialsLeaderKilled,
    /// The leader of only the credentials group gets SIGSTOP.
    CredentialsLeaderFrozen,
    /// The leader of only the message log gets SIGKILL.
    LogLeaderKilled,
    /// The leader of only the message log gets SIGSTOP.
    LogLeaderFrozen,
    /// One follower is down, and the other takes 3.5 s to restart. Waits count from the start of its process.
    QuorumReturns,
}

/// The replicas that lead the two Raft groups.
#[derive(Clone, Copy)]
struct Leaders {
    credentials: usize,
    log: usize,
}

/// The effects of one fault.
#[derive(Serialize)]
pub(super) struct FaultEffects {
    #[serde(flatten)]
    pub(super) waits: LongestWaits,
    pub(super) lapsed_leases: usize,
    /// The watch streams that the replica served before it failed.
    watch_streams: f64,
}

impl Fault {
    pub(super) fn description(self) -> &'static str {
        match self {
            Fault::FollowerKilled => "a follower is killed",
            Fault::FollowerFrozen => "a follower is frozen",
            Fault::CredentialsLeaderKilled => "the credentials leader is killed",
            Fault::CredentialsLeaderFrozen => "the credentials leader is frozen",
            Fault::LogLeaderKilled => "the message log's leader is killed",
            Fault::LogLeaderFrozen => "the message log's leader is frozen",
            Fault::QuorumReturns => "a quorum returns",
        }
    }

    /// The threshold of each wait, in seconds.
    pub(super) fn wait_max_s(self) -> f64 {
        let is_of_follower = matches!(self, Fault::FollowerKilled | Fault::FollowerFrozen);
        if is_of_follower { FOLLOWER_WAIT_MAX_S } else { ELECTION_WAIT_MAX_S }
    }

    /// Starts a cluster of the release `broker`, and probes it while the fault lasts.
    pub(super) async fn measure(self, broker: &Path) -> Result<FaultEffects> {
        for _ in 0..CLUSTERS_MAX {
            let logs = TempDir::new()?;
            let mut cluster =
                within(START_TIMEOUT, "starting the cluster", self.start(broker, logs.path())).await?;
            let effects = self.measure_in(&mut cluster).await?;
            cluster.stop().await?;
            if let Some(effects) = effects {
                return Ok(effects);
            }
        }
        bail!("in {CLUSTERS_MAX} clusters, no replica both had the role and served a watch stream")
    }

    /// The broker nodes start after any elections, which could move their watch streams away from a replica.
    async fn start(self, broker: &Path, logs: &Path) -> Result<ReleaseCluster> {
        let options = ClusterOptions { logs: Some(logs), ..Default::default() };
        let mut cluster = ReleaseCluster::start_replicas(broker, SIZE.replicas, options).await?;
        loop {
            for replica in &cluster.replicas {
                until_metric(replica.http, "revoq_control_messages_applied", 1.0).await?;
                until_metric(replica.http, "revoq_control_safe_to_stop", 1.0).await?;
            }
            let leaders = Leaders::among(&cluster, |_| true).await?;
            if !self.candidates(leaders).is_empty() {
                break;
            }
            // Each group elects its next leader independently.
            cluster.freeze_replica(leaders.credentials)?;
            Leaders::among(&cluster, |n| n != leaders.credentials).await?;
            cluster.thaw_replica(leaders.credentials)?;
        }
        cluster.start_nodes(broker, SIZE.nodes, options, |_, _| {}).await?;
        cluster.until_message_log_is_used().await?;
        Ok(cluster)
    }

    /// Returns the replicas that have the role of this fault.
    fn candidates(self, leaders: Leaders) -> Vec<usize> {
        let is_shared = leaders.credentials == leaders.log;
        let has_role = |n: &usize| {
            let is_follower = *n != leaders.credentials && *n != leaders.log;
            match self {
                Fault::FollowerKilled | Fault::FollowerFrozen => is_follower,
                Fault::CredentialsLeaderKilled | Fault::CredentialsLeaderFrozen => {
                    *n == leaders.credentials && !is_shared
                }
                Fault::LogLeaderKilled | Fault::LogLeaderFrozen => *n == leaders.log && !is_shared,
                Fault::QuorumReturns => is_follower && is_shared,
            }
        };
        (0..SIZE.replicas).filter(has_role).collect()
    }

    /// Returns `None` if the replica with the role serves no watch stream, so that its failure would prove nothing.
    async fn measure_in(self, cluster: &mut ReleaseCluster) -> Result<Option<FaultEffects>> {
        let warm_up = SUSPENSION_INTERVAL * WARM_UP_SUSPENSIONS;
        let duration =
            warm_up + if self == Fault::QuorumReturns { RESTART_TIME + RETURN_TIME } else { FAULT_TIME };
        let probes =
            within(START_TIMEOUT, "connecting the probes", Probes::connect(cluster, duration)).await?;
        let leaders = within(START_TIMEOUT, "finding the leaders", Leaders::among(cluster, |_| true)).await?;
        let candidates = self.candidates(leaders);
        let Some(&failing) = candidates.first() else { return Ok(None) };
        let watch_streams = metric(cluster.replicas[failing].http, "revoq_control_watchers").await?;
        if watch_streams == 0.0 {
            return Ok(None);
        }
        if self == Fault::QuorumReturns {
            cluster.kill_replica(candidates[1]).await?;
        }
        let lapsed_before = count_lapsed_leases(&cluster.node_logs())?;
        let start = Instant::now();
        let fault = async {
            sleep_until(start + warm_up - FAULT_LEAD).await;
            self.inject(cluster, failing).await
        };
        let (origin, samples) = tokio::try_join!(fault, probes.run(start, failing))?;
        let lapsed_leases = count_lapsed_leases(&cluster.node_logs())? - lapsed_before;
        Ok(Some(FaultEffects { waits: samples.longest_after(origin), lapsed_leases, watch_streams }))
    }

    /// Makes replica `n` fail. Returns the time from which waits count.
    async fn inject(self, cluster: &mut ReleaseCluster, n: usize) -> Result<Instant> {
        let failed = Instant::now();
        match self {
            Fault::FollowerKilled | Fault::CredentialsLeaderKilled | Fault::LogLeaderKilled => {
                cluster.kill_replica(n).await?;
            }
            Fault::FollowerFrozen | Fault::CredentialsLeaderFrozen | Fault::LogLeaderFrozen => {
                cluster.freeze_replica(n)?;
            }
            Fault::QuorumReturns => {
                cluster.kill_replica(n).await?;
                sleep_until(failed + RESTART_TIME).await;
                cluster.spawn_replica(n)?;
                return Ok(Instant::now());
            }
        }
        Ok(failed)
    }
}

impl Leaders {
    /// Waits until exactly one of the running replicas claims to lead each group.
    async fn among(cluster: &ReleaseCluster, is_running: impl Fn(usize) -> bool) -> Result<Leaders> {
        let claimants = async |gauge: &str| {
            let mut claimants = Vec::new();
            for (n, replica) in cluster.replicas.iter().enumerate() {
                if is_running(n) && metric(replica.http, gauge).await? > 0.0 {
                    claimants.push(n);
                }
            }
            anyhow::Ok(claimants)
        };
        loop {
            if let [credentials] = claimants("revoq_control_leader").await?[..]
                && let [log] = claimants("revoq_control_messages_leader").await?[..]
            {
                return Ok(Leaders { credentials, log });
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
