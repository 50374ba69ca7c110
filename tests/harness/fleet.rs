//! A cluster of real `revoq-control` and `revoq-broker` processes, each on its own host.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;
use revoq_broker::ListenerKind;
use revoq_proto::v1;
use tempfile::TempDir;

use crate::access::{AUTHORITY, Access, BrokerAddresses};
use crate::daemon::Daemon;
use crate::disk::SmallDisk;
use crate::hosts::{Host, Hosts, Listener};
use crate::http;
use crate::process::binary;
use crate::wait::until;

/// Time limit for a process to start serving, even under heavy load.
const STARTS_WITHIN: Duration = Duration::from_secs(60);
const GRPC: u16 = 9440;
const MQTT: u16 = 8883;
const HTTP: u16 = 7480;
const TOKEN_TTL_MS: u64 = 24 * 60 * 60 * 1_000;
/// The size of a small disk: enough for the log files that RocksDB preallocates in both stores.
const DISK_BYTES: u64 = 384 * 1024 * 1024;

/// The shared secret of statically configured replicas.
pub const SECRET: &str = "of replicas in tests, which need not be random";
const BROKER_SECRET: &str = "of broker nodes in tests, which need not be random";

/// The configuration of a fleet.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of replicas, at least 1.
    pub replicas: usize,
    /// The number of brokers, which may be 0.
    pub brokers: usize,
    /// Cluster settings, applied before the first broker joins.
    pub settings: Vec<(&'static str, &'static str)>,
    /// Whether replicas get a static peer list and bootstrap the cluster themselves. Brokers then join with a
    /// secret.
    pub is_told: bool,
    /// The index of a statically configured replica to kill and restart, and how long after startup to do so.
    pub interrupted: Option<(usize, Duration)>,
    /// Environment variables for every replica.
    pub replica_environment: Vec<(&'static str, &'static str)>,
    /// Environment variables for every broker.
    pub broker_environment: Vec<(&'static str, &'static str)>,
    /// Broker listeners in addition to MQTT over TLS.
    pub also: Vec<ListenerKind>,
    /// Hosts that run a different binary from the one built with the tests.
    pub programs: Vec<(Host, PathBuf)>,
    /// The index of a replica that gets its own small disk, if the test has permission to mount one.
    pub small_disk: Option<usize>,
}

impl Default for Plan {
    /// Three replicas and two brokers, with a lease and a grace period of one second each.
    fn default() -> Plan {
        Plan {
            replicas: 3,
            brokers: 2,
            settings: vec![("lease", "1s"), ("stale_grace", "1s")],
            is_told: false,
            interrupted: None,
            replica_environment: Vec::new(),
            broker_environment: Vec::new(),
            also: Vec::new(),
            programs: Vec::new(),
            small_disk: None,
        }
    }
}

impl Plan {
    fn program(&self, host: Host, built: &str) -> Result<PathBuf> {
        let other = self.programs.iter().find(|(of, _)| *of == host);
        other.map_or_else(|| binary(built), |(_, program)| Ok(program.clone()))
    }

    /// One replica and one broker, with the additional listeners `also`.
    pub fn single(client_certificate: &'static str, also: impl Into<Vec<ListenerKind>>) -> Plan {
        let settings = vec![("client_certificate", client_certificate)];
        Plan { replicas: 1, brokers: 1, settings, also: also.into(), ..Plan::default() }
    }
}

struct Replica {
    daemon: Daemon,
    grpc: Listener,
    http: Listener,
    data: PathBuf,
}

struct Broker {
    daemon: Daemon,
    tls: Listener,
    also: Vec<(ListenerKind, Listener)>,
    http: Listener,
}

/// A running cluster with one authority, `factory`, in the tenant `default`. Dereferences to
/// [`ClusterAccess`].
///
/// All operations take a shared reference, so that faults can be injected while a workload runs.
pub struct Fleet {
    access: Access,
    broker_token: String,
    // Fields are dropped in order, so processes exit before their hosts and directories are removed.
    replicas: Vec<Replica>,
    brokers: Vec<Broker>,
    hosts: Hosts,
    small_disk: Option<(usize, SmallDisk)>,
    is_told: bool,
    _folder: TempDir,
}

impl Deref for Fleet {
    type Target = Access;

    fn deref(&self) -> &Access {
        &self.access
    }
}

