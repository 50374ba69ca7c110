//! Runs a cluster from the `revoq-control` and `revoq-broker` binaries of any release.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use revoq_credentials::pem;
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tonic::transport::{Channel, Endpoint};

use super::revoq::{DEVICE, credentials};
use super::{POLL_INTERVAL, ProcessRoles, ServerKind, ServerProcess, Transport, first_line, free_addresses};
use crate::load::{LoadProcess, ServerTarget};
use crate::report::statistics::LatencySummary;
use crate::servers::admin::{AUTHORITY, TENANT, create_authority, join_token, open_tenant};
use crate::system::clock::{now_ns, within};
use crate::system::cpu_quota::CpuQuota;
use crate::system::http::{metric, until_metric, until_ready, until_ready_within};
use crate::system::process::{signal, terminate};
use crate::system::usage::ResourceUsage;

/// The replicas listen only on loopback.
const SECRET: &str = "of replicas in benchmarks, which need not be random";
const BUNDLE: &str = "replica-1/administrator.toml";
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// A replica that joins a filled cluster receives the whole state.
const FILLED_START_TIMEOUT: Duration = Duration::from_secs(1_800);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const BASELINE_SAMPLES: usize = 100;
/// Release 0.6.0 has no metric for the message log's term, so its elections are counted by this line in the logs.
const ELECTED_LINE: &str = "this replica now leads the message log";
/// A broker node logs this even for an expiry between two scrapes of its metrics.
const LEASE_WARNING: &str = "the lease expired";
const LOG_FILE_FILTER: &str = "warn,revoq_replica::message_log::leader=info";

/// How many processes a cluster has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterSize {
    /// Replicas of the control plane: 1, 3 or 5.
    pub(crate) replicas: usize,
    /// Broker nodes.
    pub(crate) nodes: usize,
}

/// The optional parameters of a cluster.
#[derive(Clone, Copy, Default)]
pub(crate) struct ClusterOptions<'a> {
    /// The directory of the replicas' data, which may hold an earlier cluster. The default is a temporary one.
    pub(crate) data: Option<&'a Path>,
    /// The directory of the servers' log files. With it, each broker node also has a runtime directory, so that
    /// fences complete after a restart.
    pub(crate) logs: Option<&'a Path>,
    pub(crate) replica_environment: &'a [(&'a str, String)],
    /// Per broker node.
    pub(crate) worker_threads: Option<usize>,
}

/// Replicas and broker nodes with default settings, killed on drop.
pub(crate) struct ReleaseCluster {
    pub(crate) nodes: Vec<ServerProcess>,
    /// The first administrator's connection to the replica that bootstrapped the cluster.
    pub(crate) channel: Channel,
    /// The certificate of the cluster authority, in DER.
    pub(crate) root: Vec<u8>,
    /// The first administrator's credentials, with the addresses of all replicas.
    pub(crate) bundle: Bundle,
    pub(crate) replicas: Vec<ReleaseReplica>,
    /// In the order of `nodes`.
    launches: Vec<NodeLaunch>,
    data: PathBuf,
    temporary: TempDir,
    quotas: Vec<CpuQuota>,
}

/// The replicas' secret, which encrypts their keys and their archive.
pub(crate) fn secret() -> Secret {
    Secret::parse(SECRET).expect("it is long enough")
}

struct NodeLaunch {
    command: Command,
    http: SocketAddr,
    log: Option<PathBuf>,
}

pub(crate) struct ReleaseReplica {
    /// The command of the next start.
    pub(crate) command: Command,
    pub(crate) process: Child,
    grpc: String,
    pub(crate) http: SocketAddr,
    log: Option<PathBuf>,
}

impl ReleaseCluster {
    /// Starts `broker` and the `revoq-control` in its directory, and waits until the nodes are linked.
    pub(crate) async fn start(
        broker: &Path,
        size: ClusterSize,
        worker_threads: Option<usize>,
    ) -> Result<ReleaseCluster> {
        let options = ClusterOptions { worker_threads, ..Default::default() };
        ReleaseCluster::launch(broker, size, options, |_, _| {}).await
    }

