//! Runs a cluster from the `revoq-control` and `revoq-broker` binaries of another release. Its broker nodes
//! could not join a newer control plane.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result};
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::{pem, v1};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tonic::transport::Channel;

use super::revoq::{credentials, start_node};
use super::{ClusterSize, ServerProcess, free_addresses};
use crate::http::{until_metric, until_ready};
use crate::replica::{AUTHORITY, TENANT};

const TOKEN_TTL_MS: u64 = 600_000;

/// Replicas and broker nodes with default settings, killed on drop.
pub(crate) struct ReleaseCluster {
    pub(crate) nodes: Vec<ServerProcess>,
    replicas: Vec<Child>,
    directory: TempDir,
}

impl ReleaseCluster {
    /// Starts `broker` and the `revoq-control` in its directory, and waits until the nodes are linked.
    pub(crate) async fn start(
        broker: &Path,
        size: ClusterSize,
        worker_threads: Option<usize>,
    ) -> Result<ReleaseCluster> {
        let control = broker.with_file_name("revoq-control");
        let mut cluster =
            ReleaseCluster { nodes: Vec::new(), replicas: Vec::new(), directory: TempDir::new()? };
        let mut replicas = vec![cluster.start_replica(&mut Command::new(&control)).await?];
        let bundle = Bundle::parse(&std::fs::read_to_string(
            cluster.directory.path().join("replica-0/administrator.toml"),
        )?)?;
        let channel =
            endpoint(&replicas[0], &Tls::Mutual(bundle.identity()), Options::default())?.connect().await?;
        for _ in 1..size.replicas {
            let mut command = Command::new(&control);
            command.args(["--join-endpoints", &replicas[0]]);
            command.env("REVOQ_CONTROL_JOIN_TOKEN", join_token(&channel, v1::NodeKind::Replica).await?);
            replicas.push(cluster.start_replica(&mut command).await?);
        }
        let authority = v1::CreateAuthorityRequest {
            tenant: TENANT.into(),
            name: AUTHORITY.into(),
            ..Default::default()
        };
        v1::authorities_client::AuthoritiesClient::new(channel.clone()).create(authority).await?;
        let root = pem::decode_all("authority", pem::CERTIFICATE, &bundle.authority)?.pop();
        let credentials = credentials(channel.clone(), root.context("the bundle has no authority")?).await?;
        let mut metrics = Vec::new();
        for n in 1..=size.nodes {
            let (name, join) =
                (format!("broker-{n}"), (&replicas[..], join_token(&channel, v1::NodeKind::Broker).await?));
            let (node, address) =
                start_node(broker, &name, join, credentials.clone(), worker_threads).await?;
            cluster.nodes.push(node);
            metrics.push(address);
        }
        for address in metrics.into_iter().filter(|_| size.nodes > 1) {
            until_metric(address, "revoq_broker_mesh_links", (size.nodes - 1) as f64).await?;
        }
        Ok(cluster)
    }

    /// Starts a replica, waits until it is ready, and returns its gRPC address.
    async fn start_replica(&mut self, command: &mut Command) -> Result<String> {
        let ([grpc, http], name) = (free_addresses()?, format!("replica-{}", self.replicas.len()));
        command.args(["--name", &name, "--log", "warn", "--data"]).arg(self.directory.path().join(&name));
        command.args(["--listen", &grpc.to_string(), "--http-listen", &http.to_string()]);
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true).spawn();
        self.replicas
            .push(process.with_context(|| format!("starting {}", command.as_std().get_program().display()))?);
        until_ready(http).await?;
        Ok(grpc.to_string())
    }

    pub(crate) fn version(&self) -> &str {
        &self.nodes[0].version
    }

    /// Returns the IDs of all processes.
    pub(crate) fn processes(&self) -> Vec<u32> {
        self.replicas.iter().filter_map(Child::id).chain(self.nodes.iter().map(|node| node.id)).collect()
    }

    /// Kills all processes and waits for them to exit.
    pub(crate) async fn stop(self) -> Result<()> {
        for node in self.nodes {
            node.stop().await?;
        }
        for mut replica in self.replicas {
            replica.kill().await?;
        }
        Ok(())
    }
}

async fn join_token(channel: &Channel, kind: v1::NodeKind) -> Result<String> {
    let request = v1::CreateJoinTokenRequest { kind: kind.into(), uses: 1, ttl_ms: TOKEN_TTL_MS };
    let mut cluster = v1::cluster_client::ClusterClient::new(channel.clone());
    Ok(cluster.create_join_token(request).await?.into_inner().token)
}