impl Fleet {
    /// Starts the cluster, and waits until every replica is a voter and every broker is ready.
    pub async fn start(plan: Plan) -> Result<Fleet> {
        ensure!(plan.replicas > 0, "a cluster needs at least one replica");
        let folder = TempDir::with_prefix("revoq-")?;
        let members: Vec<Host> =
            (0..plan.replicas).map(Host::Replica).chain((0..plan.brokers).map(Host::Broker)).collect();
        let hosts = Hosts::start(&members).await?;
        let mut replicas = Vec::new();
        for n in 0..plan.replicas {
            replicas.push(Replica::new(n, &hosts, folder.path(), &plan).await?);
        }
        let mut brokers = Vec::new();
        for n in 0..plan.brokers {
            brokers.push(Broker::new(n, &hosts, folder.path(), &plan, &replicas).await?);
        }
        let small_disk = match plan.small_disk {
            Some(n) => {
                std::fs::create_dir(&replicas[n].data)?;
                SmallDisk::mount(&replicas[n].data, DISK_BYTES)?.map(|disk| (n, disk))
            }
            None => None,
        };
        if plan.is_told {
            tell(&mut replicas);
        }
        let begin = if plan.is_told { plan.replicas } else { 1 };
        for replica in &replicas[..begin] {
            replica.daemon.start(&hosts, &[]).await?;
        }
        if let Some((n, after)) = plan.interrupted {
            tokio::time::sleep(after).await;
            replicas[n].daemon.kill().await?;
            replicas[n].daemon.start(&hosts, &[]).await?;
        }
        let access = found(&replicas, &brokers, folder.path()).await?;
        let broker_token = String::new();
        let is_told = plan.is_told;
        let mut fleet =
            Fleet { access, broker_token, replicas, brokers, hosts, small_disk, is_told, _folder: folder };
        fleet.fill(&plan).await?;
        Ok(fleet)
    }

    async fn fill(&mut self, plan: &Plan) -> Result<()> {
        let serves = || async { Ok(self.status(0).await.ok().filter(|status| status.leader != 0)) };
        until("the first replica is the leader", STARTS_WITHIN, serves).await?;
        self.create_authority(AUTHORITY).await?;
        if plan.programs.is_empty() {
            // An older binary may not know the setting.
            self.set_sessions().await?;
        }
        for (key, value) in &plan.settings {
            self.set(key, value).await?;
        }
        for n in 1..plan.replicas {
            if !plan.is_told {
                self.start_replica(n).await?;
            }
        }
        // While a replica joins, renewals may wait for longer than a short lease.
        self.wait_ready().await?;
        self.broker_token = self.token(0, v1::NodeKind::Broker, 0).await?;
        for n in 0..plan.brokers {
            self.start_broker(n).await?;
        }
        self.wait_ready().await
    }

    /// The hosts and the faults between them.
    pub fn hosts(&self) -> &Hosts {
        &self.hosts
    }

    /// The process of replica `n`, from 0.
    pub fn replica_process(&self, n: usize) -> &Daemon {
        &self.replicas[n].daemon
    }