    /// Starts the existing replicas, or bootstraps the first, and adds replicas until there are `count`.
    pub(crate) async fn start_replicas(
        broker: &Path,
        count: usize,
        options: ClusterOptions<'_>,
    ) -> Result<ReleaseCluster> {
        let temporary = TempDir::new()?;
        let data = options.data.unwrap_or(temporary.path()).to_owned();
        let timeout = if options.data.is_some() { FILLED_START_TIMEOUT } else { START_TIMEOUT };
        let existing = (0..).take_while(|n| data.join(replica_name(*n)).exists()).count();
        ensure!(existing <= count, "{} has {existing} replicas: pass --replicas {existing}", data.display());
        let spawn = |n, join: &[(&str, String)]| {
            let log = options.logs.map(|logs| logs.join(format!("{}.log", replica_name(n))));
            let mut command = server_command(&broker.with_file_name("revoq-control"), log.as_deref())?;
            command.env("REVOQ_CONTROL_SECRET", SECRET);
            command.envs([options.replica_environment, join].concat());
            ReleaseReplica::spawn(command, &data, &replica_name(n), log)
        };
        let mut replicas = (0..existing.max(1)).map(|n| spawn(n, &[])).collect::<Result<Vec<_>>>()?;
        try_join_all(replicas.iter_mut().map(|replica| replica.until_ready(timeout))).await?;
        let mut bundle = Bundle::open(&std::fs::read_to_string(data.join(BUNDLE))?, &[secret()])?;
        let channel = replicas[0].endpoint(&bundle)?.connect().await?;
        for n in replicas.len()..count {
            let token = ("REVOQ_CONTROL_JOIN_TOKEN", join_token(&channel, v1::NodeKind::Replica).await?);
            replicas.push(spawn(n, &[token, ("REVOQ_CONTROL_JOIN_ENDPOINTS", replicas[0].grpc.clone())])?);
            replicas[n].until_ready(timeout).await?;
        }
        if existing == 0 {
            create_authority(&channel, AUTHORITY).await?;
            open_tenant(&channel, TENANT).await?;
        }
        let root = pem::decode_all("authority", pem::CERTIFICATE, &bundle.authority)?.pop();
        let root = root.context("the bundle has no authority")?;
        bundle.endpoints = replicas.iter().map(|replica| replica.grpc.clone()).collect();
        let nodes = Vec::new();
        let launches = Vec::new();
        Ok(ReleaseCluster {
            nodes,
            channel,
            root,
            bundle,
            replicas,
            launches,
            data,
            temporary,
            quotas: Vec::new(),
        })
    }

    /// Like [`ReleaseCluster::start`]. `configure` receives the index and the command of each broker node.
    pub(crate) async fn launch(
        broker: &Path,
        size: ClusterSize,
        options: ClusterOptions<'_>,
        configure: impl Fn(usize, &mut Command),
    ) -> Result<ReleaseCluster> {
        let mut cluster = ReleaseCluster::start_replicas(broker, size.replicas, options).await?;
        cluster.start_nodes(broker, size.nodes, options, configure).await?;
        Ok(cluster)
    }

    /// Starts the first `count` broker nodes, and waits until they are linked.
    pub(crate) async fn start_nodes(
        &mut self,
        broker: &Path,
        count: usize,
        options: ClusterOptions<'_>,
        configure: impl Fn(usize, &mut Command),
    ) -> Result<()> {
        let credentials = credentials(self.channel.clone(), self.root.clone()).await?;
        let version = first_line(broker, &["--version"]).await?;
        let version = version.with_context(|| format!("{} does not exist", broker.display()))?;
        for n in 0..count {
            let name = format!("broker-{}", n + 1);
            let log = options.logs.map(|logs| logs.join(format!("{name}.log")));
            let (mut command, [tcp, tls, http]) = self.node_command(broker, &name, log.as_deref()).await?;
            command.args(options.worker_threads.map(|threads| format!("--worker-threads={threads}")));
            configure(n, &mut command);
            let kind = ServerKind::Revoq;
            let version = version.clone();
            let node = ServerProcess::start(kind, version, &mut command, tcp, tls, credentials.clone());
            self.nodes.push(node.await?);
            self.launches.push(NodeLaunch { command, http, log });
            until_ready(http).await?;
        }
        for launch in self.launches.iter().filter(|_| count > 1) {
            until_metric(launch.http, "revoq_broker_mesh_links", (count - 1) as f64).await?;
        }
        Ok(())
    }

