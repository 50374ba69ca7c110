//! A cluster of real `revoq-control` and `revoq-broker` processes, each on its own host.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use async_recursion::async_recursion as boxed;
use futures_util::future::join_all;
use revoq_broker::ListenerKind;
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::access::{AUTHORITY, BrokerAddresses, ClusterAccess};
use crate::daemon::NodeProcess;
use crate::disk::SmallDisk;
use crate::hosts::{ListenerAddresses, TestClusterHost, TestHosts};
use crate::http;
use crate::process::binary;
use crate::wait::until;

/// Time limit for a process to start serving, even under heavy load.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one attempt to find the leader waits for a replica, which may be paused.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const GRPC_PORT: u16 = 9440;
const MQTT_PORT: u16 = 8883;
const MESH_PORT: u16 = 7490;
const HTTP_PORT: u16 = 7480;
const TOKEN_TTL_MS: u64 = 24 * 60 * 60 * 1_000;
/// The size of a small disk: enough for the log files that RocksDB preallocates in both stores.
const DISK_BYTES: u64 = 384 * 1024 * 1024;

/// The shared secret of the replicas.
pub const SECRET: &str = "of replicas in tests, which need not be random";
/// Lets a replica with a new secret decrypt its keys, without accepting the old secret from anyone.
pub const FOR_THE_DISK: (&str, &str) = ("REVOQ_CONTROL_RESTORE_SECRET", SECRET);
/// The secret with which broker nodes join those replicas.
pub const BROKER_SECRET: &str = "of broker nodes in tests, which need not be random";

/// The configuration of a fleet.
#[derive(Clone, Debug)]
pub struct FleetConfig {
    /// The number of replicas, at least 1.
    pub replicas: usize,
    /// The number of brokers, which may be 0.
    pub brokers: usize,
    /// Cluster settings, applied before the first broker joins.
    pub settings: Vec<(&'static str, &'static str)>,
    /// Whether replicas get a static peer list and bootstrap the cluster themselves. Brokers then join with a
    /// secret.
    pub has_static_peers: bool,
    /// The index of a statically configured replica to kill and restart, and how long after startup to do so.
    pub interrupted: Option<(usize, Duration)>,
    /// Environment variables for every replica.
    pub replica_environment: Vec<(&'static str, &'static str)>,
    /// Environment variables for every broker.
    pub broker_environment: Vec<(&'static str, &'static str)>,
    /// Broker listeners in addition to MQTT over TLS.
    pub other_listeners: Vec<ListenerKind>,
    /// Hosts that run a different binary from the one built with the tests.
    pub binaries: Vec<(TestClusterHost, PathBuf)>,
    /// The index of a replica that gets its own [`SmallDisk`].
    pub small_disk: Option<usize>,
    /// Whether all connections, including mesh links, pass through relays. [`TestHosts::set_speed`] requires it.
    pub has_relays: bool,
    /// Whether the hosts share the loopback interface even without relays. Network faults are then unavailable.
    pub is_on_loopback: bool,
    /// Whether brokers get `transient_reason_codes`, so that a test sees why a client was turned away. True by
    /// default, unlike in the product.
    pub has_transient_reason_codes: bool,
    /// Whether the tenant `default` and the setting `anonymous` stay as restrictive as in the product.
    pub has_safe_defaults: bool,
}

impl Default for FleetConfig {
    /// Three replicas and two brokers, with a lease of 3 s, which outlasts an election, and a grace period
    /// of 2 s.
    fn default() -> FleetConfig {
        FleetConfig {
            replicas: 3,
            brokers: 2,
            settings: vec![("lease", "3s"), ("stale_grace", "2s")],
            has_static_peers: false,
            interrupted: None,
            replica_environment: Vec::new(),
            broker_environment: Vec::new(),
            other_listeners: Vec::new(),
            binaries: Vec::new(),
            small_disk: None,
            has_relays: false,
            is_on_loopback: false,
            has_transient_reason_codes: true,
            has_safe_defaults: false,
        }
    }
}

