//! A cluster that stores sessions in the message log.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use revoq_proto::client::{Options, Tls, endpoint};

use super::Arguments;
use super::gateway::Gateway;
use crate::load::{Idle, Load, Target};
use crate::servers::{ControlPlane, Site, Size, Transport};
use crate::watchers::Door;

/// Allows time to bootstrap the message log, which must happen before any client is served.
const SERVES_WITHIN: Duration = Duration::from_secs(30);
const NODES: usize = 2;

/// Replicas, and two broker nodes.
pub(super) struct Scene {
    pub(super) site: Site,
}

impl Scene {
    pub(super) async fn start(arguments: &Arguments) -> Result<Scene> {
        let size = Size { replicas: arguments.replicas, nodes: NODES };
        let mut site = Site::start(&ControlPlane::program()?, size, arguments.worker_threads).await?;
        site.control_plane.set("sessions", "replicated").await?;
        let scene = Scene { site };
        for node in 0..NODES {
            scene.until_served(node).await?;
        }
        Ok(scene)
    }

    /// Returns a broker node as a target for plain TCP clients with persistent sessions.
    pub(super) fn kept(&self, node: usize) -> Target {
        Target { is_kept: true, ..self.site.nodes[node].target(Transport::Tcp) }
    }

    /// Returns the process IDs of the replicas.
    pub(super) fn replicas(&self) -> Vec<u32> {
        self.site.control_plane.cluster.processes()
    }

    /// Returns the process IDs of the broker nodes.
    pub(super) fn nodes(&self) -> Vec<u32> {
        (0..NODES).map(|node| self.kept(node).process).collect()
    }

    /// Returns the process IDs of the replicas and the broker nodes.
    pub(super) fn processes(&self) -> Vec<u32> {
        [self.replicas(), self.nodes()].concat()
    }

    /// Joins an additional broker node that only talks to the message log.
    pub(super) async fn gateway(&mut self) -> Result<(Tls, Gateway)> {
        let cluster = &mut self.site.control_plane.cluster;
        let token = cluster.leading().await?.broker_token().await?;
        let member = Door::new(&cluster.addresses, &token)?.join("gateway".to_owned()).await?;
        let tls = Tls::from(member.identity);
        let mut refused = None;
        for address in &cluster.addresses {
            let replica = endpoint(address, &tls, Options::default())?.connect().await?;
            match Gateway::open(replica).await {
                Ok(gateway) => return Ok((tls, gateway)),
                Err(error) => refused = Some(error),
            }
        }
        Err(refused.context("the cluster has no replicas")?)
    }

    /// Waits until a node accepts clients.
    async fn until_served(&self, node: usize) -> Result<()> {
        let end = Instant::now() + SERVES_WITHIN;
        loop {
            let probe = Idle { target: self.kept(node), name: format!("probe-{node}"), count: 1, threads: 1 };
            match Load::idle(probe).await {
                Ok(load) => return load.stop().await,
                Err(error) if Instant::now() > end => return Err(error).context("no client was accepted"),
                Err(_) => {}
            }
        }
    }
}