    /// Returns the command of a new broker node, and the addresses of its TCP, TLS and HTTP listeners.
    pub(crate) async fn node_command(
        &self,
        broker: &Path,
        name: &str,
        log: Option<&Path>,
    ) -> Result<(Command, [SocketAddr; 3])> {
        let mut command = server_command(broker, log)?;
        let [tcp, tls, http] = free_addresses()?;
        command
            .args(["--name", name, "--control-plane", &self.bundle.endpoints.join(",")])
            .args(["--tcp-listen", &tcp.to_string(), "--tls-listen", &tls.to_string()])
            .args(["--http-listen", &http.to_string(), "--tls-names", "localhost"])
            .env("REVOQ_BROKER_JOIN_TOKEN", join_token(&self.channel, v1::NodeKind::Broker).await?)
            .env("REVOQ_BROKER_LOG", "warn")
            .env("REVOQ_BROKER_QUIC_LISTEN", tls.to_string())
            // Not a flag, which a release without a mesh would reject.
            .env("REVOQ_BROKER_MESH_LISTEN", "127.0.0.1:0")
            .envs(log.map(|_| ("REVOQ_BROKER_RUNTIME_DIRECTORY", self.temporary.path().join(name))));
        Ok((command, [tcp, tls, http]))
    }

    /// Starts a cluster, and waits until every replica has the message log and every node uses it.
    pub(crate) async fn start_with_message_log(broker: &Path, size: ClusterSize) -> Result<ReleaseCluster> {
        ReleaseCluster::start_with(broker, size, ClusterOptions::default()).await
    }

    /// Like [`ReleaseCluster::start_with_message_log`], with options.
    pub(crate) async fn start_with(
        broker: &Path,
        size: ClusterSize,
        options: ClusterOptions<'_>,
    ) -> Result<ReleaseCluster> {
        within(START_TIMEOUT, "starting the cluster", async {
            let cluster = ReleaseCluster::launch(broker, size, options, |_, _| {}).await?;
            cluster.until_message_log_is_used().await?;
            Ok(cluster)
        })
        .await
    }

