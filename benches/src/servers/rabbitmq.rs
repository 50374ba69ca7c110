//! Runs three nodes of `RabbitMQ` 4, whose MQTT plugin stores each persistent session in a quorum queue.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{Connect, Version};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::{POLL_INTERVAL, free_addresses};
use crate::client::MqttClient;
use crate::load::ServerTarget;
use crate::system::clock::within;

const NODES: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// Where `benches/run` installs it, below `target`.
const INSTALLED: &str = "rabbitmq/bin";
const REMEDY: &str = "micromamba create --prefix ./target/rabbitmq --channel conda-forge rabbitmq-server=4";
/// Nodes and tools listen on loopback only, and idle schedulers do not spin, which would count as CPU time.
const ERL_FLAGS: &str = "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none";

/// A running cluster, killed on drop.
pub(crate) struct RabbitMqCluster {
    /// The version and the durability settings.
    pub(crate) description: String,
    pub(crate) targets: Vec<ServerTarget>,
    /// The port mapper, and then the nodes.
    processes: Vec<Child>,
    /// The search path for `RabbitMQ` and Erlang.
    path: std::ffi::OsString,
    port_mapper: SocketAddr,
    directory: TempDir,
}

impl RabbitMqCluster {
    /// Starts the cluster and verifies its replication, or returns installation instructions.
    pub(crate) async fn start() -> Result<Result<RabbitMqCluster, String>> {
        let this = std::env::current_exe()?;
        let search_path = std::env::var_os("PATH").unwrap_or_default();
        let installed =
            this.ancestors().map(|directory| directory.join(INSTALLED)).filter(|bin| bin.is_dir());
        let directories: Vec<PathBuf> = installed.chain(std::env::split_paths(&search_path)).collect();
        if !directories.iter().any(|directory| directory.join("rabbitmq-server").is_file()) {
            return Ok(Err(format!("not installed: {REMEDY}")));
        }
        let [port_mapper] = free_addresses()?;
        let mut cluster = RabbitMqCluster {
            description: String::new(),
            targets: Vec::new(),
            processes: Vec::new(),
            path: std::env::join_paths(directories)?,
            port_mapper,
            directory: TempDir::new()?,
        };
        // Erlang would start a port mapper that outlives the run.
        let mut mapper = cluster.command("epmd");
        within(START_TIMEOUT, "starting epmd", cluster.spawn(&mut mapper, port_mapper)).await?;
        let version = cluster.control(&["version"]).await?.trim().to_owned();
        if !version.starts_with("4.") {
            return Ok(Err(format!("version {version} is installed instead of 4: {REMEDY}")));
        }
        within(START_TIMEOUT, "starting RabbitMQ", cluster.start_nodes()).await?;
        cluster.description = format!(
            "RabbitMQ {version}, {NODES} nodes without TLS; quorum queues with {NODES} members, verified, so a \
             quorum syncs each persistent message before PUBACK; mqtt.prefetch = 100"
        );
        Ok(Ok(cluster))
    }

    /// Nodes that start together can form separate clusters.
    async fn start_nodes(&mut self) -> Result<()> {
        for node in 0..NODES {
            let [mqtt, distribution] = free_addresses()?;
            let directory = self.directory.path().join(node.to_string());
            std::fs::create_dir(&directory)?;
            std::fs::write(directory.join("rabbitmq.conf"), configuration(node, mqtt))?;
            std::fs::write(directory.join("enabled_plugins"), "[rabbitmq_mqtt].\n")?;
            let mut command = self.command("rabbitmq-server");
            command
                .env("RABBITMQ_NODENAME", node_name(node))
                .env("RABBITMQ_DIST_PORT", distribution.port().to_string())
                .env("RABBITMQ_CONFIG_FILE", directory.join("rabbitmq.conf"))
                .env("RABBITMQ_ENABLED_PLUGINS_FILE", directory.join("enabled_plugins"))
                .env("RABBITMQ_MNESIA_BASE", directory.join("data"))
                .env("RABBITMQ_LOG_BASE", &directory)
                // The script then becomes the server, instead of starting it as a child.
                .env("RUNNING_UNDER_SYSTEMD", "true");
            let process = self.spawn(&mut command, mqtt).await?;
            self.targets.push(ServerTarget {
                address: mqtt,
                tls: None,
                is_quic: false,
                login: None,
                is_v5: false,
                is_kept: false,
                process,
            });
        }
        self.verify_replication().await
    }

