//! Runs three nodes of nats-server, whose MQTT listeners store sessions and messages in `JetStream`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::{POLL_INTERVAL, first_line, free_addresses};
use crate::load::{LoadProcess, ServerTarget};
use crate::system::clock::within;
use crate::system::http::get;

const NODES: usize = 3;
/// Each node listens for NATS clients, other nodes, monitoring and MQTT clients.
const PORTS: usize = 4;
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The streams that hold QoS 1 messages and sessions.
const STREAMS: [&str; 2] = ["$MQTT_msgs", "$MQTT_sess"];

/// A running cluster, killed on drop.
pub(crate) struct NatsCluster {
    /// The version and the durability settings.
    pub(crate) description: String,
    pub(crate) targets: Vec<ServerTarget>,
    processes: Vec<Child>,
    _directory: TempDir,
}

impl NatsCluster {
    /// The total of the publishers' windows. A longer backlog lowers the throughput of nats-server.
    pub(crate) const IN_FLIGHT_MAX: usize = 1_000;

    /// Starts the cluster and verifies its replication, or returns installation instructions.
    pub(crate) async fn start() -> Result<Result<NatsCluster, String>> {
        // It is installed in `sbin`, which may not be on the user's search path.
        for binary in ["nats-server", "/usr/sbin/nats-server"].map(PathBuf::from) {
            if let Some(version) = first_line(&binary, &["--version"]).await? {
                let starting = NatsCluster::start_nodes(&binary, &version);
                return within(2 * START_TIMEOUT, "starting nats-server", starting).await.map(Ok);
            }
        }
        Ok(Err("not installed; on Debian: apt-get install nats-server".to_owned()))
    }

    async fn start_nodes(binary: &Path, version: &str) -> Result<NatsCluster> {
        let directory = TempDir::new()?;
        let addresses = free_addresses::<{ NODES * PORTS }>()?;
        let nodes = addresses.as_chunks::<PORTS>().0;
        let mut processes = Vec::new();
        let mut targets = Vec::new();
        for (n, [.., mqtt]) in nodes.iter().enumerate() {
            let path = directory.path().join(format!("{n}.conf"));
            std::fs::write(&path, configuration(directory.path(), nodes, n))?;
            let mut command = Command::new(binary);
            command.arg("-c").arg(path).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
            let child = command.spawn()?;
            let process = child.id().context("the child process has already exited")?;
            targets.push(ServerTarget {
                address: *mqtt,
                tls: None,
                is_quic: false,
                login: None,
                is_v5: false,
                is_kept: false,
                process,
            });
            processes.push(child);
        }
        for ([_, _, http, _], process) in nodes.iter().zip(&mut processes) {
            while !get(*http, "/healthz").await.is_ok_and(|response| response.contains("\"ok\"")) {
                ensure!(process.try_wait()?.is_none(), "a node has exited");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        // The first MQTT client creates the streams.
        for target in &targets {
            LoadProcess::until_accepted(target, START_TIMEOUT).await?;
        }
        for [_, _, http, _] in nodes {
            until_replicated(*http).await?;
        }
        let description = format!(
            "{version}, {NODES} nodes without TLS; JetStream file storage with {NODES} replicas, verified on \
             each node; default sync interval, so no fsync before PUBACK; without --window, at most {} \
             messages in flight",
            NatsCluster::IN_FLIGHT_MAX
        );
        Ok(NatsCluster { description, targets, processes, _directory: directory })
    }

    /// Kills all nodes and waits for them to exit.
    pub(crate) async fn stop(mut self) -> Result<()> {
        for process in &mut self.processes {
            process.kill().await?;
        }
        Ok(())
    }
}

fn configuration(directory: &Path, nodes: &[[SocketAddr; PORTS]], n: usize) -> String {
    let [clients, cluster, http, mqtt] = nodes[n];
    let directory = directory.display();
    let routes: Vec<String> = nodes.iter().map(|[_, route, ..]| format!("nats://{route}")).collect();
    format!(
        r#"server_name: "node-{n}"
listen: "{clients}"
http: "{http}"
log_file: "{directory}/{n}.log"
jetstream {{ store_dir: "{directory}/{n}" }}
cluster {{ name: "bench", listen: "{cluster}", routes: {routes:?} }}
mqtt {{ listen: "{mqtt}", stream_replicas: {NODES}, max_ack_pending: 1024 }}
"#
    )
}

/// Waits until a node has the streams. A quorum can create them without that node.
async fn until_replicated(http: SocketAddr) -> Result<()> {
    let end = Instant::now() + START_TIMEOUT;
    loop {
        let response = get(http, "/jsz?accounts=true&streams=true&config=true").await?;
        let (_, body) = response.split_once("\r\n\r\n").context("/jsz returned no body")?;
        let checked = check_replication(&serde_json::from_str(body).context("parsing /jsz")?);
        if checked.is_ok() || Instant::now() > end {
            return checked;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks in a node's `/jsz` report that it stores each stream in files, as one of three replicas.
fn check_replication(report: &Value) -> Result<()> {
    for name in STREAMS {
        let accounts = report["account_details"].as_array().into_iter().flatten();
        let mut streams = accounts.filter_map(|account| account["stream_detail"].as_array()).flatten();
        let stream = streams.find(|stream| stream["name"] == name);
        let config = &stream.with_context(|| format!("a node has no replica of stream {name}"))?["config"];
        ensure!(
            config["num_replicas"] == NODES && config["storage"] == "file",
            "stream {name} is not stored in files on {NODES} nodes: {config}"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_three_replicas_in_files_are_accepted() {
        for (replicas, storage, is_accepted) in [(3, "file", true), (1, "file", false), (3, "memory", false)]
        {
            let config = json!({"num_replicas": replicas, "storage": storage});
            let streams = STREAMS.map(|name| json!({"name": name, "config": config}));
            let report = json!({"account_details": [{"name": "$SYS"}, {"stream_detail": streams}]});
            assert_eq!(check_replication(&report).is_ok(), is_accepted, "{report}");
        }
        assert!(check_replication(&json!({})).is_err());
    }
}