    /// Waits until every replica has the message log and every node uses it.
    pub(crate) async fn until_message_log_is_used(&self) -> Result<()> {
        for replica in &self.replicas {
            until_metric(replica.http, "revoq_control_messages_applied", 1.0).await?;
        }
        let leader = self.replicas[self.message_log_leader().await?].http;
        until_metric(leader, "revoq_control_messages_streams", self.nodes.len() as f64).await?;
        for target in self.targets(Transport::Tcp) {
            LoadProcess::until_accepted(&ServerTarget { is_kept: true, ..target }, RESPONSE_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Opens a connection to replica `n`, and waits for a linearizable read of the credentials and the message log.
    pub(crate) async fn connect(&self, n: usize) -> Result<Channel> {
        let channel = self.replicas[n].endpoint(&self.bundle)?.connect_lazy();
        let mut client = v1::sessions_client::SessionsClient::new(channel.clone());
        let started = Instant::now();
        while let Err(status) = client.queues(v1::ListQueuesRequest::default()).await {
            ensure!(started.elapsed() < START_TIMEOUT, "{} is not serving: {status}", replica_name(n));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(channel)
    }

    /// Limits each broker node to this many cores.
    pub(crate) fn limit_nodes(&mut self, cores: f64) -> Result<()> {
        self.quotas = self.nodes.iter().map(|node| CpuQuota::apply(node.id, cores)).collect::<Result<_>>()?;
        Ok(())
    }

    pub(crate) fn replica_data(&self, n: usize) -> PathBuf {
        self.data.join(replica_name(n))
    }

    pub(crate) fn replica_usage(&self) -> Result<Vec<ResourceUsage>> {
        self.replica_processes().into_iter().map(ResourceUsage::of).collect()
    }

    pub(crate) fn targets(&self, transport: Transport) -> Vec<ServerTarget> {
        self.nodes.iter().map(|node| node.target(transport)).collect()
    }

    pub(crate) fn addresses(&self, transport: Transport) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.target(transport).address).collect()
    }

    pub(crate) fn node_metrics(&self) -> Vec<SocketAddr> {
        self.launches.iter().map(|launch| launch.http).collect()
    }

    pub(crate) fn node_logs(&self) -> Vec<PathBuf> {
        self.launches.iter().filter_map(|launch| launch.log.clone()).collect()
    }

    /// Returns the current role of each of [`ReleaseCluster::processes`].
    pub(crate) async fn roles(&self) -> Result<ProcessRoles> {
        Ok(ProcessRoles { replicas: self.replicas.len(), leader: self.message_log_leader().await? })
    }

    pub(crate) async fn message_log_leader(&self) -> Result<usize> {
        self.leader_by("revoq_control_messages_leader").await
    }

    pub(crate) async fn credentials_leader(&self) -> Result<usize> {
        self.leader_by("revoq_control_leader").await
    }

    /// Returns a number that grows with each election in either Raft group. It needs [`ClusterOptions::logs`].
    pub(crate) async fn count_elections(&self) -> Result<f64> {
        let mut term = 0.0_f64;
        let mut log_leaders = 0_usize;
        for replica in &self.replicas {
            let scraped = metric(replica.http, "revoq_control_term ");
            term = term.max(within(RESPONSE_TIMEOUT, "reading the term", scraped).await?);
            let log = std::fs::read(replica.log.as_ref().context("a replica has no log file")?)?;
            log_leaders += String::from_utf8_lossy(&log).matches(ELECTED_LINE).count();
        }
        ensure!(log_leaders > 0, "no replica has logged {ELECTED_LINE:?}");
        Ok(term + log_leaders as f64)
    }

    async fn leader_by(&self, gauge: &str) -> Result<usize> {
        within(RESPONSE_TIMEOUT, "finding the leader", async {
            loop {
                for (n, replica) in self.replicas.iter().enumerate() {
                    if metric(replica.http, gauge).await? > 0.0 {
                        return Ok(n);
                    }
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        })
        .await
    }

    /// Measures one commit plus one gRPC round trip. Removing a label that a device does not have commits an
    /// entry that changes no row. Returns `None` if the release cannot change labels.
    pub(crate) async fn commit_latency(&self) -> Result<Option<LatencySummary>> {
        let mut devices = v1::devices_client::DevicesClient::new(self.channel.clone());
        let mut samples = Vec::new();
        for _ in 0..BASELINE_SAMPLES {
            let request = v1::SetLabelsRequest {
                tenant: TENANT.into(),
                name: DEVICE.into(),
                set: Vec::new(),
                remove: vec!["absent".into()],
            };
            let started = now_ns();
            match devices.set_labels(request).await {
                Ok(_) => samples.push(now_ns() - started),
                Err(status) if status.code() == tonic::Code::Unimplemented => return Ok(None),
                Err(status) => return Err(status).context("measuring the baseline"),
            }
        }
        Ok(Some(LatencySummary::of(samples)))
    }

    pub(crate) fn version(&self) -> &str {
        &self.nodes[0].version
    }

    /// Returns the IDs of all processes, replicas first.
    pub(crate) fn processes(&self) -> Vec<u32> {
        [self.replica_processes(), self.node_processes()].concat()
    }

    pub(crate) fn replica_processes(&self) -> Vec<u32> {
        self.replicas.iter().filter_map(|replica| replica.process.id()).collect()
    }

    pub(crate) fn node_processes(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    pub(crate) async fn kill_replica(&mut self, n: usize) -> Result<()> {
        Ok(self.replicas[n].process.kill().await?)
    }

    /// Stops a replica with `SIGSTOP`, so that it goes silent without closing its connections.
    pub(crate) fn freeze_replica(&self, n: usize) -> Result<()> {
        signal(self.replicas[n].process.id().context("the replica has exited")?, Signal::STOP)
    }

    pub(crate) fn thaw_replica(&self, n: usize) -> Result<()> {
        signal(self.replicas[n].process.id().context("the replica has exited")?, Signal::CONT)
    }

    /// Shuts a replica down gracefully.
    pub(crate) async fn terminate_replica(&mut self, n: usize) -> Result<()> {
        terminate(&mut self.replicas[n].process).await
    }

    /// Restarts a stopped replica without waiting for it.
    pub(crate) fn spawn_replica(&mut self, n: usize) -> Result<()> {
        self.replicas[n].process = self.replicas[n].command.spawn()?;
        Ok(())
    }

    /// Restarts a killed replica, and waits until it has caught up with the message log.
    pub(crate) async fn restart_replica(&mut self, n: usize) -> Result<()> {
        let other = self.replicas[(n + 1) % self.replicas.len()].http;
        let applied = metric(other, "revoq_control_messages_applied").await?;
        self.spawn_replica(n)?;
        let replica = &self.replicas[n];
        until_ready(replica.http).await?;
        until_metric(replica.http, "revoq_control_messages_applied", applied).await
    }

    /// Restarts a killed cluster on the same addresses. Waits for the replicas, but not for the broker nodes.
    pub(crate) async fn restart(&mut self) -> Result<()> {
        (0..self.replicas.len()).try_for_each(|n| self.spawn_replica(n))?;
        for replica in &self.replicas {
            until_ready(replica.http).await?;
        }
        for (node, launch) in self.nodes.iter_mut().zip(&mut self.launches) {
            node.process = launch.command.spawn()?;
            node.id = node.process.id().context("the broker node has already exited")?;
        }
        Ok(())
    }

    pub(crate) async fn until_nodes_are_ready(&self) -> Result<()> {
        for launch in &self.launches {
            until_ready(launch.http).await?;
        }
        Ok(())
    }

    /// Kills all processes, and deletes their data.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.kill().await
    }

    /// Kills all processes and waits for them to exit.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        let replicas = self.replicas.iter_mut().map(|replica| &mut replica.process);
        let mut processes: Vec<&mut Child> =
            self.nodes.iter_mut().map(|node| &mut node.process).chain(replicas).collect();
        // Kill all before waiting, or the survivors would log the failures of the others.
        for process in &mut processes {
            process.start_kill()?;
        }
        for process in &mut processes {
            process.wait().await?;
        }
        Ok(())
    }
}

impl ReleaseReplica {
    fn spawn(mut command: Command, data: &Path, name: &str, log: Option<PathBuf>) -> Result<ReleaseReplica> {
        let [unused, http] = free_addresses()?;
        let data = data.join(name);
        // An existing replica must keep its address.
        let member = std::fs::read_to_string(data.join("node.toml")).unwrap_or_default();
        let stored = member.lines().find_map(|line| line.strip_prefix("listen = "));
        let grpc = stored.map_or(unused.to_string(), |quoted| quoted.trim_matches('"').to_owned());
        let filter = if log.is_some() { LOG_FILE_FILTER } else { "warn" };
        command.args(["--name", name, "--log", filter, "--data"]).arg(data);
        let process = command.args(["--listen", &grpc, "--http-listen", &http.to_string()]).spawn();
        let process =
            process.with_context(|| format!("starting {}", command.as_std().get_program().display()))?;
        Ok(ReleaseReplica { command, process, grpc, http, log })
    }

    async fn until_ready(&mut self, timeout: Duration) -> Result<()> {
        tokio::select! {
            ready = until_ready_within(self.http, timeout) => ready,
            status = self.process.wait() => bail!("the replica at {} exited: {}", self.grpc, status?),
        }
    }

    fn endpoint(&self, bundle: &Bundle) -> Result<Endpoint> {
        let options = Options { keep_alive_timeout: RESPONSE_TIMEOUT, ..Options::default() };
        Ok(endpoint(&self.grpc, &Tls::Mutual(bundle.identity()), options)?)
    }
}

fn replica_name(n: usize) -> String {
    format!("replica-{}", n + 1)
}

/// Returns the path of `revoq-broker` in `directory`, by default that of this binary. Fails unless
/// `revoq-control` is there too.
pub(crate) fn broker_binary(directory: Option<&Path>) -> Result<PathBuf> {
    let broker = match directory {
        Some(directory) => directory.join("revoq-broker"),
        None => std::env::current_exe()?.with_file_name("revoq-broker"),
    };
    for binary in [&broker, &broker.with_file_name("revoq-control")] {
        ensure!(
            binary.is_file(),
            "{} is missing; name a directory with revoq-broker and revoq-control, or run \
             cargo build --release -p revoq-broker -p revoq-control --bins",
            binary.display()
        );
    }
    Ok(broker)
}

/// Counts the lease expiries in these [logs](ReleaseCluster::node_logs).
pub(crate) fn count_lapsed_leases(logs: &[PathBuf]) -> Result<usize> {
    let count = |path: &PathBuf| {
        let log = std::fs::read(path).with_context(|| format!("reading {}", path.display()))?;
        anyhow::Ok(String::from_utf8_lossy(&log).matches(LEASE_WARNING).count())
    };
    logs.iter().map(count).sum()
}

/// Returns a command whose standard error goes to `log`, if given.
fn server_command(binary: &Path, log: Option<&Path>) -> Result<Command> {
    let mut command = Command::new(binary);
    command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    if let Some(log) = log {
        command.stderr(File::create(log).with_context(|| format!("creating {}", log.display()))?);
    }
    Ok(command)
}
