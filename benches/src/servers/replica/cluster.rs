//! A cluster of replicas that report when they apply each revision.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::v1;
use revoq_proto::v1::sessions_client::SessionsClient;
use tonic::transport::Channel;

use super::{ReplicaParameters, ReplicaProcess};
use crate::system::usage::ResourceUsage;

const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A replica that joins receives the whole state.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1_800);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How many changes the replicas retain for watchers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangeRetention {
    /// See `limits.changes_kept` of a replica.
    pub(crate) changes: u64,
    /// See `limits.changes_in_memory` of a replica.
    pub(crate) in_memory: usize,
}

impl Default for ChangeRetention {
    fn default() -> ChangeRetention {
        let limits = revoq_control::Limits::default();
        ChangeRetention { changes: limits.changes_kept, in_memory: limits.changes_in_memory }
    }
}

/// A cluster in a directory, with one process per replica.
pub(crate) struct ReplicaCluster {
    /// `None` for a replica that was killed.
    replicas: Vec<Option<ReplicaProcess>>,
    pub(crate) addresses: Vec<String>,
    tls: Tls,
    retention: ChangeRetention,
    directory: PathBuf,
}

/// Returns the parameters of replica `n`. A replica that restarts reuses its ephemeral port.
fn job(directory: &Path, retention: ChangeRetention, n: usize) -> ReplicaParameters {
    ReplicaParameters {
        name: format!("replica-{}", n + 1),
        data: directory.join(format!("replica-{}", n + 1)),
        join: None,
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        changes_kept: retention.changes,
        changes_in_memory: retention.in_memory,
    }
}

impl ReplicaCluster {
    /// Starts the existing replicas, or bootstraps the first, and then adds replicas until there are `count`.
    pub(crate) async fn start(
        directory: &Path,
        count: usize,
        retention: ChangeRetention,
    ) -> Result<ReplicaCluster> {
        let job = |n| job(directory, retention, n);
        let existing = (0..).take_while(|n| job(*n).data.exists()).count();
        ensure!(
            existing <= count,
            "{} has {existing} replicas: pass --replicas {existing}",
            directory.display()
        );
        let first = ReplicaProcess::start(&job(0)).await?;
        let tls = Tls::Mutual(Bundle::parse(&first.bundle()?)?.identity());
        let (addresses, replicas) = (vec![first.address.clone()], vec![Some(first)]);
        let mut cluster = ReplicaCluster { replicas, addresses, tls, retention, directory: directory.into() };
        for n in 1..existing {
            cluster.add(&job(n)).await?;
        }
        cluster.channel().await?;
        for n in existing.max(1)..count {
            let join = Some((cluster.replica(0)?.replica_token().await?, cluster.addresses[0].clone()));
            cluster.add(&ReplicaParameters { join, ..job(n) }).await?;
            cluster.until_serving(n, JOIN_TIMEOUT).await?;
        }
        Ok(cluster)
    }

    async fn add(&mut self, job: &ReplicaParameters) -> Result<()> {
        let replica = ReplicaProcess::start(job).await?;
        self.addresses.push(replica.address.clone());
        self.replicas.push(Some(replica));
        Ok(())
    }

    /// Waits until replica `n` completes a linearizable read of both the credentials and the message log.
    async fn until_serving(&self, n: usize, timeout: Duration) -> Result<Channel> {
        let channel = endpoint(&self.addresses[n], &self.tls, Options::default())?.connect_lazy();
        let (mut client, end) = (SessionsClient::new(channel.clone()), Instant::now() + timeout);
        while let Err(status) = client.queues(v1::ListQueuesRequest::default()).await {
            if Instant::now() > end {
                return Err(status).context(format!("replica {} is not serving after {timeout:?}", n + 1));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(channel)
    }

    /// Connects to the first replica as the administrator.
    pub(crate) async fn channel(&self) -> Result<Channel> {
        self.until_serving(0, START_TIMEOUT).await
    }

    /// Returns replica `n`, which must be running.
    pub(crate) fn replica(&mut self, n: usize) -> Result<&mut ReplicaProcess> {
        self.replicas[n].as_mut().with_context(|| format!("replica {} is not running", n + 1))
    }

    /// Waits for a leader and returns it.
    pub(crate) async fn leader_process(&mut self) -> Result<&mut ReplicaProcess> {
        let leader = self.leader().await?;
        self.replica(leader)
    }

    /// Waits for a leader and returns its index.
    pub(crate) async fn leader(&mut self) -> Result<usize> {
        let end = Instant::now() + ELECTION_TIMEOUT;
        while Instant::now() < end {
            for (n, replica) in self.replicas.iter_mut().enumerate() {
                if let Some(replica) = replica
                    && replica.is_leader().await?
                {
                    return Ok(n);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("no leader was elected within {ELECTION_TIMEOUT:?}")
    }

    /// Connects to the leader as the first administrator.
    pub(crate) async fn leader_channel(&mut self) -> Result<Channel> {
        let leader = self.leader().await?;
        Ok(endpoint(&self.addresses[leader], &self.tls, Options::default())?.connect().await?)
    }

    /// Returns the resource usage of each replica, or zero for one that is not running.
    pub(crate) fn usage(&self) -> Result<Vec<ResourceUsage>> {
        let usage = |replica: &Option<ReplicaProcess>| {
            replica.as_ref().map_or(Ok(ResourceUsage::default()), ReplicaProcess::usage)
        };
        self.replicas.iter().map(usage).collect()
    }

    /// Returns the total CPU time of all replicas, in microseconds.
    pub(crate) fn cpu_us(&self) -> Result<u64> {
        Ok(self.usage()?.iter().map(|usage| usage.cpu_us).sum())
    }

    /// Kills a replica to simulate a crash.
    pub(crate) async fn kill(&mut self, n: usize) -> Result<()> {
        let mut replica = self.replicas[n].take().context("the replica is not running")?;
        replica.kill().await
    }

    /// Restarts the first replica, and returns the time from the start of its process until it serves.
    pub(crate) async fn restart(&mut self) -> Result<Duration> {
        self.replicas[0].take().context("the replica is not running")?.stop().await?;
        let begun = Instant::now();
        self.replicas[0] = Some(ReplicaProcess::start(&job(&self.directory, self.retention, 0)).await?);
        self.channel().await?;
        Ok(begun.elapsed())
    }

    /// Returns the size of the first replica's credential store.
    pub(crate) fn store_bytes(&self) -> Result<u64> {
        let files = self.data().join("state/rocksdb").read_dir()?;
        // A compaction may delete a file after it is listed.
        Ok(files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum())
    }

    /// Returns the first replica's data directory.
    pub(crate) fn data(&self) -> PathBuf {
        job(&self.directory, self.retention, 0).data
    }

    pub(crate) async fn stop(mut self) -> Result<()> {
        for replica in self.replicas.drain(..).flatten() {
            replica.stop().await?;
        }
        Ok(())
    }
}
