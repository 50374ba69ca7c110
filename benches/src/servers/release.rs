//! Runs a cluster from the `revoq-control` and `revoq-broker` binaries of any release.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::{pem, v1};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tonic::transport::Channel;

use super::revoq::{DEVICE, credentials, start_node};
use super::{POLL_INTERVAL, ProcessRoles, ServerProcess, TcpOrTls, free_addresses};
use crate::load::{LoadProcess, ServerTarget};
use crate::report::statistics::LatencySummary;
use crate::servers::admin::{AUTHORITY, TENANT, create_authority, join_token};
use crate::system::clock::{now_ns, within};
use crate::system::http::{metric, until_metric, until_ready};

const BUNDLE: &str = "replica-0/administrator.toml";
const START_TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const BASELINE_SAMPLES: usize = 100;

/// How many processes a cluster has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterSize {
    /// Replicas of the control plane: 1, 3 or 5.
    pub(crate) replicas: usize,
    /// Broker nodes.
    pub(crate) nodes: usize,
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
    replicas: Vec<ReleaseReplica>,
    /// In the order of `nodes`.
    launches: Vec<NodeLaunch>,
    directory: TempDir,
}

struct NodeLaunch {
    command: Command,
    http: SocketAddr,
    log: Option<PathBuf>,
}

struct ReleaseReplica {
    command: Command,
    process: Child,
    grpc: String,
    http: SocketAddr,
}

impl ReleaseCluster {
    /// Starts `broker` and the `revoq-control` in its directory, and waits until the nodes are linked.
    pub(crate) async fn start(
        broker: &Path,
        size: ClusterSize,
        worker_threads: Option<usize>,
    ) -> Result<ReleaseCluster> {
        let threads = worker_threads.map(|threads| format!("--worker-threads={threads}"));
        ReleaseCluster::launch(broker, size, None, &[], |_, command| _ = command.args(&threads)).await
    }

    /// Like [`ReleaseCluster::start`]. `configure` receives the index and the command of each broker node.
    pub(crate) async fn launch(
        broker: &Path,
        size: ClusterSize,
        logs: Option<&Path>,
        replica_environment: &[(&str, String)],
        configure: impl Fn(usize, &mut Command),
    ) -> Result<ReleaseCluster> {
        let log = |role: &str, n: usize| logs.map(|logs| logs.join(format!("{role}-{n}.log")));
        let control = |n| {
            let mut command = logged(&broker.with_file_name("revoq-control"), log("replica", n).as_deref())?;
            command.envs(replica_environment.iter().cloned());
            anyhow::Ok(command)
        };
        let directory = TempDir::new()?;
        let mut replicas = vec![ReleaseReplica::start(control(0)?, &directory, 0).await?];
        let mut bundle = Bundle::parse(&std::fs::read_to_string(directory.path().join(BUNDLE))?)?;
        let channel = replicas[0].connect(&bundle).await?;
        for n in 1..size.replicas {
            let mut command = control(n)?;
            command.args(["--join-endpoints", &replicas[0].grpc]);
            command.env("REVOQ_CONTROL_JOIN_TOKEN", join_token(&channel, v1::NodeKind::Replica).await?);
            replicas.push(ReleaseReplica::start(command, &directory, n).await?);
        }
        create_authority(&channel, AUTHORITY).await?;
        let root = pem::decode_all("authority", pem::CERTIFICATE, &bundle.authority)?.pop();
        let root = root.context("the bundle has no authority")?;
        let credentials = credentials(channel.clone(), root.clone()).await?;
        let addresses: Vec<String> = replicas.iter().map(|replica| replica.grpc.clone()).collect();
        let (mut nodes, mut launches) = (Vec::new(), Vec::new());
        for n in 1..=size.nodes {
            let (name, join) =
                (format!("broker-{n}"), (&addresses[..], join_token(&channel, v1::NodeKind::Broker).await?));
            let log = log("broker", n);
            let mut command = logged(broker, log.as_deref())?;
            if log.is_some() {
                command.env("REVOQ_BROKER_RUNTIME_DIRECTORY", directory.path().join(&name));
            }
            // Not a flag, which a release without a mesh would reject.
            command.env("REVOQ_BROKER_MESH_LISTEN", "127.0.0.1:0");
            configure(n - 1, &mut command);
            let (node, http) = start_node(&mut command, &name, join, credentials.clone()).await?;
            nodes.push(node);
            launches.push(NodeLaunch { command, http, log });
        }
        for launch in launches.iter().filter(|_| size.nodes > 1) {
            until_metric(launch.http, "revoq_broker_mesh_links", (size.nodes - 1) as f64).await?;
        }
        bundle.endpoints = addresses;
        Ok(ReleaseCluster { nodes, channel, root, bundle, replicas, launches, directory })
    }

