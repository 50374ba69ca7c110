//! One interface to the servers that a suite compares.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::load::ServerTarget;
use crate::servers::{
    ClusterOptions, ClusterSize, ComparedServers, NatsCluster, ProcessRoles, RabbitMqCluster, ReleaseCluster,
    ServerKind, Transport,
};

/// A server to start.
pub(crate) enum ServerPlan {
    /// A `revoq-broker` binary and the `revoq-control` in its directory.
    Revoq(PathBuf, ClusterSize),
    Mosquitto,
    Nats,
    RabbitMq,
}

/// A running server, killed on drop.
pub(crate) enum RunningServer {
    Revoq(Box<ReleaseCluster>),
    Mosquitto(ComparedServers),
    Nats(NatsCluster),
    RabbitMq(RabbitMqCluster),
}

impl ServerPlan {
    /// Returns the server with its version and durability settings, or installation instructions.
    pub(super) async fn start(
        &self,
        cpu_quota: Option<f64>,
    ) -> Result<Result<(RunningServer, String), String>> {
        Ok(match self {
            ServerPlan::Revoq(broker, size) => {
                // A node that starts within such a quota has one worker too.
                let options = ClusterOptions { worker_threads: cpu_quota.map(|_| 1), ..Default::default() };
                let mut cluster = ReleaseCluster::start_with(broker, *size, options).await?;
                cpu_quota.into_iter().try_for_each(|cores| cluster.limit_nodes(cores))?;
                let version = cluster.version();
                let path = broker.display();
                let ClusterSize { replicas, nodes } = size;
                let description = format!(
                    "{version} ({path}), {replicas} replica(s), {nodes} broker node(s); default settings, \
                     so a quorum syncs each persistent message before PUBACK"
                );
                Ok((RunningServer::Revoq(cluster.into()), description))
            }
            ServerPlan::Mosquitto => {
                let mut servers = ComparedServers::start(&[ServerKind::Mosquitto], None).await?;
                if let Some((_, remedy)) = servers.missing.pop() {
                    return Ok(Err(remedy));
                }
                let description = format!("{}; in memory, not replicated", servers.running[0].version);
                Ok((RunningServer::Mosquitto(servers), description))
            }
            ServerPlan::Nats => NatsCluster::start().await?.map(|cluster| {
                let description = cluster.description.clone();
                (RunningServer::Nats(cluster), description)
            }),
            ServerPlan::RabbitMq => RabbitMqCluster::start().await?.map(|cluster| {
                let description = cluster.description.clone();
                (RunningServer::RabbitMq(cluster), description)
            }),
        })
    }
}

impl RunningServer {
    /// Returns one target per node that serves clients.
    pub(crate) fn targets(&self, transport: Transport, is_kept: bool) -> Result<Vec<ServerTarget>> {
        let targets = match self {
            RunningServer::Revoq(cluster) => cluster.targets(transport),
            RunningServer::Mosquitto(servers) => vec![servers.running[0].target(transport)],
            RunningServer::Nats(cluster) => {
                ensure!(transport == Transport::Tcp, "nats-server is configured without TLS");
                cluster.targets.clone()
            }
            RunningServer::RabbitMq(cluster) => {
                ensure!(transport == Transport::Tcp, "RabbitMQ is configured without TLS");
                cluster.targets.clone()
            }
        };
        Ok(targets.into_iter().map(|target| ServerTarget { is_kept, ..target }).collect())
    }

    pub(super) fn processes(&self) -> Result<Vec<u32>> {
        Ok(match self {
            RunningServer::Revoq(cluster) => cluster.processes(),
            _ => self.targets(Transport::Tcp, false)?.iter().map(|target| target.process).collect(),
        })
    }

    /// Returns `None` if all processes have the same role.
    pub(super) async fn roles(&self) -> Result<Option<ProcessRoles>> {
        match self {
            RunningServer::Revoq(cluster) => cluster.roles().await.map(Some),
            _ => Ok(None),
        }
    }

    /// Whether the offline sessions that a workload leaves behind cost no CPU time. nats-server and `RabbitMQ`
    /// keep running a Raft group for each.
    pub(super) fn is_reusable(&self) -> bool {
        !matches!(self, RunningServer::Nats(_) | RunningServer::RabbitMq(_))
    }

    pub(crate) fn version(&self) -> &str {
        match self {
            RunningServer::Revoq(cluster) => cluster.version(),
            RunningServer::Mosquitto(servers) => &servers.running[0].version,
            RunningServer::Nats(cluster) => &cluster.description,
            RunningServer::RabbitMq(cluster) => &cluster.description,
        }
    }

    pub(crate) async fn stop(self) -> Result<()> {
        match self {
            RunningServer::Revoq(cluster) => cluster.stop().await,
            RunningServer::Mosquitto(servers) => servers.stop().await,
            RunningServer::Nats(cluster) => cluster.stop().await,
            RunningServer::RabbitMq(cluster) => cluster.stop().await,
        }
    }
}
