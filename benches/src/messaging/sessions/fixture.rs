//! A cluster that stores sessions in the message log.

use std::time::Duration;

use anyhow::{Context as _, Result};
use revoq_proto::client::{Options, Tls, endpoint};

use super::SessionsArguments;
use super::log_client::LogClient;
use crate::load::{LoadProcess, ServerTarget};
use crate::servers::{BrokerCluster, ClusterSize, ControlPlaneFixture, TcpOrTls};
use crate::watch::watchers::JoinClient;

/// Allows time to bootstrap the message log, which must happen before any client is served.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const NODES: usize = 2;

/// Replicas, and two broker nodes.
pub(super) struct SessionsFixture {
    pub(super) cluster: BrokerCluster,
}

impl SessionsFixture {
    pub(super) async fn start(arguments: &SessionsArguments) -> Result<SessionsFixture> {
        let size = ClusterSize { replicas: arguments.replicas, nodes: NODES };
        let mut site =
            BrokerCluster::start(&ControlPlaneFixture::binary()?, size, arguments.worker_threads).await?;
        site.control_plane.set("sessions", "replicated").await?;
        let fixture = SessionsFixture { cluster: site };
        for node in 0..NODES {
            LoadProcess::until_accepted(&fixture.persistent_target(node), READY_TIMEOUT).await?;
        }
        Ok(fixture)
    }

    /// Returns a broker node as a target for plain TCP clients with persistent sessions.
    pub(super) fn persistent_target(&self, node: usize) -> ServerTarget {
        ServerTarget { is_kept: true, ..self.cluster.nodes[node].target(TcpOrTls::Tcp) }
    }

    /// Returns the process IDs of the replicas.
    pub(super) fn replicas(&self) -> Vec<u32> {
        self.cluster.control_plane.cluster.processes()
    }

    /// Returns the process IDs of the broker nodes.
    pub(super) fn nodes(&self) -> Vec<u32> {
        (0..NODES).map(|node| self.persistent_target(node).process).collect()
    }

    /// Returns the process IDs of the replicas and the broker nodes.
    pub(super) fn processes(&self) -> Vec<u32> {
        [self.replicas(), self.nodes()].concat()
    }

    /// Joins an additional broker node that only talks to the message log.
    pub(super) async fn log_client(&mut self) -> Result<(Tls, LogClient)> {
        let cluster = &mut self.cluster.control_plane.cluster;
        let token = cluster.leader_process().await?.broker_token().await?;
        let member = JoinClient::new(&cluster.addresses, &token)?.join("gateway".to_owned()).await?;
        let tls = Tls::from(member.identity);
        let mut refused = None;
        for address in &cluster.addresses {
            let replica = endpoint(address, &tls, Options::default())?.connect().await?;
            match LogClient::open(replica).await {
                Ok(log_client) => return Ok((tls, log_client)),
                Err(error) => refused = Some(error),
            }
        }
        Err(refused.context("the cluster has no replicas")?)
    }
}