impl FleetConfig {
    fn binary_for(&self, host: TestClusterHost, built: &str) -> Result<PathBuf> {
        let other = self.binaries.iter().find(|(of, _)| *of == host);
        other.map_or_else(|| binary(built), |(_, program)| Ok(program.clone()))
    }

    /// The default configuration with other numbers of replicas and brokers.
    pub fn sized(replicas: usize, brokers: usize) -> FleetConfig {
        FleetConfig { replicas, brokers, ..FleetConfig::default() }
    }

    /// One replica and one broker, with the additional listeners `also`.
    pub fn single(
        client_certificate: &'static str,
        other_listeners: impl Into<Vec<ListenerKind>>,
    ) -> FleetConfig {
        let settings = vec![("client_certificate", client_certificate)];
        FleetConfig { settings, other_listeners: other_listeners.into(), ..FleetConfig::sized(1, 1) }
    }
}

struct ReplicaProcess {
    daemon: NodeProcess,
    grpc: ListenerAddresses,
    http: ListenerAddresses,
    data: PathBuf,
}

struct BrokerProcess {
    daemon: NodeProcess,
    tls: ListenerAddresses,
    other_listeners: Vec<(ListenerKind, ListenerAddresses)>,
    http: ListenerAddresses,
}

/// A running cluster with one authority, `factory`, in the tenant `default`. Dereferences to
/// [`ClusterAccess`].
///
/// All operations take a shared reference, so that faults can be injected while a workload runs.
pub struct ProcessFleet {
    access: ClusterAccess,
    broker_token: String,
    // Fields are dropped in order, so processes exit before their hosts and directories are removed.
    replicas: Vec<ReplicaProcess>,
    brokers: Vec<BrokerProcess>,
    hosts: TestHosts,
    small_disk: Option<(usize, SmallDisk)>,
    has_static_peers: bool,
    _directory: TempDir,
}

impl Deref for ProcessFleet {
    type Target = ClusterAccess;

    fn deref(&self) -> &ClusterAccess {
        &self.access
    }
}

impl ProcessFleet {
    /// Starts the cluster, and waits until every replica is a voter and every broker is ready.
    #[boxed]
    pub async fn start(config: FleetConfig) -> Result<ProcessFleet> {
        ensure!(config.replicas > 0, "a cluster needs at least one replica");
        let directory = TempDir::with_prefix("revoq-")?;
        let members: Vec<TestClusterHost> = (0..config.replicas)
            .map(TestClusterHost::Replica)
            .chain((0..config.brokers).map(TestClusterHost::Broker))
            .collect();
        let hosts = if config.has_relays {
            TestHosts::with_relays(&members)
        } else if config.is_on_loopback {
            TestHosts::on_loopback(&members)
        } else {
            TestHosts::start(&members).await?
        };
        let mut replicas = Vec::new();
        for n in 0..config.replicas {
            replicas.push(ReplicaProcess::new(n, &hosts, directory.path(), &config).await?);
        }
        let mut brokers = Vec::new();
        for n in 0..config.brokers {
            brokers.push(BrokerProcess::new(n, &hosts, directory.path(), &config, &replicas).await?);
        }
        let small_disk = match config.small_disk {
            Some(n) => {
                std::fs::create_dir(&replicas[n].data)?;
                Some((n, SmallDisk::mount(&replicas[n].data, DISK_BYTES)?))
            }
            None => None,
        };
        if config.has_static_peers {
            configure_static_peers(&mut replicas);
        }
        let begin = if config.has_static_peers { config.replicas } else { 1 };
        for replica in &replicas[..begin] {
            replica.daemon.start(&hosts, &[]).await?;
        }
        if let Some((n, after)) = config.interrupted {
            tokio::time::sleep(after).await;
            replicas[n].daemon.kill().await?;
            replicas[n].daemon.start(&hosts, &[]).await?;
        }
        let access = wait_for_bootstrap(&replicas, &brokers, directory.path()).await?;
        let broker_token = String::new();
        let has_static_peers = config.has_static_peers;
        let mut fleet = ProcessFleet {
            access,
            broker_token,
            replicas,
            brokers,
            hosts,
            small_disk,
            has_static_peers,
            _directory: directory,
        };
        fleet.populate(&config).await?;
        Ok(fleet)
    }

