//! `revoq-local` as a process, used as the manual describes.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_local::{Layout, Ports};
use revoq_tests::access::{AUTHORITY, BrokerAddresses};
use revoq_tests::process::{binary, run_with};
use revoq_tests::{ClusterAccess, until};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::backup::{expect_message, resume, retain, subscribe_offline};
use crate::revoqctl::{json, succeed};

const BACKUP_PAGE: &str = include_str!("../../docs/operations/backup.md");
const TIMEOUT: Duration = Duration::from_secs(120);
/// The default data directory, relative to the working directory.
const DATA: &str = "revoq-data";

/// A running `revoq-local`. It is killed when this is dropped.
pub(crate) struct RevoqLocalProcess {
    child: Child,
    directory: PathBuf,
}

fn command(directory: &Path, arguments: &[&str]) -> Result<Command> {
    // Ports are reserved by the process that chooses them, and must stay so between two runs of `revoq-local`.
    let count =
        |flag| arguments.iter().position(|one| *one == flag).map_or(Ok(1), |at| arguments[at + 1].parse());
    Layout::load_or_draw(
        &directory.join(DATA),
        Ports::Free,
        count("--replicas")?,
        count("--brokers")?,
        false,
    )?;
    let mut command = Command::new(binary("revoq-local")?);
    command.args(["--free-ports", "--ready-file", "ready"]).args(arguments).current_dir(directory);
    command.env_remove("RUST_LOG").env_remove("NO_COLOR").env_remove("REVOQ_LOCAL_DATA");
    Ok(command)
}

impl RevoqLocalProcess {
    /// Starts `revoq-local` in the working directory `directory`.
    pub(crate) fn start(directory: &Path, arguments: &[&str]) -> Result<RevoqLocalProcess> {
        File::create(directory.join("ready"))?;
        let mut command = command(directory, arguments)?;
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(directory.join("log"))?);
        Ok(RevoqLocalProcess { child: command.kill_on_drop(true).spawn()?, directory: directory.to_owned() })
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    /// Waits until `file` in the working directory contains `text`, and returns its contents.
    async fn wait_for(&self, file: &str, text: &str) -> Result<String> {
        let poll = || async {
            Ok(std::fs::read_to_string(self.directory.join(file)).ok().filter(|all| all.contains(text)))
        };
        until(&format!("{file} contains {text:?}"), TIMEOUT, poll).await.with_context(|| self.log())
    }

    pub(crate) async fn ready(&self) -> Result<ClusterAccess> {
        let ready = self.wait_for("ready", "administrator.toml\n").await?;
        let addresses = |kind: &str| -> Result<Vec<SocketAddr>> {
            ready
                .lines()
                .filter_map(|line| line.strip_prefix(kind))
                .map(|address| Ok(address.parse()?))
                .collect()
        };
        let brokers = addresses("tls ")?.into_iter().zip(addresses("http ")?);
        let brokers =
            brokers.map(|(tls, http)| BrokerAddresses { tls, other_listeners: Vec::new(), http }).collect();
        let bundle = self.directory.join(DATA).join("administrator.toml");
        ClusterAccess::new(bundle, addresses("grpc ")?, brokers, &self.directory)
    }

    /// Sends SIGKILL, and waits for the process to exit.
    pub(crate) async fn kill(mut self) -> Result<()> {
        Ok(self.child.kill().await?)
    }

    /// Sends SIGTERM, expects exit code 0, and returns the log.
    pub(crate) async fn stop(mut self) -> Result<String> {
        let pid = self.child.id().and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        kill_process(pid.context("revoq-local is running")?, Signal::TERM)?;
        let status = tokio::time::timeout(TIMEOUT, self.child.wait()).await.with_context(|| self.log())??;
        ensure!(status.success(), "{status}: {}", self.log());
        Ok(self.log())
    }
}