    /// Creates a persistent session, checks its queue, and deletes it.
    async fn verify_replication(&self) -> Result<()> {
        let address = self.targets[0].address;
        let clean = Connect::new(Version::V311, "probe".parse()?);
        let persistent = Connect { clean_start: false, ..clean.clone() };
        MqttClient::open(address, None, persistent).await?.subscribe("probe").await?;
        let node = node_name(0);
        let queues =
            self.control(&["--node", &node, "list_queues", "type", "members", "--formatter", "json"]).await?;
        check_replication(&serde_json::from_str(&queues).with_context(|| format!("parsing {queues:?}"))?)?;
        MqttClient::open(address, None, Connect { clean_start: true, ..clean }).await.map(drop)
    }

    /// Starts a process, and returns its ID once it listens on `address`.
    async fn spawn(&mut self, command: &mut Command, address: SocketAddr) -> Result<u32> {
        let log = self.directory.path().join(format!("{}.log", self.processes.len()));
        let program = command.as_std().get_program().display().to_string();
        let output = std::fs::File::create(&log)?;
        let child = command.stdout(output.try_clone()?).stderr(output).spawn();
        let mut child = child.with_context(|| format!("starting {program}"))?;
        let process = child.id().context("the child process has already exited")?;
        while TcpStream::connect(address).await.is_err() {
            if let Some(status) = child.try_wait()? {
                bail!("{program} exited: {status}\n{}", std::fs::read_to_string(&log)?);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.processes.push(child);
        Ok(process)
    }

    /// Runs `rabbitmqctl`, and returns its output.
    async fn control(&self, arguments: &[&str]) -> Result<String> {
        let output =
            self.command("rabbitmqctl").args(arguments).output().await.context("running rabbitmqctl")?;
        ensure!(output.status.success(), "rabbitmqctl failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .env("PATH", &self.path)
            // The cookie is stored there.
            .env("HOME", self.directory.path())
            .env("ERL_FLAGS", ERL_FLAGS)
            .env("ERL_EPMD_ADDRESS", self.port_mapper.ip().to_string())
            .env("ERL_EPMD_PORT", self.port_mapper.port().to_string())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    /// Kills all processes and waits for them to exit.
    pub(crate) async fn stop(mut self) -> Result<()> {
        for process in self.processes.iter_mut().rev() {
            process.kill().await?;
        }
        Ok(())
    }
}

fn node_name(node: usize) -> String {
    format!("bench-{node}@localhost")
}

fn configuration(node: usize, mqtt: SocketAddr) -> String {
    let peer = |peer| format!("cluster_formation.classic_config.nodes.{peer} = {}\n", node_name(peer));
    let peers: String = (0..=node).map(peer).collect();
    format!(
        "listeners.tcp = none
distribution.listener.interface = 127.0.0.1
mqtt.listeners.tcp.default = {mqtt}
mqtt.durable_queue_type = quorum
mqtt.prefetch = 100
cluster_formation.peer_discovery_backend = classic_config
{peers}"
    )
}

/// Checks that the output of `list_queues` has a queue, and only quorum queues on all nodes.
fn check_replication(queues: &Value) -> Result<()> {
    let is_replicated = |queue: &Value| {
        queue["type"] == "quorum" && queue["members"].as_array().is_some_and(|members| members.len() == NODES)
    };
    ensure!(
        queues.as_array().is_some_and(|queues| !queues.is_empty() && queues.iter().all(is_replicated)),
        "a persistent session has no quorum queue on {NODES} nodes: {queues}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_quorum_queue_on_three_nodes_is_accepted() {
        for (kind, members, is_accepted) in [("quorum", 3, true), ("quorum", 1, false), ("classic", 3, false)]
        {
            let queues = json!([{"type": kind, "members": (0..members).map(node_name).collect::<Vec<_>>()}]);
            assert_eq!(check_replication(&queues).is_ok(), is_accepted, "{queues}");
        }
        assert!(check_replication(&json!([])).is_err());
    }
}