    async fn populate(&mut self, config: &FleetConfig) -> Result<()> {
        let serves = || async { Ok(self.status(0).await.ok().filter(|status| status.leader != 0)) };
        until("the first replica is the leader", START_TIMEOUT, serves).await?;
        self.create_authority(AUTHORITY).await?;
        if !config.has_safe_defaults
            && config.binaries.iter().all(|(host, _)| *host != TestClusterHost::Replica(0))
        {
            self.relax_defaults().await?;
        }
        if config.binaries.is_empty() {
            // An older binary may not know the setting.
            self.set_sessions().await?;
        }
        for (key, value) in &config.settings {
            self.set(key, value).await?;
        }
        for n in 1..config.replicas {
            if !config.has_static_peers {
                self.start_replica(n).await?;
            }
        }
        // While a replica joins, renewals may wait for longer than a short lease.
        self.wait_ready().await?;
        self.broker_token = self.token(0, v1::NodeKind::Broker, 0).await?;
        for n in 0..config.brokers {
            self.start_broker(n).await?;
        }
        self.wait_ready().await
    }

    /// The hosts and the faults between them.
    pub fn hosts(&self) -> &TestHosts {
        &self.hosts
    }

    /// The process of replica `n`, from 0.
    pub fn replica_process(&self, n: usize) -> &NodeProcess {
        &self.replicas[n].daemon
    }

    /// The process of broker `n`, from 0.
    pub fn broker_process(&self, n: usize) -> &NodeProcess {
        &self.brokers[n].daemon
    }

    /// The data directory of replica `n`.
    pub fn data(&self, n: usize) -> &Path {
        &self.replicas[n].data
    }

    /// The index of the replica that has a small disk, and the disk.
    pub fn small_disk(&self) -> Option<(usize, &SmallDisk)> {
        self.small_disk.as_ref().map(|(n, disk)| (*n, disk))
    }

    /// Creates a join token for `uses` nodes of `kind` at replica `n`. 0 allows any number of brokers.
    async fn token(&self, n: usize, kind: v1::NodeKind, uses: u32) -> Result<String> {
        let request = v1::CreateJoinTokenRequest { kind: kind.into(), uses, ttl_ms: TOKEN_TTL_MS };
        let mut client = v1::cluster_client::ClusterClient::new(self.channel(n)?);
        Ok(client.create_join_token(request).await?.into_inner().token)
    }

    /// The sum of a metric of replica `n`.
    #[boxed]
    pub async fn replica_metric(&self, n: usize, name: &str) -> Result<f64> {
        http::metric(self.replicas[n].http.reached, name, "").await
    }

    /// All metrics of replica `n`.
    #[boxed]
    pub async fn replica_metrics(&self, n: usize) -> Result<String> {
        http::page(self.replicas[n].http.reached, "/metrics").await
    }

    /// The number of snapshots of the Raft group `group` that replica `n` has counted with `outcome`.
    #[boxed]
    pub async fn snapshots(&self, n: usize, group: &str, outcome: &str) -> Result<u64> {
        let series =
            format!("revoq_control_raft_snapshots_total{{group=\"{group}\",outcome=\"{outcome}\"}} ");
        let metrics = self.replica_metrics(n).await?;
        let count = metrics.lines().find_map(|line| line.strip_prefix(&series));
        Ok(count.with_context(|| series.clone())?.parse()?)
    }

