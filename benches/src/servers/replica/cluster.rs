//! A cluster of replicas for one run.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::v1;
use tempfile::TempDir;
use tonic::transport::Channel;

use super::{AUTHORITY, ReplicaParameters, ReplicaProcess, TENANT};
use crate::system::usage::ResourceUsage;

const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);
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

/// A cluster in a temporary directory, with one process per replica and the authority [`AUTHORITY`].
pub(crate) struct ReplicaCluster {
    /// `None` for a replica that was killed.
    replicas: Vec<Option<ReplicaProcess>>,
    pub(crate) addresses: Vec<String>,
    tls: Tls,
    retention: ChangeRetention,
    directory: TempDir,
}

/// Returns the parameters of replica `n`, whose data directory is in `folder`.
fn job(directory: &TempDir, retention: ChangeRetention, n: usize) -> ReplicaParameters {
    ReplicaParameters {
        name: format!("replica-{}", n + 1),
        data: directory.path().join(n.to_string()),
        join: None,
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        changes_kept: retention.changes,
        changes_in_memory: retention.in_memory,
    }
}

impl ReplicaCluster {
    /// Bootstraps the cluster and joins the other replicas to it.
    pub(crate) async fn start(count: usize, retention: ChangeRetention) -> Result<ReplicaCluster> {
        let directory = TempDir::new()?;
        let mut first = ReplicaProcess::start(&job(&directory, retention, 0)).await?;
        let tls = Tls::Mutual(Bundle::parse(&first.bundle()?)?.identity());
        let mut replicas = Vec::new();
        for n in 1..count {
            let join = Some((first.replica_token().await?, first.address.clone()));
            replicas.push(Some(
                ReplicaProcess::start(&ReplicaParameters { join, ..job(&directory, retention, n) }).await?,
            ));
        }
        replicas.insert(0, Some(first));
        let addresses = replicas.iter().flatten().map(|replica| replica.address.clone()).collect();
        let mut cluster = ReplicaCluster { replicas, addresses, tls, retention, directory };
        let request = v1::CreateAuthorityRequest {
            tenant: TENANT.into(),
            name: AUTHORITY.into(),
            ..Default::default()
        };
        let channel = cluster.leader_channel().await?;
        v1::authorities_client::AuthoritiesClient::new(channel).create(request).await?;
        Ok(cluster)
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
        let end = tokio::time::Instant::now() + ELECTION_TIMEOUT;
        while tokio::time::Instant::now() < end {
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

    /// Returns the certificate of the cluster authority, in DER.
    pub(crate) fn root(&mut self) -> Result<Vec<u8>> {
        let bundle = Bundle::parse(&self.replica(0)?.bundle()?)?;
        let mut roots =
            revoq_proto::pem::decode_all("authority", revoq_proto::pem::CERTIFICATE, &bundle.authority)?;
        roots.pop().context("the bundle has no authority")
    }

    /// Returns the process IDs of the running replicas.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.replicas.iter().flatten().map(ReplicaProcess::process).collect()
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

    /// Restarts a killed replica at its previous address.
    pub(crate) async fn restart(&mut self, n: usize) -> Result<()> {
        let job = ReplicaParameters {
            listen: self.addresses[n].parse()?,
            ..job(&self.directory, self.retention, n)
        };
        self.replicas[n] = Some(ReplicaProcess::start(&job).await?);
        Ok(())
    }

    pub(crate) async fn stop(mut self) -> Result<()> {
        for replica in self.replicas.drain(..).flatten() {
            replica.stop().await?;
        }
        Ok(())
    }
}
