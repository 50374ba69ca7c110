//! An empty archive, and the calls that follow its progress.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use revoq_proto::v1;
use revoq_proto::v1::archiving_client::ArchivingClient;
use serde::Serialize;
use tempfile::TempDir;
use tonic::transport::Channel;

use crate::servers::s3::{BUCKET, S3Server};
use crate::servers::{ClusterOptions, ClusterSize, ReleaseCluster, broker_binary};
use crate::system::clock::within;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Long enough to write or restore a large base backup.
pub(super) const TIMEOUT: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Storage {
    /// A directory on the replicas' disk.
    Directory,
    /// A server on loopback. Needs `weed` in the PATH.
    S3,
}

/// Deleted on drop.
pub(super) struct BenchArchive {
    pub(super) location: String,
    /// The variables that make a replica write this archive.
    pub(super) environment: Vec<(&'static str, String)>,
    _server: Option<S3Server>,
    _directory: TempDir,
}

impl BenchArchive {
    pub(super) async fn create(storage: Storage) -> Result<BenchArchive> {
        let directory = TempDir::new()?;
        let (location, server) = match storage {
            Storage::Directory => (directory.path().display().to_string(), None),
            Storage::S3 => (format!("s3://{BUCKET}/archive"), Some(S3Server::start(directory.path()).await?)),
        };
        let mut environment = vec![("REVOQ_CONTROL_ARCHIVE", location.clone())];
        environment.extend(server.iter().flat_map(|server| server.environment.clone()));
        Ok(BenchArchive { location, environment, _server: server, _directory: directory })
    }

    /// Starts a cluster, and waits for its base backup.
    pub(super) async fn start_cluster(&self, size: ClusterSize) -> Result<ReleaseCluster> {
        let options = ClusterOptions { replica_environment: &self.environment, ..Default::default() };
        let cluster = ReleaseCluster::launch(&broker_binary(None)?, size, options, |_, _| {}).await?;
        wait_until_archived(&cluster.channel).await?;
        Ok(cluster)
    }
}

/// Waits until the current revision is archived, and returns it.
pub(super) async fn wait_until_archived(channel: &Channel) -> Result<u64> {
    let mut client = ArchivingClient::new(channel.clone());
    let mut last = v1::WaitArchivedResponse::default();
    let waited = within(TIMEOUT, "waiting for the archive", async {
        while !last.archived {
            match client.wait(v1::WaitArchivedRequest { revision: last.revision }).await {
                Err(status) if status.code() == tonic::Code::Unavailable => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                response => last = response?.into_inner(),
            }
        }
        Ok(last.revision)
    });
    waited.await.with_context(|| format!("{last:?}"))
}

/// Unlike a wait, this does not make the leader write sooner.
pub(super) async fn status(channel: &Channel) -> Result<v1::ArchiveStatus> {
    Ok(ArchivingClient::new(channel.clone()).show(v1::ShowArchiveRequest {}).await?.into_inner())
}