    /// Starts the stopped replica `n` from its data directory. If the directory is empty, the replica joins
    /// the cluster.
    #[boxed]
    pub async fn start_replica(&self, n: usize) -> Result<()> {
        let replica = &self.replicas[n];
        if self.has_static_peers || replica.data.join("node.toml").exists() {
            return replica.daemon.start(&self.hosts, &[]).await;
        }
        let leader = self.leader().await?;
        let token = self.token(leader, v1::NodeKind::Replica, 1).await?;
        let endpoint = self.replicas[leader].grpc.reached.to_string();
        let join = [("REVOQ_CONTROL_JOIN_TOKEN", &*token), ("REVOQ_CONTROL_JOIN_ENDPOINTS", &*endpoint)];
        replica.daemon.start(&self.hosts, &join).await
    }

    /// Starts the stopped replica `n` with additional environment variables.
    #[boxed]
    pub async fn start_replica_with(&self, n: usize, variables: &[(&str, &str)]) -> Result<()> {
        self.replicas[n].daemon.start(&self.hosts, variables).await
    }

    /// Removes the stopped replica `n` from the cluster and empties its data directory, so that it joins as a
    /// new member on its next start.
    #[boxed]
    pub async fn wipe_replica(&self, n: usize) -> Result<()> {
        ensure!(!self.replicas[n].daemon.is_running().await?, "replica {n} is still running");
        let leader = self.leader().await?;
        let name = TestClusterHost::Replica(n).to_string();
        let status = self.status(leader).await?;
        let row =
            status.nodes.iter().find(|node| node.name == name).context("the replica is not a member")?;
        let request = v1::RemoveNodeRequest { node: row.node };
        v1::cluster_client::ClusterClient::new(self.channel(leader)?).remove_node(request).await?;
        // The directory itself may be a mount point.
        for entry in std::fs::read_dir(&self.replicas[n].data)? {
            let path = entry?.path();
            if path.is_dir() { std::fs::remove_dir_all(path)? } else { std::fs::remove_file(path)? }
        }
        Ok(())
    }

    /// Restarts replica `n` with the current binary, and waits until the cluster is ready.
    #[boxed]
    pub async fn upgrade_replica(&self, n: usize) -> Result<()> {
        self.replica_process(n).terminate(START_TIMEOUT).await?;
        self.replica_process(n).replace_binary(binary("revoq-control")?).await;
        self.start_replica(n).await?;
        self.wait_ready().await
    }

    /// Stops all nodes, starts them with the current binaries, and waits until the cluster is ready.
    #[boxed]
    pub async fn upgrade_all(&self) -> Result<()> {
        let brokers = self.brokers.iter().map(|broker| (&broker.daemon, "revoq-broker"));
        let replicas = self.replicas.iter().map(|replica| (&replica.daemon, "revoq-control"));
        let processes: Vec<_> = brokers.chain(replicas).collect();
        for (process, name) in processes {
            if process.is_running().await? {
                process.terminate(START_TIMEOUT).await?;
            }
            process.replace_binary(binary(name)?).await;
        }
        for n in 0..self.replicas.len() {
            self.start_replica(n).await?;
        }
        for n in 0..self.brokers.len() {
            self.start_broker(n).await?;
        }
        self.wait_ready().await
    }

    /// Restarts broker `n` with the current binary, and waits until it is ready.
    #[boxed]
    pub async fn upgrade_broker(&self, n: usize) -> Result<()> {
        self.broker_process(n).terminate(START_TIMEOUT).await?;
        self.broker_process(n).replace_binary(binary("revoq-broker")?).await;
        self.start_broker(n).await?;
        self.broker_ready(n, START_TIMEOUT).await
    }

    /// Starts broker `n`, which is not running. It joins as a new node.
    #[boxed]
    pub async fn start_broker(&self, n: usize) -> Result<()> {
        let by_token = "REVOQ_BROKER_JOIN_TOKEN";
        let by_secret = "REVOQ_BROKER_JOIN_SECRET";
        let token = if self.has_static_peers {
            [(by_secret, BROKER_SECRET)]
        } else {
            [(by_token, &*self.broker_token)]
        };
        self.start_broker_with(n, &token).await
    }

