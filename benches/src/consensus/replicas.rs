//! Three in-process replicas, each with its own store, threads and port.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use revoq_consensus::{Budget, Config, Dial, Error, Group, Store, service, tune_endpoint};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};

use super::messages::QueueStateMachine;

const GROUP: u32 = 1;
const LOG_BYTES_MAX: u64 = 256 * 1024 * 1024;
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

struct PlaintextDialer;

impl Dial for PlaintextDialer {
    fn channel(&self, address: &str) -> Result<Channel, Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| Error::Address { address: address.to_owned(), reason: error.to_string() })?;
        Ok(tune_endpoint(endpoint).connect_lazy())
    }
}

/// Running replicas.
pub(super) struct InProcessReplicas {
    running: Vec<(Runtime, Group, Store)>,
}

impl InProcessReplicas {
    /// Starts the replicas and waits until the first is the leader.
    pub(super) async fn start(directory: &Path, threads: usize, reads: bool) -> Result<InProcessReplicas> {
        let mut replicas = InProcessReplicas { running: Vec::new() };
        for node in 1..=3 {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(threads)
                .thread_name(format!("replica-{node}"))
                .enable_all()
                .build()?;
            let budget = Budget { write_back: true, ..Budget::default() };
            let store = Store::open_with(directory.join(node.to_string()), budget)?;
            let starting = runtime.spawn(start(node, store.clone(), reads));
            let (group, address) = starting.await??;
            match replicas.running.first() {
                None => group.bootstrap(&address.to_string()).await?,
                Some((_, first, _)) => first.add_replica(node, &address.to_string()).await?,
            }
            replicas.running.push((runtime, group, store));
        }
        let mut leadership = replicas.leader().leadership();
        let leads = tokio::time::timeout(ELECTION_TIMEOUT, leadership.wait_for(|now| now.is_leader)).await;
        leads.context("the first replica did not become the leader")??;
        Ok(replicas)
    }

    pub(super) fn leader(&self) -> &Group {
        &self.running[0].1
    }

    /// Stops the replicas and waits until their files are closed.
    pub(super) async fn stop(self) {
        for (runtime, group, store) in self.running {
            runtime.shutdown_background();
            drop(group);
            store.close().await;
        }
    }
}

async fn start(node: u64, store: Store, reads: bool) -> Result<(Group, SocketAddr)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let config = Config { log_bytes_max: Some(LOG_BYTES_MAX), ..Config::new(node, GROUP) };
    let group =
        Group::start(config, &store, Arc::new(QueueStateMachine { reads }), Arc::new(PlaintextDialer))
            .await?;
    let router = Server::builder().add_service(service([group.clone()]));
    tokio::spawn(router.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true))));
    Ok((group, address))
}
