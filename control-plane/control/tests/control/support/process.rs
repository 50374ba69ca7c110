//! Replicas in separate processes, which can be killed or given resource limits.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use revoq_control::Join;
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_proto::v1::settings_client::SettingsClient;
use tempfile::TempDir;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::until;

pub(crate) const SECRET: &str = "of replica processes, which need not be random";

/// A replica process, killed on drop.
pub(crate) struct ReplicaProcess {
    child: Child,
    log: PathBuf,
}

impl ReplicaProcess {
    /// Starts a replica with the data directory `data`. `join` is a join token and the address to join.
    pub(crate) fn start(data: &Path, name: &str, join: Option<&Join>) -> Result<ReplicaProcess> {
        ReplicaProcess::spawn(data, &mut Command::new(env!("CARGO_BIN_EXE_revoq-control")), name, join)
    }

    /// Like [`ReplicaProcess::start`], but passes `limit` to the shell's `ulimit` first.
    pub(crate) fn start_limited(
        data: &Path,
        name: &str,
        join: Option<&Join>,
        limit: &str,
    ) -> Result<ReplicaProcess> {
        let mut command = Command::new("sh");
        // Ignore SIGXFSZ, so that exceeding the file size limit only fails the write.
        command.args(["-c", &format!("trap '' XFSZ; ulimit {limit}; exec \"$@\""), "sh"]);
        ReplicaProcess::spawn(data, command.arg(env!("CARGO_BIN_EXE_revoq-control")), name, join)
    }

    fn spawn(data: &Path, command: &mut Command, name: &str, join: Option<&Join>) -> Result<ReplicaProcess> {
        let log = data.with_extension("log");
        command
            .args(["--name", name, "--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0", "--data"])
            .arg(data)
            .env("REVOQ_CONTROL_SECRET", SECRET);
        if let Some(Join { token, endpoints }) = join {
            command.args(["--join-token", token, "--join-endpoints", &endpoints.join(",")]);
        }
        let file = File::options().create(true).append(true).open(&log)?;
        let child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn()?;
        Ok(ReplicaProcess { child, log })
    }

    /// Returns the output of this process and of earlier ones with the same data directory.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Waits for the process to exit, and returns its exit code.
    pub(crate) async fn wait_for_exit(&mut self) -> Result<i32> {
        let ended = until("the process exits", async || Ok(self.child.try_wait()?)).await;
        ended.with_context(|| self.log())?.code().with_context(|| self.log())
    }
}

impl Drop for ReplicaProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A cluster of three processes.
pub(crate) struct ProcessCluster {
    directory: TempDir,
    running: Vec<Option<ReplicaProcess>>,
    channels: Vec<Channel>,
}

impl ProcessCluster {
    pub(crate) async fn start() -> Result<ProcessCluster> {
        let mut processes =
            ProcessCluster { directory: TempDir::new()?, running: Vec::new(), channels: Vec::new() };
        for n in 0..3 {
            let data = processes.data(n);
            let name = format!("replica-{n}");
            let process = match n {
                0 => ReplicaProcess::start(&data, &name, None)?,
                _ => {
                    let endpoints = vec![address(&processes.data(0))?];
                    let join = Join { token: processes.token().await?, endpoints };
                    ReplicaProcess::start(&data, &name, Some(&join))?
                }
            };
            processes.running.push(Some(process));
            let address = until("the replica has an address", async || Ok(address(&data).ok())).await?;
            processes.channels.push(administrator(&processes.data(0), &address)?);
            processes.wait_for_leader().await?;
        }
        Ok(processes)
    }

    pub(crate) fn data(&self, n: usize) -> PathBuf {
        self.directory.path().join(n.to_string())
    }

    async fn token(&self) -> Result<String> {
        let request =
            v1::CreateJoinTokenRequest { kind: v1::NodeKind::Replica.into(), uses: 1, ttl_ms: 60_000 };
        until("a join token is created", async || {
            let mut cluster = ClusterClient::new(self.channels[0].clone());
            Ok(Some(cluster.create_join_token(request).await?.into_inner().token))
        })
        .await
    }

    /// Restarts the stopped replica `n` from its data directory.
    pub(crate) fn restart(&mut self, n: usize) -> Result<()> {
        self.running[n] = Some(ReplicaProcess::start(&self.data(n), &format!("replica-{n}"), None)?);
        Ok(())
    }

    /// Kills replica `n`.
    pub(crate) fn kill(&mut self, n: usize) -> Result<()> {
        self.running[n].take().context("the replica is not running")?.kill()
    }

    /// Waits until all running replicas agree on a leader, and returns its index.
    pub(crate) async fn wait_for_leader(&self) -> Result<usize> {
        let running: Vec<_> = (0..self.running.len()).filter(|n| self.running[*n].is_some()).collect();
        until("all replicas agree on a leader", async || {
            let mut leaders = Vec::new();
            let mut complete = false;
            for n in &running {
                let mut cluster = ClusterClient::new(self.channel(*n));
                let status = cluster.status(v1::ClusterStatusRequest {});
                let status = timeout(Duration::from_secs(2), status).await??.into_inner();
                let up = status.nodes.iter().filter(|node| ["leader", "follower"].contains(&&*node.status));
                complete |= status.leader == status.node && up.count() == running.len();
                leaders.push(usize::try_from(status.leader)?);
            }
            let leader = leaders.iter().all(|other| *other == leaders[0]).then(|| leaders[0].checked_sub(1));
            Ok(leader.flatten().filter(|leader| complete && running.contains(leader)))
        })
        .await
    }

    pub(crate) fn channel(&self, n: usize) -> Channel {
        self.channels[n].clone()
    }
}

/// Returns the address of the replica in `data`. Fails until the replica is a member.
pub(crate) fn address(data: &Path) -> Result<String> {
    let member: toml::Table = std::fs::read_to_string(data.join("node.toml"))?.parse()?;
    Ok(member.get("address").and_then(toml::Value::as_str).context("no address")?.to_owned())
}

/// Returns a lazy channel for the first administrator. `data` is the bootstrap replica's data directory.
pub(crate) fn administrator(data: &Path, address: &str) -> Result<Channel> {
    let bundle = Bundle::open(
        &std::fs::read_to_string(data.join("administrator.toml"))?,
        Secret::parse(SECRET).ok().as_slice(),
    )?;
    Ok(endpoint(address, &Tls::Mutual(bundle.identity()), Options::default())?.connect_lazy())
}

/// Changes a setting, without retrying.
pub(crate) async fn change(channel: Channel) -> Result<()> {
    let set = v1::SetSettingRequest { key: "cut_deadline".into(), value: "2s".into(), before: None };
    SettingsClient::new(channel).set(set).await?;
    Ok(())
}
