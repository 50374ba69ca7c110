//! Broker nodes that are linked to each other.

use std::path::Path;

use anyhow::Result;

use super::{ControlPlane, Server};
use crate::http::until_metric;

/// How many processes a cluster has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    /// Replicas of the control plane: 1, 3 or 5.
    pub(crate) replicas: usize,
    /// Broker nodes.
    pub(crate) nodes: usize,
}

/// A cluster whose broker nodes all run the same binary.
pub(crate) struct Site {
    pub(crate) control_plane: ControlPlane,
    pub(crate) nodes: Vec<Server>,
}

impl Site {
    /// Starts the cluster and waits until each node is linked to every other.
    pub(crate) async fn start(program: &Path, size: Size, worker_threads: Option<usize>) -> Result<Site> {
        let mut site = Site { control_plane: ControlPlane::start(size.replicas).await?, nodes: Vec::new() };
        let mut metrics = Vec::new();
        for n in 1..=size.nodes {
            let name = format!("broker-{n}");
            let (node, address) = site.control_plane.node(program, &name, worker_threads).await?;
            site.nodes.push(node);
            metrics.push(address);
        }
        for address in metrics.iter().filter(|_| size.nodes > 1) {
            until_metric(*address, "revoq_broker_mesh_links", (size.nodes - 1) as f64).await?;
        }
        Ok(site)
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
