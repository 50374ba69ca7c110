//! Broker nodes that are linked to each other.

use std::path::Path;

use anyhow::Result;

use super::{ControlPlaneFixture, ServerProcess};
use crate::system::http::until_metric;

/// How many processes a cluster has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterSize {
    /// Replicas of the control plane: 1, 3 or 5.
    pub(crate) replicas: usize,
    /// Broker nodes.
    pub(crate) nodes: usize,
}

/// A cluster whose broker nodes all run the same binary.
pub(crate) struct BrokerCluster {
    pub(crate) control_plane: ControlPlaneFixture,
    pub(crate) nodes: Vec<ServerProcess>,
}

impl BrokerCluster {
    /// Starts the cluster and waits until each node is linked to every other.
    pub(crate) async fn start(
        binary: &Path,
        size: ClusterSize,
        worker_threads: Option<usize>,
    ) -> Result<BrokerCluster> {
        let mut cluster = BrokerCluster {
            control_plane: ControlPlaneFixture::start(size.replicas).await?,
            nodes: Vec::new(),
        };
        let mut metrics = Vec::new();
        for n in 1..=size.nodes {
            let name = format!("broker-{n}");
            let (node, address) = cluster.control_plane.node(binary, &name, worker_threads).await?;
            cluster.nodes.push(node);
            metrics.push(address);
        }
        for address in metrics.iter().filter(|_| size.nodes > 1) {
            until_metric(*address, "revoq_broker_mesh_links", (size.nodes - 1) as f64).await?;
        }
        Ok(cluster)
    }

    pub(crate) fn version(&self) -> &str {
        &self.nodes[0].version
    }

    pub(crate) async fn stop(self) -> Result<()> {
        for node in self.nodes {
            node.stop().await?;
        }
        self.control_plane.stop().await
    }
}