    /// Starts broker `n` with additional environment variables, which must include a join token or secret.
    #[boxed]
    pub async fn start_broker_with(&self, n: usize, variables: &[(&str, &str)]) -> Result<()> {
        self.brokers[n].daemon.start(&self.hosts, variables).await
    }

    /// The replicas that are running, whether or not they respond.
    #[boxed]
    pub async fn running_replicas(&self) -> Result<Vec<usize>> {
        let mut running = Vec::new();
        for (n, replica) in self.replicas.iter().enumerate() {
            if replica.daemon.is_running().await? {
                running.push(n);
            }
        }
        Ok(running)
    }

    /// Waits until a majority of all replicas agrees on a leader, and returns its index.
    #[boxed]
    pub async fn leader(&self) -> Result<usize> {
        until("a majority agrees on a leader", START_TIMEOUT, || async { self.known_leader().await }).await
    }

    /// The index of a replica that reports being the leader of the message log.
    #[boxed]
    pub async fn messages_leader(&self) -> Option<usize> {
        for n in 0..self.replicas.len() {
            if self.replica_metric(n, "revoq_control_messages_leader").await.is_ok_and(|leads| leads == 1.0) {
                return Some(n);
            }
        }
        None
    }

    /// Waits for up to `limit` until a replica leads the message log, and returns its index.
    #[boxed]
    pub async fn wait_messages_leader(&self, limit: Duration) -> Result<usize> {
        until("the message log has a leader", limit, || async { Ok(self.messages_leader().await) }).await
    }

    async fn known_leader(&self) -> Result<Option<usize>> {
        let running = self.running_replicas().await?;
        let answers = join_all(running.iter().map(|n| timeout(PROBE_TIMEOUT, self.status(*n)))).await;
        let mut followers: BTreeMap<String, usize> = BTreeMap::new();
        let mut members = 1;
        for status in answers.into_iter().flatten().flatten() {
            let replicas = status.nodes.iter().filter(|node| node.kind() == v1::NodeKind::Replica);
            members = members.max(replicas.count());
            if let Some(leader) = status.nodes.iter().find(|node| node.node == status.leader) {
                *followers.entry(leader.name.clone()).or_default() += 1;
            }
        }
        let chosen = followers.into_iter().find(|(_, count)| *count > members / 2);
        // Followers name a dead leader until their election timeout.
        Ok(chosen.and_then(|(name, _)| {
            running.iter().copied().find(|n| TestClusterHost::Replica(*n).to_string() == name)
        }))
    }

    /// Waits until every running replica is a voter or the leader, and every running node is ready.
    #[boxed]
    pub async fn wait_ready(&self) -> Result<()> {
        let running = self.running_replicas().await?;
        until("every replica is a voter", START_TIMEOUT, || async {
            let Some(leader) = self.known_leader().await? else { return Ok(None) };
            let Ok(status) = self.status(leader).await else { return Ok(None) };
            let votes = |n: &usize| {
                let name = TestClusterHost::Replica(*n).to_string();
                let mut named = status.nodes.iter().filter(|node| node.name == name);
                named.any(|node| ["leader", "follower"].contains(&&*node.status))
            };
            Ok(running.iter().all(votes).then_some(()))
        })
        .await?;
        for n in running {
            let ready = || async { Ok(self.replica_ready(n).await.then_some(())) };
            if let Err(error) =
                until(&format!("{} is ready", TestClusterHost::Replica(n)), START_TIMEOUT, ready).await
            {
                return Err(error.context(format!("/readyz: {:?}", self.replica_page(n, "/readyz").await)));
            }
        }
        for n in 0..self.brokers.len() {
            if self.brokers[n].daemon.is_running().await? {
                self.broker_ready(n, START_TIMEOUT).await?;
            }
        }
        Ok(())
    }

