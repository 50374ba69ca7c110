//! The servers under comparison: a broker node, and other servers if they are installed.
//!
//! Each is a separate process on loopback, with one listener for TCP and one for mutual TLS.

pub(crate) mod admin;
mod certificates;
pub(crate) mod mosquitto;
mod nats;
mod rabbitmq;
mod release;
mod revoq;
mod roles;
mod rumqttd;
pub(crate) mod s3;
pub(crate) mod simulated_node;
mod work;

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use serde::Serialize;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::client::tls::ClientTlsCredentials;
use crate::load::ServerTarget;
use crate::report::print_json;
use crate::system::machine::MachineInfo;
use crate::system::usage::ResourceUsage;
pub(crate) use certificates::BenchAuthority;
pub(crate) use nats::NatsCluster;
pub(crate) use rabbitmq::RabbitMqCluster;
pub(crate) use release::{
    ClusterOptions, ClusterSize, ReleaseCluster, broker_binary, count_lapsed_leases, secret,
};
pub(crate) use revoq::LOGIN;
pub(crate) use roles::{ByRole, ProcessRoles};
pub(crate) use work::WorkCounts;

const LISTEN_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A server to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ServerKind {
    /// `revoq-broker` from the directory of this binary.
    Revoq,
    /// `revoq-broker` in a separate cluster, where the last of 20 policy statements allows each message.
    RevoqPolicies,
    /// The system's mosquitto.
    Mosquitto,
    /// mosquitto with persistence enabled.
    MosquittoPersistent,
    /// rumqttd from target/rivals/bin or the search path.
    Rumqttd,
}

/// How clients connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Transport {
    Tcp,
    /// Mutual TLS 1.3.
    Tls,
    /// QUIC with a client certificate. Only Revoq supports it.
    Quic,
}

/// A running server, killed on drop.
pub(crate) struct ServerProcess {
    pub(crate) kind: ServerKind,
    /// The version that the server reports.
    pub(crate) version: String,
    process: Child,
    id: u32,
    tcp: SocketAddr,
    /// A broker node serves QUIC on the same port.
    tls: SocketAddr,
    credentials: ClientTlsCredentials,
}

impl ServerProcess {
    /// Returns the connection parameters for `transport`.
    pub(crate) fn target(&self, transport: Transport) -> ServerTarget {
        let (address, tls) = match transport {
            Transport::Tcp => (self.tcp, None),
            Transport::Tls | Transport::Quic => (self.tls, Some(self.credentials.clone())),
        };
        let is_quic = transport == Transport::Quic;
        ServerTarget { address, tls, is_quic, login: None, is_v5: false, is_kept: false, process: self.id }
    }

    /// Returns the private resident memory in KiB.
    pub(crate) fn memory_kib(&self) -> Result<f64> {
        Ok(ResourceUsage::of(self.id)?.memory as f64 / 1_024.0)
    }

    /// Kills the server and waits for it to exit.
    pub(crate) async fn stop(mut self) -> Result<()> {
        Ok(self.process.kill().await?)
    }

