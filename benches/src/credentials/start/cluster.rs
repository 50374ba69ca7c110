//! A cluster with a generated fleet, in a directory that later invocations can reuse.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::v1;
use revoq_proto::v1::authorities_client::AuthoritiesClient;
use revoq_proto::v1::sessions_client::SessionsClient;
use tonic::transport::Channel;

use super::certificates::FleetSize;
use super::fill::{FillTimings, fill};
use crate::servers::replica::{AUTHORITY, ChangeRetention, ReplicaParameters, ReplicaProcess, TENANT};

/// Describes the fleet. It is written last, so it also marks the directory as complete.
const MANIFEST: &str = "filled.json";
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A replica that joins receives the whole state.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1_800);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Creates a cluster with a fleet in an empty directory, or checks that the directory already has that fleet.
pub(super) async fn prepare(directory: &Path, size: FleetSize) -> Result<FillTimings> {
    let manifest = directory.join(MANIFEST);
    if manifest.exists() {
        let (found, timings): (FleetSize, FillTimings) = serde_json::from_slice(&std::fs::read(manifest)?)?;
        let FleetSize { certificates, denied, revoke } = found;
        let revoke = if revoke { " --revoke" } else { "" };
        ensure!(
            found == size,
            "it was filled with --certificates {certificates} --denied {denied}{revoke}: pass the same flags, \
             or use another directory"
        );
        println!("reusing {}", directory.display());
        return Ok(timings);
    }
    std::fs::create_dir_all(directory)?;
    ensure!(directory.read_dir()?.next().is_none(), "it has files but no {MANIFEST}: use an empty directory");
    let cluster = StoredCluster::start(directory, 1).await?;
    let request =
        v1::CreateAuthorityRequest { tenant: TENANT.into(), name: AUTHORITY.into(), ..Default::default() };
    AuthoritiesClient::new(cluster.channel().await?).create(request).await?;
    cluster.stop().await?;
    let timings = fill(&parameters(directory, 0).data, size).await?;
    std::fs::write(manifest, serde_json::to_vec(&(size, timings))?)?;
    Ok(timings)
}

/// The running replicas of a directory. The first replica is the one that is measured.
pub(super) struct StoredCluster {
    directory: PathBuf,
    replicas: Vec<ReplicaProcess>,
    tls: Tls,
}

impl StoredCluster {
    /// Starts the existing replicas, or bootstraps the first, and then adds replicas until there are `count`.
    pub(super) async fn start(directory: &Path, count: usize) -> Result<StoredCluster> {
        let existing = (0..).take_while(|n| parameters(directory, *n).data.exists()).count();
        ensure!(
            existing <= count,
            "{} has {existing} replicas: pass --replicas {existing}",
            directory.display()
        );
        let mut replicas = Vec::new();
        for n in 0..existing.max(1) {
            replicas.push(ReplicaProcess::start(&parameters(directory, n)).await?);
        }
        let tls = Tls::Mutual(Bundle::parse(&replicas[0].bundle()?)?.identity());
        let mut cluster = StoredCluster { directory: directory.to_owned(), replicas, tls };
        cluster.channel().await?;
        for n in existing.max(1)..count {
            let join = Some((cluster.first().replica_token().await?, cluster.first().address.clone()));
            let job = ReplicaParameters { join, ..parameters(directory, n) };
            cluster.replicas.push(ReplicaProcess::start(&job).await?);
            cluster.until_serving(n, JOIN_TIMEOUT).await?;
        }
        Ok(cluster)
    }

    pub(super) fn first(&mut self) -> &mut ReplicaProcess {
        &mut self.replicas[0]
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.replicas.iter().map(|replica| replica.address.clone()).collect()
    }

    /// Connects to the first replica as the administrator.
    pub(super) async fn channel(&self) -> Result<Channel> {
        self.until_serving(0, START_TIMEOUT).await
    }

    /// Restarts the first replica, and returns the time from the start of its process until it serves.
    pub(super) async fn restart(&mut self) -> Result<Duration> {
        self.replicas.remove(0).stop().await?;
        let begun = Instant::now();
        self.replicas.insert(0, ReplicaProcess::start(&parameters(&self.directory, 0)).await?);
        self.channel().await?;
        Ok(begun.elapsed())
    }

    /// Returns the size of the first replica's credential store.
    pub(super) fn store_bytes(&self) -> Result<u64> {
        let files = parameters(&self.directory, 0).data.join("state/rocksdb").read_dir()?;
        // A compaction may delete a file after it is listed.
        Ok(files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum())
    }

    pub(super) async fn stop(self) -> Result<()> {
        for replica in self.replicas {
            replica.stop().await?;
        }
        Ok(())
    }

    /// Waits until replica `n` completes a linearizable read of both the credentials and the message log.
    async fn until_serving(&self, n: usize, timeout: Duration) -> Result<Channel> {
        let channel = endpoint(&self.replicas[n].address, &self.tls, Options::default())?.connect_lazy();
        let (mut client, end) = (SessionsClient::new(channel.clone()), Instant::now() + timeout);
        while let Err(status) = client.queues(v1::ListQueuesRequest::default()).await {
            if Instant::now() > end {
                return Err(status).context(format!("replica {} is not serving after {timeout:?}", n + 1));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(channel)
    }
}

/// A replica that restarts reuses its ephemeral port.
fn parameters(directory: &Path, n: usize) -> ReplicaParameters {
    let (name, retention) = (format!("replica-{}", n + 1), ChangeRetention::default());
    ReplicaParameters {
        data: directory.join(&name),
        name,
        join: None,
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        changes_kept: retention.changes,
        changes_in_memory: retention.in_memory,
    }
}