    /// Whether replica `n` reports ready.
    #[boxed]
    pub async fn replica_ready(&self, n: usize) -> bool {
        returns_ok(self.replicas[n].http, "/readyz").await
    }

    /// The status code and body of a monitoring page of replica `n`.
    #[boxed]
    pub async fn replica_page(&self, n: usize, path: &str) -> Result<(u16, String)> {
        http::get(self.replicas[n].http.reached, path).await
    }

    /// Waits until broker `n` is ready.
    #[boxed]
    pub async fn broker_ready(&self, n: usize, limit: Duration) -> Result<()> {
        let ready = || async { Ok(returns_ok(self.brokers[n].http, "/readyz").await.then_some(())) };
        until(&format!("{} is ready", TestClusterHost::Broker(n)), limit, ready).await
    }

    /// Waits until all running replicas are at the same revision, and returns it with the digest.
    ///
    /// Fails if the digests differ. No changes may be in progress.
    #[boxed]
    pub async fn wait_for_agreement(&self, limit: Duration) -> Result<(u64, Vec<u8>)> {
        let running = self.running_replicas().await?;
        let last = until("all replicas are at the same revision", limit, || async {
            let answers = join_all(running.iter().map(|n| self.status(*n))).await;
            let Ok(all) = answers.into_iter().collect::<Result<Vec<_>, _>>() else { return Ok(None) };
            let together = all.iter().all(|status| status.revision == all[0].revision);
            Ok(together.then_some(all))
        })
        .await?;
        let digests: Vec<_> = last.iter().map(|status| status.digest.to_vec()).collect();
        ensure!(digests.iter().all(|digest| *digest == digests[0]), "digests differ: {digests:x?}");
        Ok((last[0].revision, digests[0].clone()))
    }
}

/// Configures every replica with the full peer list and the secrets.
fn configure_static_peers(replicas: &mut [ReplicaProcess]) {
    let address = |(n, replica): (usize, &ReplicaProcess)| {
        format!("{}={}", TestClusterHost::Replica(n), replica.grpc.reached)
    };
    let all = replicas.iter().enumerate().map(address).collect::<Vec<_>>().join(",");
    for replica in replicas {
        replica.daemon.add_variable("REVOQ_CONTROL_REPLICAS", &all);
        replica.daemon.add_variable("REVOQ_CONTROL_BROKER_SECRET", BROKER_SECRET);
    }
}

async fn returns_ok(listener: ListenerAddresses, path: &str) -> bool {
    matches!(http::get(listener.reached, path).await, Ok((200, _)))
}

impl ReplicaProcess {
    async fn new(
        n: usize,
        hosts: &TestHosts,
        directory: &Path,
        config: &FleetConfig,
    ) -> Result<ReplicaProcess> {
        let host = TestClusterHost::Replica(n);
        let grpc = hosts.listener(host, GRPC_PORT).await?;
        let http = hosts.listener(host, HTTP_PORT).await?;
        let data = directory.join(host.to_string());
        let mut daemon = NodeProcess::new(
            host,
            config.binary_for(host, "revoq-control")?,
            directory.join(format!("{host}.log")),
        );
        daemon.add_flag("--name", host.to_string());
        daemon.add_flag("--data", &data);
        daemon.add_flag("--listen", grpc.listen.to_string());
        daemon.add_flag("--advertise", grpc.reached.to_string());
        daemon.add_flag("--http-listen", http.listen.to_string());
        daemon.add_variable("REVOQ_CONTROL_SECRET", SECRET);
        config.replica_environment.iter().for_each(|(name, value)| daemon.add_variable(name, value));
        Ok(ReplicaProcess { daemon, grpc, http, data })
    }
}

