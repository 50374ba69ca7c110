//! A broker node in a separate process.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail};
use revoq_broker::{Broker, Config};
use serde::{Deserialize, Serialize};

use crate::system::process::{ParentRequestReader, WorkerProcess, respond};

/// The parameters of a broker node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BrokerParameters {
    pub(crate) name: String,
    pub(crate) replicas: Vec<String>,
    pub(crate) token: String,
    /// The address of the health and metrics endpoints.
    pub(crate) http: SocketAddr,
}

#[derive(Debug, Serialize, Deserialize)]
enum BrokerStartResult {
    Member,
    Failed(String),
}

/// A broker node process, killed on drop.
pub(crate) struct BrokerProcess(WorkerProcess);

impl BrokerProcess {
    /// Starts the process without waiting. See [`BrokerProcess::wait_until_joined`], and poll `/readyz` for
    /// readiness.
    pub(crate) async fn start(job: &BrokerParameters) -> Result<BrokerProcess> {
        let mut process = WorkerProcess::start("node")?;
        process.send(job).await?;
        Ok(BrokerProcess(process))
    }

    /// Waits until the node has joined the cluster.
    pub(crate) async fn wait_until_joined(&mut self) -> Result<()> {
        match self.0.receive().await? {
            Some(BrokerStartResult::Member) => Ok(()),
            other => bail!("the broker failed to start: {other:?}"),
        }
    }

    pub(crate) fn process(&self) -> u32 {
        self.0.id()
    }

    /// Shuts the node down gracefully.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.0.close_input();
        self.0.wait().await
    }
}

/// Starts a broker node and serves until standard input closes.
pub(crate) async fn worker() -> Result<()> {
    let mut requests = ParentRequestReader::new();
    let job: BrokerParameters = requests.next().await?.context("no job on standard input")?;
    let config = Config {
        name: job.name,
        control_plane: job.replicas,
        join_token: Some(job.token),
        tls_listen: vec!["127.0.0.1:0".parse().expect("an address")],
        mesh_listen: Some(([127, 0, 0, 1], 0).into()),
        http_listen: Some(job.http),
        tls_names: vec!["localhost".to_owned()],
        ..Config::default()
    };
    let broker = match Box::pin(Broker::start(config)).await {
        Ok(broker) => broker,
        Err(error) => return respond(&BrokerStartResult::Failed(error.to_string())).await,
    };
    respond(&BrokerStartResult::Member).await?;
    while requests.next::<()>().await?.is_some() {}
    Box::pin(broker.shutdown()).await;
    Ok(())
}
