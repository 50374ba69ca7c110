//! A cluster that stores sessions in the message log.

use std::time::Duration;

use anyhow::{Context as _, Result};
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::v1;

use super::SessionsArguments;
use super::log_client::LogClient;
use crate::load::{LoadProcess, ServerTarget};
use crate::servers::admin::join_token;
use crate::servers::{ClusterSize, ReleaseCluster, TcpOrTls, broker_binary};
use crate::watch::watchers::JoinClient;

/// Allows time to bootstrap the message log, which must happen before any client is served.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const NODES: usize = 2;

/// Starts replicas and two broker nodes, and waits until the nodes accept persistent sessions.
pub(super) async fn start(arguments: &SessionsArguments) -> Result<ReleaseCluster> {
    let size = ClusterSize { replicas: arguments.replicas, nodes: NODES };
    let cluster = ReleaseCluster::start(&broker_binary(None)?, size, arguments.worker_threads).await?;
    for target in cluster.targets(TcpOrTls::Tcp) {
        LoadProcess::until_accepted(&ServerTarget { is_kept: true, ..target }, READY_TIMEOUT).await?;
    }
    Ok(cluster)
}

/// Joins an additional broker node that only talks to the message log.
pub(super) async fn log_client(cluster: &ReleaseCluster) -> Result<(Tls, LogClient)> {
    let token = join_token(&cluster.channel, v1::NodeKind::Broker).await?;
    let member = JoinClient::new(&cluster.bundle.endpoints, &token)?.join("gateway".to_owned()).await?;
    let tls = Tls::from(member.identity);
    let mut refused = None;
    for address in &cluster.bundle.endpoints {
        let replica = endpoint(address, &tls, Options::default())?.connect().await?;
        match LogClient::open(replica).await {
            Ok(log_client) => return Ok((tls, log_client)),
            Err(error) => refused = Some(error),
        }
    }
    Err(refused.context("the cluster has no replicas")?)
}
