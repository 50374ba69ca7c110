//! Replicas in separate processes.

mod cluster;
mod work;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use crate::system::process::WorkerProcess;
use crate::system::usage::ResourceUsage;

pub(crate) use cluster::{ChangeRetention, ReplicaCluster};
pub(crate) use work::worker;

/// The parameters of a replica.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaParameters {
    pub(crate) name: String,
    pub(crate) data: PathBuf,
    /// A join token and the address of the replica to join, or `None` to bootstrap a new cluster.
    pub(crate) join: Option<(String, String)>,
    /// Port 0 selects an ephemeral port.
    pub(crate) listen: SocketAddr,
    /// See `limits.changes_kept`.
    pub(crate) changes_kept: u64,
    /// See `limits.changes_in_memory`.
    pub(crate) changes_in_memory: usize,
}

/// A request to a replica process.
#[derive(Debug, Serialize, Deserialize)]
enum ReplicaRequest {
    /// Create a join token for one replica.
    ReplicaToken,
    /// Create a join token for any number of brokers.
    BrokerToken,
    /// Report whether the replica is the leader.
    Leads,
    /// Report when the replica began to apply each of these revisions.
    AppliedAt(Vec<u64>),
    /// Shut down gracefully.
    Stop,
}

#[derive(Debug, Serialize, Deserialize)]
enum ReplicaResponse {
    Started {
        address: String,
    },
    Token(String),
    Leads(bool),
    /// `CLOCK_BOOTTIME` in nanoseconds, or `None` if the time is no longer recorded.
    AppliedAt(Vec<Option<u64>>),
    Failed(String),
}

/// A replica process, killed on drop.
pub(crate) struct ReplicaProcess {
    process: WorkerProcess,
    pub(crate) address: String,
    data: PathBuf,
}

impl ReplicaProcess {
    /// Starts a replica and waits for its address.
    pub(crate) async fn start(job: &ReplicaParameters) -> Result<ReplicaProcess> {
        let mut process = WorkerProcess::start("replica")?;
        match process.request(job).await? {
            ReplicaResponse::Started { address } => {
                Ok(ReplicaProcess { process, address, data: job.data.clone() })
            }
            other => bail!("{} failed to start: {other:?}", job.name),
        }
    }

    /// Reads the first administrator's bundle. Only the replica that bootstrapped the cluster has it.
    pub(crate) fn bundle(&self) -> Result<String> {
        let path = self.data.join("administrator.toml");
        std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
    }

    pub(crate) async fn replica_token(&mut self) -> Result<String> {
        self.token(&ReplicaRequest::ReplicaToken).await
    }

    pub(crate) async fn broker_token(&mut self) -> Result<String> {
        self.token(&ReplicaRequest::BrokerToken).await
    }

    async fn token(&mut self, order: &ReplicaRequest) -> Result<String> {
        match self.process.request(order).await? {
            ReplicaResponse::Token(token) => Ok(token),
            other => bail!("expected a token, got {other:?}"),
        }
    }

    pub(crate) async fn is_leader(&mut self) -> Result<bool> {
        match self.process.request(&ReplicaRequest::Leads).await? {
            ReplicaResponse::Leads(leads) => Ok(leads),
            other => bail!("expected the leadership status, got {other:?}"),
        }
    }

    /// Returns when the replica began to apply each revision, by [`crate::system::clock::now_ns`].
    pub(crate) async fn applied_at(&mut self, revisions: Vec<u64>) -> Result<Vec<Option<u64>>> {
        match self.process.request(&ReplicaRequest::AppliedAt(revisions)).await? {
            ReplicaResponse::AppliedAt(moments) => Ok(moments),
            other => bail!("expected timestamps, got {other:?}"),
        }
    }

    pub(crate) fn process(&self) -> u32 {
        self.process.id()
    }

    pub(crate) fn usage(&self) -> Result<ResourceUsage> {
        ResourceUsage::of(self.process.id())
    }

    /// Kills the replica to simulate a crash.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        self.process.kill().await
    }

    /// Shuts the replica down gracefully.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.process.send(&ReplicaRequest::Stop).await?;
        self.process.wait().await
    }
}