impl BrokerProcess {
    async fn new(
        n: usize,
        hosts: &TestHosts,
        directory: &Path,
        config: &FleetConfig,
        replicas: &[ReplicaProcess],
    ) -> Result<BrokerProcess> {
        let host = TestClusterHost::Broker(n);
        let tls = hosts.listener(host, MQTT_PORT).await?;
        let http = hosts.listener(host, HTTP_PORT).await?;
        let control: Vec<_> = replicas.iter().map(|replica| replica.grpc.reached.to_string()).collect();
        let mut daemon = NodeProcess::new(
            host,
            config.binary_for(host, "revoq-broker")?,
            directory.join(format!("{host}.log")),
        );
        daemon.add_flag("--name", host.to_string());
        daemon.add_flag("--control-plane", control.join(","));
        daemon.add_flag("--tls-listen", tls.listen.to_string());
        daemon.add_flag("--http-listen", http.listen.to_string());
        // A variable, so that `broker_environment` can override it.
        daemon.add_variable("REVOQ_BROKER_TLS_NAMES", "localhost");
        if config.has_transient_reason_codes {
            daemon.add_variable("REVOQ_BROKER_TRANSIENT_REASON_CODES", "true");
        }
        if config.has_relays || config.is_on_loopback {
            let mesh = hosts.listener(host, MESH_PORT).await?;
            daemon.add_flag("--mesh-listen", mesh.listen.to_string());
            daemon.add_flag("--advertise", mesh.reached.to_string());
        }
        // Cover both one and several workers, regardless of the CPU count.
        daemon.add_flag("--worker-threads", if n.is_multiple_of(2) { "2" } else { "1" });
        let mut other_listeners = Vec::new();
        for kind in config.other_listeners.iter().copied() {
            let (flag, port) = flag(kind);
            let mut listener = hosts.listener(host, port).await?;
            if kind == ListenerKind::Quic {
                // Relays support only TCP.
                listener.reached = listener.listen;
            }
            daemon.add_flag(flag, listener.listen.to_string());
            other_listeners.push((kind, listener));
        }
        config.broker_environment.iter().for_each(|(name, value)| daemon.add_variable(name, value));
        Ok(BrokerProcess { daemon, tls, other_listeners, http })
    }
}

/// Returns the flag for a listener kind, and the port to use if the host has its own address.
fn flag(kind: ListenerKind) -> (&'static str, u16) {
    match kind {
        ListenerKind::Tcp => ("--tcp-listen", 1883),
        ListenerKind::Tls => ("--tls-listen", MQTT_PORT),
        ListenerKind::WebSocket => ("--ws-listen", 8083),
        ListenerKind::SecureWebSocket => ("--wss-listen", 8084),
        ListenerKind::Quic => ("--quic-listen", 14567),
    }
}

/// Waits for the first administrator's bundle, and writes a bundle that names every replica.
async fn wait_for_bootstrap(
    replicas: &[ReplicaProcess],
    brokers: &[BrokerProcess],
    directory: &Path,
) -> Result<ClusterAccess> {
    let first = replicas[0].data.join("administrator.toml");
    until("the first replica bootstraps the cluster", START_TIMEOUT, || async {
        // Once this file exists, the directory is complete, including the bundle.
        Ok(replicas[0].data.join("node.toml").is_file().then_some(()))
    })
    .await?;
    let secret = Secret::parse(SECRET).ok();
    let mut bundle = revoq_proto::context::Bundle::open(&std::fs::read_to_string(first)?, secret.as_slice())?;
    bundle.endpoints = replicas.iter().map(|replica| replica.grpc.reached.to_string()).collect();
    let path = directory.join("administrator.toml");
    std::fs::write(&path, bundle.to_toml())?;
    let addresses = |broker: &BrokerProcess| BrokerAddresses {
        tls: broker.tls.reached,
        other_listeners: broker
            .other_listeners
            .iter()
            .map(|(kind, listener)| (*kind, listener.reached))
            .collect(),
        http: broker.http.reached,
    };
    let grpc = replicas.iter().map(|replica| replica.grpc.reached).collect();
    ClusterAccess::new(path, grpc, brokers.iter().map(addresses).collect(), directory)
}