    /// Starts a cluster, and waits until every replica has the message log and every node uses it.
    pub(crate) async fn start_with_message_log(broker: &Path, size: ClusterSize) -> Result<ReleaseCluster> {
        ReleaseCluster::start_with_logs(broker, size, None).await
    }

    /// Like [`ReleaseCluster::start_with_message_log`]. With `logs`, each server logs to a file in that
    /// directory, and each broker node has a runtime directory, so that fences complete after a restart.
    pub(crate) async fn start_with_logs(
        broker: &Path,
        size: ClusterSize,
        logs: Option<&Path>,
    ) -> Result<ReleaseCluster> {
        within(START_TIMEOUT, "starting the cluster", async {
            let cluster = ReleaseCluster::launch(broker, size, logs, &[], |_, _| {}).await?;
            for replica in &cluster.replicas {
                until_metric(replica.http, "revoq_control_messages_applied", 1.0).await?;
            }
            let leader = cluster.replicas[cluster.message_log_leader().await?].http;
            until_metric(leader, "revoq_control_messages_streams", size.nodes as f64).await?;
            for target in cluster.targets(TcpOrTls::Tcp) {
                LoadProcess::until_accepted(&ServerTarget { is_kept: true, ..target }, RESPONSE_TIMEOUT)
                    .await?;
            }
            Ok(cluster)
        })
        .await
    }

    /// Opens another connection like [`ReleaseCluster::channel`].
    pub(crate) async fn connect(&self) -> Result<Channel> {
        self.replicas[0].connect(&self.bundle).await
    }

    pub(crate) fn bundle_path(&self) -> PathBuf {
        self.directory.path().join(BUNDLE)
    }

    pub(crate) fn targets(&self, transport: TcpOrTls) -> Vec<ServerTarget> {
        self.nodes.iter().map(|node| node.target(transport)).collect()
    }

    pub(crate) fn addresses(&self, transport: TcpOrTls) -> Vec<SocketAddr> {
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
        within(RESPONSE_TIMEOUT, "finding the message log's leader", async {
            loop {
                for (n, replica) in self.replicas.iter().enumerate() {
                    if metric(replica.http, "revoq_control_messages_leader").await? > 0.0 {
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

    /// Restarts a killed replica without waiting for it.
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
    async fn connect(&self, bundle: &Bundle) -> Result<Channel> {
        let options = Options { keep_alive_timeout: RESPONSE_TIMEOUT, ..Options::default() };
        Ok(endpoint(&self.grpc, &Tls::Mutual(bundle.identity()), options)?.connect().await?)
    }

    /// Starts replica `n` and waits until it is ready.
    async fn start(mut command: Command, directory: &TempDir, n: usize) -> Result<ReleaseReplica> {
        let ([grpc, http], name) = (free_addresses()?, format!("replica-{n}"));
        command.args(["--name", &name, "--log", "warn", "--data"]).arg(directory.path().join(&name));
        command.args(["--listen", &grpc.to_string(), "--http-listen", &http.to_string()]);
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true).spawn();
        let mut process =
            process.with_context(|| format!("starting {}", command.as_std().get_program().display()))?;
        tokio::select! {
            ready = until_ready(http) => ready?,
            status = process.wait() => bail!("{name} exited: {}", status?),
        }
        Ok(ReleaseReplica { command, process, grpc: grpc.to_string(), http })
    }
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

/// Returns a command whose standard error goes to `log`, if given.
fn logged(binary: &Path, log: Option<&Path>) -> Result<Command> {
    let mut command = Command::new(binary);
    if let Some(log) = log {
        command.stderr(File::create(log).with_context(|| format!("creating {}", log.display()))?);
    }
    Ok(command)
}
