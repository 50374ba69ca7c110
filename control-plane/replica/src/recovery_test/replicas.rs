//! Three replicas with their stores, journals and archivers.
//!
//! They run no other driver, so the test proposes every command, and knows the state at every revision.

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use revoq_archive::{Archive, Location};
use revoq_consensus::{Config, Dial, Features, Group, Store, service, tune_endpoint};
use revoq_credentials::features;
use revoq_pki::{Keyring, KeysById};
use revoq_proto::secret::Secret;
use revoq_proto::v1::peer_archive_server::PeerArchiveServer;
use revoq_state::Operation;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};

use super::Result;
use super::states::ObservedState;
use crate::archiver::{ArchiveSettings, Archiver};
use crate::clock::Clock;
use crate::cluster::backup::{RestoreSource, restore};
use crate::cluster::{bootstrap, recovery};
use crate::memory::MemoryBudget;
use crate::peers::PeerClients;
use crate::state::cluster_clock::ClusterClock;
use crate::state::data::{DataDirectory, ReplicaMetadata};
use crate::state::machine::CredentialStateMachine;
use crate::state::{CredentialState, GROUP};

const REPLICAS: usize = 3;
const MEMORY_BYTES: usize = 256 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Repeats an attempt that an election can make fail.
pub(super) async fn retry<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let end = Instant::now() + TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < end => tokio::time::sleep(Duration::from_millis(10)).await,
            result => return result,
        }
    }
}

pub(super) struct TestCluster {
    replicas: Vec<TestReplica>,
    /// The current secret, and any earlier one that a restore may still need.
    secrets: Vec<Secret>,
    losses: usize,
    archives: TempDir,
}

impl TestCluster {
    /// Also returns the cluster's first operation.
    pub(super) async fn bootstrap() -> Result<(TestCluster, Operation)> {
        let secrets = vec![Secret::parse(&"first".repeat(8))?];
        let mut cluster = TestCluster { replicas: Vec::new(), secrets, losses: 0, archives: TempDir::new()? };
        std::fs::create_dir(cluster.archive())?;
        let host = ReplicaHost::new(1)?;
        let member = |_, cluster| ReplicaMetadata { cluster, ..host.member.clone() };
        let created = bootstrap::create_cluster(None, None, &host.data, member, Clock::system().now())?;
        cluster.start(host).await?;
        cluster.replicas[0].state.group.bootstrap(&created.member.address).await?;
        cluster.grow().await?;
        Ok((cluster, created.initialize))
    }

    async fn start(&mut self, host: ReplicaHost) -> Result {
        let archive = Archive::open(&Location::Directory(self.archive()))?;
        let secret = self.secrets[0].clone();
        let settings = ArchiveSettings { archive, secret, keep: 2, every: Duration::from_secs(86_400) };
        self.replicas.push(Box::pin(TestReplica::start(host, settings)).await?);
        Ok(())
    }

    async fn grow(&mut self) -> Result {
        while self.replicas.len() < REPLICAS {
            let host = ReplicaHost::new(self.replicas[0].host.member.node + self.replicas.len() as u64)?;
            host.data.write_keyring(&self.keyring()?.encode())?;
            let ReplicaMetadata { node, address, .. } = host.member.clone();
            self.start(host).await?;
            retry(async || Ok(self.leader()?.state.group.add_replica(node, &address).await?)).await?;
        }
        Ok(())
    }

    fn archive(&self) -> PathBuf {
        self.archives.path().join(self.losses.to_string())
    }

    pub(super) fn source(&self) -> RestoreSource {
        RestoreSource::new(&self.archive(), self.secrets.clone())
    }

    fn leader_position(&self) -> Result<usize> {
        let leads = |replica: &TestReplica| replica.state.group.leadership().borrow().is_leader;
        Ok(self.replicas.iter().position(leads).ok_or("no replica leads")?)
    }

    pub(super) fn leader(&self) -> Result<&TestReplica> {
        Ok(&self.replicas[self.leader_position()?])
    }

    pub(super) async fn read(&self) -> Result<ObservedState> {
        retry(async || {
            let group = &self.leader()?.state.group;
            group.read_barrier().await?;
            Ok(ObservedState::of(&group.reader()?))
        })
        .await
    }

    /// Afterwards, a restore must need only the current secret.
    pub(super) async fn wait_until_archived(&mut self, revision: u64) -> Result {
        let archiver = &self.replicas[0].archiver;
        retry(async || match archiver.confirm(revision).await? {
            Some(obstacle) => Err(format!("{obstacle}: {:?}", archiver.status().await).into()),
            None => Ok(()),
        })
        .await?;
        self.secrets.truncate(1);
        Ok(())
    }

    pub(super) fn keyring(&self) -> Result<Keyring> {
        Ok(self.replicas[0].host.data.keyring()?)
    }

    pub(super) fn update_keyrings(&self, change: impl Fn(&mut KeysById)) -> Result {
        for replica in &self.replicas {
            replica.keyring.update(&change, |encoded| replica.host.data.write_keyring(encoded))?;
        }
        Ok(())
    }

    pub(super) async fn restart_leader(&mut self) -> Result {
        println!("the leader changes");
        let leader = retry(async || self.leader_position()).await?;
        let host = self.replicas.remove(leader).stop().await;
        // This needs another leader.
        self.read().await?;
        self.start(host).await
    }