    /// Starts the server and waits until it listens on both addresses.
    async fn start(
        kind: ServerKind,
        version: String,
        command: &mut Command,
        tcp: SocketAddr,
        tls: SocketAddr,
        credentials: ClientTlsCredentials,
    ) -> Result<ServerProcess> {
        command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
        // The command's environment may hold a join token.
        let program = command.as_std().get_program().display().to_string();
        let mut process = command.spawn().with_context(|| format!("starting {program}"))?;
        let id = process.id().context("the child process has already exited")?;
        let end = Instant::now() + LISTEN_TIMEOUT;
        for address in [tcp, tls] {
            while tokio::net::TcpStream::connect(address).await.is_err() {
                if let Some(status) = process.try_wait()? {
                    bail!("{program} exited: {status}");
                }
                ensure!(Instant::now() < end, "{program} is not listening after {LISTEN_TIMEOUT:?}");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(ServerProcess { kind, version, process, id, tcp, tls, credentials })
    }
}

/// All servers of a run.
pub(crate) struct ComparedServers {
    pub(crate) running: Vec<ServerProcess>,
    /// Servers that are not installed, with installation instructions.
    pub(crate) missing: Vec<(ServerKind, String)>,
    control_planes: Vec<ReleaseCluster>,
    _directory: TempDir,
}

impl ComparedServers {
    /// Starts the servers that are installed. Fails if an installed server does not start.
    ///
    /// `worker_threads` applies to broker nodes only.
    pub(crate) async fn start(
        kinds: &[ServerKind],
        worker_threads: Option<usize>,
    ) -> Result<ComparedServers> {
        let directory = TempDir::new()?;
        let authority = BenchAuthority::new(directory.path())?;
        let mut servers = ComparedServers {
            running: Vec::new(),
            missing: Vec::new(),
            control_planes: Vec::new(),
            _directory: directory,
        };
        for kind in kinds {
            let started = match kind {
                ServerKind::Revoq | ServerKind::RevoqPolicies => {
                    let size = ClusterSize { replicas: 1, nodes: 1 };
                    let mut cluster =
                        ReleaseCluster::start(&broker_binary(None)?, size, worker_threads).await?;
                    if *kind == ServerKind::RevoqPolicies {
                        revoq::apply_policy(&cluster.channel).await?;
                    }
                    let server = cluster.nodes.remove(0);
                    servers.control_planes.push(cluster);
                    Ok(ServerProcess { kind: *kind, ..server })
                }
                ServerKind::Mosquitto | ServerKind::MosquittoPersistent => {
                    mosquitto::start(&authority, *kind, "").await?
                }
                ServerKind::Rumqttd => rumqttd::start(&authority).await?,
            };
            match started {
                Ok(server) => servers.running.push(server),
                Err(missing) => servers.missing.push((*kind, missing)),
            }
        }
        Ok(servers)
    }

    /// Stops all servers and waits for them to exit.
    pub(crate) async fn stop(self) -> Result<()> {
        for server in self.running {
            server.stop().await?;
        }
        for control_plane in self.control_planes {
            control_plane.stop().await?;
        }
        Ok(())
    }

    /// Prints the final JSON line of a benchmark.
    pub(crate) fn print_json(
        &self,
        bench: &'static str,
        machine: &MachineInfo,
        parameters: &impl Serialize,
        runs: &[impl Serialize],
    ) -> Result<()> {
        let servers: Vec<_> =
            self.running.iter().map(|server| (server.kind, server.version.as_str())).collect();
        print_json(bench, machine, parameters, &servers, runs)
    }

    /// Prints the running and the missing servers.
    pub(crate) fn print(&self) {
        for server in &self.running {
            println!("{:<14} {}", server.kind, server.version);
        }
        for (kind, why) in &self.missing {
            println!("{kind:<14} skipped: {why}");
        }
    }
}

impl ServerKind {
    pub(crate) fn supports(self, transport: Transport) -> bool {
        transport != Transport::Quic || matches!(self, ServerKind::Revoq | ServerKind::RevoqPolicies)
    }
}

impl std::fmt::Display for ServerKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            ServerKind::Revoq => "revoq",
            ServerKind::RevoqPolicies => "revoq-policies",
            ServerKind::Mosquitto => "mosquitto",
            ServerKind::MosquittoPersistent => "mosquitto-persistent",
            ServerKind::Rumqttd => "rumqttd",
        })
    }
}

impl std::fmt::Display for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Transport::Tcp => "TCP",
            Transport::Tls => "TLS",
            Transport::Quic => "QUIC",
        })
    }
}

/// Returns loopback addresses that stay free while their servers start or restart.
pub(crate) fn free_addresses<const N: usize>() -> Result<[SocketAddr; N]> {
    let addresses = (0..N).map(|_| revoq_local::reserve_address()).collect::<Result<Vec<_>>>()?;
    Ok(addresses.try_into().expect("there are N addresses"))
}

/// Runs `program` and returns the first line of its output, or `None` if it does not exist.
pub(crate) async fn first_line(binary: &Path, arguments: &[&str]) -> Result<Option<String>> {
    let output = match Command::new(binary).args(arguments).stdin(Stdio::null()).output().await {
        Ok(output) => output,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("running {}", binary.display())),
    };
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    Ok(Some(text.lines().next().unwrap_or_default().trim().to_owned()))
}