    /// The process of broker `n`, from 0.
    pub fn broker_process(&self, n: usize) -> &Daemon {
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
    pub async fn replica_metric(&self, n: usize, name: &str) -> Result<f64> {
        http::metric(self.replicas[n].http.reached, name, "").await
    }

    /// All metrics of replica `n`.
    pub async fn replica_metrics(&self, n: usize) -> Result<String> {
        http::page(self.replicas[n].http.reached, "/metrics").await
    }

    /// Starts the stopped replica `n` from its data directory, or joins the cluster if the directory is
    /// empty.
    pub async fn start_replica(&self, n: usize) -> Result<()> {
        let replica = &self.replicas[n];
        if self.is_told || replica.data.join("node.toml").exists() {
            return replica.daemon.start(&self.hosts, &[]).await;
        }
        let leader = self.leader().await?;
        let token = self.token(leader, v1::NodeKind::Replica, 1).await?;
        let endpoint = self.replicas[leader].grpc.reached.to_string();
        let join = [("REVOQ_CONTROL_JOIN_TOKEN", &*token), ("REVOQ_CONTROL_JOIN_ENDPOINTS", &*endpoint)];
        replica.daemon.start(&self.hosts, &join).await
    }

    /// Starts the stopped replica `n` with additional environment variables.
    pub async fn start_replica_with(&self, n: usize, variables: &[(&str, &str)]) -> Result<()> {
        self.replicas[n].daemon.start(&self.hosts, variables).await
    }

    /// Removes the stopped replica `n` from the cluster and empties its data directory, so that it joins as a
    /// new member on its next start.
    pub async fn wipe_replica(&self, n: usize) -> Result<()> {
        ensure!(!self.replicas[n].daemon.is_running().await?, "replica {n} is still running");
        let leader = self.leader().await?;
        let name = Host::Replica(n).to_string();
        let status = self.status(leader).await?;
        let row = status.nodes.iter().find(|node| node.name == name).context("the replica is not a member")?;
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
    pub async fn upgrade_replica(&self, n: usize) -> Result<()> {
        self.replica_process(n).terminate(STARTS_WITHIN).await?;
        self.replica_process(n).replace_program(binary("revoq-control")?).await;
        self.start_replica(n).await?;
        self.wait_ready().await
    }

    /// Restarts broker `n` with the current binary, and waits until it is ready.
    pub async fn upgrade_broker(&self, n: usize) -> Result<()> {
        self.broker_process(n).terminate(STARTS_WITHIN).await?;
        self.broker_process(n).replace_program(binary("revoq-broker")?).await;
        self.start_broker(n).await?;
        self.broker_ready(n, STARTS_WITHIN).await
    }

    /// Starts broker `n`, which is not running. It joins as a new node.
    pub async fn start_broker(&self, n: usize) -> Result<()> {
        let (by_token, by_secret) = ("REVOQ_BROKER_JOIN_TOKEN", "REVOQ_BROKER_JOIN_SECRET");
        let token =
            if self.is_told { [(by_secret, BROKER_SECRET)] } else { [(by_token, &*self.broker_token)] };
        self.brokers[n].daemon.start(&self.hosts, &token).await
    }

    /// The replicas that are running, whether or not they respond.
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
    pub async fn leader(&self) -> Result<usize> {
        until("a majority agrees on a leader", STARTS_WITHIN, || async { self.known_leader().await }).await
    }

    /// The index of a replica that reports being the leader of the message log.
    pub async fn messages_leader(&self) -> Option<usize> {
        for n in 0..self.replicas.len() {
            if self.replica_metric(n, "revoq_control_messages_leader").await.is_ok_and(|leads| leads == 1.0) {
                return Some(n);
            }
        }
        None
    }

    async fn known_leader(&self) -> Result<Option<usize>> {
        let running = self.running_replicas().await?;
        let answers = join_all(running.iter().map(|n| self.status(*n))).await;
        let mut followers: BTreeMap<String, usize> = BTreeMap::new();
        let mut members = 1;
        for status in answers.into_iter().flatten() {
            let replicas = status.nodes.iter().filter(|node| node.kind() == v1::NodeKind::Replica);
            members = members.max(replicas.count());
            if let Some(leader) = status.nodes.iter().find(|node| node.node == status.leader) {
                *followers.entry(leader.name.clone()).or_default() += 1;
            }
        }
        let chosen = followers.into_iter().find(|(_, count)| *count > members / 2);
        Ok(chosen
            .and_then(|(name, _)| (0..self.replicas.len()).find(|n| Host::Replica(*n).to_string() == name)))
    }

    /// Waits until every running replica is a voter or the leader, and every running node is ready.
    pub async fn wait_ready(&self) -> Result<()> {
        let running = self.running_replicas().await?;
        until("every replica is a voter", STARTS_WITHIN, || async {
            let Some(leader) = self.known_leader().await? else { return Ok(None) };
            let Ok(status) = self.status(leader).await else { return Ok(None) };
            let votes = |n: &usize| {
                let name = Host::Replica(*n).to_string();
                let mut named = status.nodes.iter().filter(|node| node.name == name);
                named.any(|node| ["leader", "follower"].contains(&&*node.status))
            };
            Ok(running.iter().all(votes).then_some(()))
        })
        .await?;
        for n in running {
            let ready = || async { Ok(self.replica_ready(n).await.then_some(())) };
            until(&format!("{} is ready", Host::Replica(n)), STARTS_WITHIN, ready).await?;
        }
        for n in 0..self.brokers.len() {
            if self.brokers[n].daemon.is_running().await? {
                self.broker_ready(n, STARTS_WITHIN).await?;
            }
        }
        Ok(())
    }

    /// Whether replica `n` reports ready.
    pub async fn replica_ready(&self, n: usize) -> bool {
        answers(self.replicas[n].http, "/readyz").await
    }

    /// The status code and body of a monitoring page of replica `n`.
    pub async fn replica_page(&self, n: usize, path: &str) -> Result<(u16, String)> {
        http::get(self.replicas[n].http.reached, path).await
    }

    /// Waits until broker `n` is ready.
    pub async fn broker_ready(&self, n: usize, limit: Duration) -> Result<()> {
        let ready = || async { Ok(answers(self.brokers[n].http, "/readyz").await.then_some(())) };
        until(&format!("{} is ready", Host::Broker(n)), limit, ready).await
    }

    /// Waits until all running replicas are at the same revision, and returns it with the digest.
    ///
    /// Fails if the digests differ. No changes may be in progress.
    pub async fn agreed(&self, limit: Duration) -> Result<(u64, Vec<u8>)> {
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
fn tell(replicas: &mut [Replica]) {
    let address = |(n, replica): (usize, &Replica)| format!("{}={}", Host::Replica(n), replica.grpc.reached);
    let all = replicas.iter().enumerate().map(address).collect::<Vec<_>>().join(",");
    for replica in replicas {
        replica.daemon.variable("REVOQ_CONTROL_REPLICAS", &all);
        replica.daemon.variable("REVOQ_CONTROL_SECRET", SECRET);
        replica.daemon.variable("REVOQ_CONTROL_BROKER_SECRET", BROKER_SECRET);
    }
}

async fn answers(listener: Listener, path: &str) -> bool {
    matches!(http::get(listener.reached, path).await, Ok((200, _)))
}

impl Replica {
    async fn new(n: usize, hosts: &Hosts, folder: &Path, plan: &Plan) -> Result<Replica> {
        let host = Host::Replica(n);
        let (grpc, http) = (hosts.listener(host, GRPC).await?, hosts.listener(host, HTTP).await?);
        let data = folder.join(host.to_string());
        let mut daemon =
            Daemon::new(host, plan.program(host, "revoq-control")?, folder.join(format!("{host}.log")));
        daemon.flag("--name", host.to_string());
        daemon.flag("--data", &data);
        daemon.flag("--listen", grpc.listen.to_string());
        daemon.flag("--advertise", grpc.reached.to_string());
        daemon.flag("--http-listen", http.listen.to_string());
        plan.replica_environment.iter().for_each(|(name, value)| daemon.variable(name, value));
        Ok(Replica { daemon, grpc, http, data })
    }
}

impl Broker {
    async fn new(
        n: usize,
        hosts: &Hosts,
        folder: &Path,
        plan: &Plan,
        replicas: &[Replica],
    ) -> Result<Broker> {
        let host = Host::Broker(n);
        let (tls, http) = (hosts.listener(host, MQTT).await?, hosts.listener(host, HTTP).await?);
        let control: Vec<_> = replicas.iter().map(|replica| replica.grpc.reached.to_string()).collect();
        let mut daemon =
            Daemon::new(host, plan.program(host, "revoq-broker")?, folder.join(format!("{host}.log")));
        daemon.flag("--name", host.to_string());
        daemon.flag("--control-plane", control.join(","));
        daemon.flag("--tls-listen", tls.listen.to_string());
        daemon.flag("--http-listen", http.listen.to_string());
        daemon.flag("--tls-names", "localhost");
        // Cover both multi-threaded and single-threaded scheduling, regardless of the CPU count.
        daemon.flag("--worker-threads", if n.is_multiple_of(2) { "2" } else { "1" });
        let mut also = Vec::new();
        for kind in plan.also.iter().copied() {
            let (flag, port) = flag(kind);
            let mut listener = hosts.listener(host, port).await?;
            if kind == ListenerKind::Quic {
                // Relays support only TCP.
                listener.reached = listener.listen;
            }
            daemon.flag(flag, listener.listen.to_string());
            also.push((kind, listener));
        }
        plan.broker_environment.iter().for_each(|(name, value)| daemon.variable(name, value));
        Ok(Broker { daemon, tls, also, http })
    }
}

/// Returns the flag for a listener kind, and the port to use if the host has its own address.
fn flag(kind: ListenerKind) -> (&'static str, u16) {
    match kind {
        ListenerKind::Tcp => ("--tcp-listen", 1883),
        ListenerKind::Tls => ("--tls-listen", MQTT),
        ListenerKind::WebSocket => ("--ws-listen", 8083),
        ListenerKind::SecureWebSocket => ("--wss-listen", 8084),
        ListenerKind::Quic => ("--quic-listen", 14567),
    }
}

/// Waits for the first administrator's bundle, and writes one that names every replica.
async fn found(replicas: &[Replica], brokers: &[Broker], folder: &Path) -> Result<Access> {
    let first = replicas[0].data.join("administrator.toml");
    until("the first replica bootstraps the cluster", STARTS_WITHIN, || async {
        // Once this file exists, the directory is complete, including the bundle.
        Ok(replicas[0].data.join("node.toml").is_file().then_some(()))
    })
    .await?;
    let mut bundle = revoq_proto::context::Bundle::parse(&std::fs::read_to_string(first)?)?;
    bundle.endpoints = replicas.iter().map(|replica| replica.grpc.reached.to_string()).collect();
    let path = folder.join("administrator.toml");
    std::fs::write(&path, bundle.to_toml())?;
    let addresses = |broker: &Broker| BrokerAddresses {
        tls: broker.tls.reached,
        also: broker.also.iter().map(|(kind, listener)| (*kind, listener.reached)).collect(),
        http: broker.http.reached,
    };
    let grpc = replicas.iter().map(|replica| replica.grpc.reached).collect();
    Access::new(path, grpc, brokers.iter().map(addresses).collect(), folder)
}