    /// Restarts one replica at a time with a new secret.
    pub(super) async fn rotate_secret(&mut self) -> Result {
        println!("the secret changes");
        self.secrets.insert(0, Secret::parse(&"second".repeat(8))?);
        for _ in 0..REPLICAS {
            let host = self.replicas.remove(0).stop().await;
            self.start(host).await?;
            self.read().await?;
        }
        Ok(())
    }

    /// Only this replica has a row in the state, which the survivor of a forced recovery needs.
    pub(super) async fn stop_oldest(&mut self) -> ReplicaHost {
        self.replicas.sort_by_key(|replica| replica.host.member.node);
        self.replicas.remove(0).stop().await
    }

    /// Stops the replicas, and deletes their data.
    pub(super) async fn stop(&mut self) {
        futures_util::future::join_all(self.replicas.drain(..).map(TestReplica::stop)).await;
    }

    /// Moves the archive away first, so that it is left as by a power failure.
    pub(super) async fn lose(&mut self) -> Result {
        println!("the cluster is lost");
        let written = self.archive();
        self.losses += 1;
        std::fs::rename(written, self.archive())?;
        self.stop().await;
        Ok(())
    }

    pub(super) async fn restore(&mut self) -> Result {
        let mut host = ReplicaHost::new(0)?;
        let memory = MemoryBudget::new(MEMORY_BYTES);
        let now = Clock::system().now();
        host.member = restore(None, memory, &self.source(), &host.data, host.member.clone(), now).await?;
        self.start(host).await?;
        self.grow().await
    }

    pub(super) async fn force(&mut self, host: ReplicaHost) -> Result {
        let sources = [self.source()];
        let memory = MemoryBudget::new(MEMORY_BYTES);
        let now = Clock::system().now();
        Box::pin(recovery::force(&host.data, &host.config(), &host.member.address, now, &sources, memory))
            .await?;
        host.data.end_forced_recovery()?;
        self.start(host).await?;
        self.grow().await
    }
}

/// The data and the port of a replica, which outlast its restarts.
pub(super) struct ReplicaHost {
    member: ReplicaMetadata,
    listener: TcpListener,
    data: DataDirectory,
    _directory: TempDir,
}

impl ReplicaHost {
    fn new(node: u64) -> Result<ReplicaHost> {
        let directory = TempDir::new()?;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let listen = listener.local_addr()?;
        let name = "replica".to_owned();
        let member =
            ReplicaMetadata { cluster: String::new(), node, name, listen, address: listen.to_string() };
        Ok(ReplicaHost {
            member,
            listener,
            data: DataDirectory::open(directory.path())?,
            _directory: directory,
        })
    }

    fn config(&self) -> Config {
        Config {
            heartbeat: Duration::from_millis(60),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(600),
            features: Arc::new(Features::new(features::known())),
            ..Config::new(self.member.node, GROUP)
        }
    }
}

pub(super) struct TestReplica {
    pub(super) state: Arc<CredentialState>,
    archiver: Arc<Archiver>,
    archiving: JoinHandle<()>,
    keyring: Arc<Keyring>,
    stop_server: CancellationToken,
    store: Store,
    host: ReplicaHost,
}

impl TestReplica {
    async fn start(host: ReplicaHost, settings: ArchiveSettings) -> Result<TestReplica> {
        host.data.complete(&host.member)?;
        let config = host.config();
        let keyring = Arc::new(host.data.keyring()?);
        let store = Store::open(host.data.state())?;
        let features = config.features.clone();
        let machine = CredentialStateMachine::new(Arc::default(), keyring.clone(), features.clone());
        let state = Arc::new(CredentialState {
            group: Group::start(config, &store, Arc::new(machine), Arc::new(PlaintextDialer)).await?,
            clock: ClusterClock::new(Clock::system(), None),
            features,
            data: host.data.clone(),
            peers: Arc::new(PeerClients::new(Arc::new(PlaintextDialer))),
            counts: Default::default(),
        });
        state.clock.accept();
        let archiver = Arc::new(Archiver::new(state.clone(), keyring.clone(), Some(settings)));
        let listener = tokio::net::TcpListener::from_std(host.listener.try_clone()?)?;
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let stop_server = CancellationToken::new();
        let server = Server::builder()
            .add_service(service([state.group.clone()]))
            .add_service(PeerArchiveServer::from_arc(archiver.clone()));
        tokio::spawn(server.serve_with_incoming_shutdown(incoming, stop_server.clone().cancelled_owned()));
        let archiving = tokio::spawn(archiver.clone().run());
        Ok(TestReplica { state, archiver, archiving, keyring, stop_server, store, host })
    }

    /// The archiver is interrupted, as in a crash.
    async fn stop(self) -> ReplicaHost {
        self.archiving.abort();
        self.state.group.shutdown().await;
        self.stop_server.cancel();
        drop((self.state, self.archiver));
        tokio::time::timeout(TIMEOUT, self.store.close()).await.expect("the store is released");
        self.host
    }
}

struct PlaintextDialer;

impl Dial for PlaintextDialer {
    fn channel(&self, address: &str) -> std::result::Result<Channel, revoq_consensus::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("the address is valid");
        Ok(tune_endpoint(endpoint).connect_lazy())
    }
}