async fn expect_refusal(directory: &Path, arguments: &[&str], reason: &str) -> Result<()> {
    let done = run_with(&mut command(directory, arguments)?).await?;
    ensure!(done.code == 1 && done.err.contains(reason), "{done:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_and_restore_work_with_the_defaults() -> Result<()> {
    let directory = TempDir::new()?;
    let directory = directory.path();
    let restore = ["--restore", "revoq.backup"];
    let data = directory.join(DATA);
    let lost = directory.join("lost");
    let local = RevoqLocalProcess::start(directory, &[])?;
    let cluster = local.ready().await?;
    cluster.create_authority(AUTHORITY).await?;
    succeed(&cluster, "policy apply allow-all --wait").await?;
    let device = subscribe_offline(&cluster, "reader", "news").await?;
    let mut publisher = cluster.connect(0, &cluster.issue("publisher").await?, "publisher").await?;
    publisher.publish_acknowledged("news", "queued").await?;
    retain(&mut publisher, "state", "retained").await?;
    succeed(&cluster, "cluster backup revoq.backup").await?;
    local.stop().await?;
    expect_refusal(directory, &restore, "already holds a cluster").await?;

    std::fs::rename(&data, &lost)?;
    expect_refusal(directory, &restore, "copy the original cluster's `secret` file").await?;
    for file in ["secret", "administrator.toml"] {
        std::fs::copy(lost.join(file), data.join(file))?;
    }
    let instruction = "--context revoq-data/replica-1 audit replay";
    let local = RevoqLocalProcess::start(directory, &restore)?;
    local.wait_for("log", instruction).await?;
    // The wait for the replay can be interrupted, and continues at the next start.
    local.stop().await?;
    let local = RevoqLocalProcess::start(directory, &[])?;
    local.wait_for("log", instruction).await?;
    succeed(&cluster, &format!("{instruction} --finish")).await?;

    let cluster = local.ready().await?;
    let mut reader = resume(&cluster, &device).await?;
    ensure!(reader.is_session_present(), "the session is lost");
    expect_message(&mut reader, "queued").await?;
    reader.subscribe("state").await?;
    expect_message(&mut reader, "retained").await?;
    succeed(&cluster, "device suspend reader --no-wait").await?;
    reader.ended().await?;
    local.stop().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_replica_is_restored_as_three_with_only_the_secret() -> Result<()> {
    let old = TempDir::new()?;
    let new = TempDir::new()?;
    let local = RevoqLocalProcess::start(old.path(), &["--brokers", "0"])?;
    let cluster = local.ready().await?;
    succeed(&cluster, "device create pump").await?;
    succeed(&cluster, "cluster backup revoq.backup").await?;
    local.stop().await?;

    let data = new.path().join(DATA);
    std::fs::create_dir(&data)?;
    std::fs::copy(old.path().join(DATA).join("secret"), data.join("secret"))?;
    let backup = old.path().join("revoq.backup").display().to_string();
    let local = RevoqLocalProcess::start(new.path(), &["--replicas", "3", "--restore", &backup])?;
    local.wait_for("log", "BACKUP_DIRECTORY").await?;
    let context = format!("--context {}/replica-1", data.display());
    succeed(&cluster, &format!("{context} audit replay --finish")).await?;
    local.wait_for("ready", "context revoq-data/replica-1\n").await?;
    succeed(&cluster, &format!("{context} device show pump")).await?;
    local.stop().await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_is_written_verified_and_restored() -> Result<()> {
    let directory = TempDir::new()?;
    let directory = directory.path();
    let verify = ["--verify-archive", "archive"];
    let data = directory.join(DATA);
    let lost = directory.join("lost");
    expect_refusal(directory, &verify, "`secret` file").await?;
    expect_refusal(directory, &["--brokers", "0", "--archive", "gs://bucket"], "s3://").await?;
    let local = RevoqLocalProcess::start(directory, &["--brokers", "0", "--archive", "archive"])?;
    let cluster = local.ready().await?;
    succeed(&cluster, "token create meter").await?;
    succeed(&cluster, "token suspend --device meter --wait --archived").await?;
    let tokens = json(&cluster, "token list").await?;
    let verified = run_with(&mut command(directory, &verify)?).await?;
    ensure!(verified.code == 0 && verified.out.contains("digest"), "{verified:?}");
    local.stop().await?;

    std::fs::rename(&data, &lost)?;
    std::fs::create_dir(&data)?;
    for file in ["secret", "administrator.toml"] {
        std::fs::copy(lost.join(file), data.join(file))?;
    }
    std::fs::write(directory.join("control.toml"), "archive = 'archive'")?;
    let arguments = ["--brokers", "0", "--restore", "archive", "--control-config", "control.toml"];
    let local = RevoqLocalProcess::start(directory, &arguments)?;
    let instruction = "--context revoq-data/replica-1 cluster open";
    local.wait_for("log", instruction).await?;
    let mut documented = BACKUP_PAGE.lines().filter_map(|line| line.strip_prefix("revoqctl "));
    let open =
        documented.find(|line| line.starts_with(instruction)).context("the manual lacks the command")?;
    succeed(&cluster, &format!("{open} --yes")).await?;
    let cluster = local.ready().await?;
    let restored = json(&cluster, "token list").await?;
    ensure!(
        restored["items"][0]["state"] == "suspended" && restored["items"] == tokens["items"],
        "{restored}"
    );
    succeed(&cluster, "device revoke meter --yes --wait --archived").await?;
    local.stop().await.map(drop)
}
