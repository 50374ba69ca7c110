//! Runs `revoq-bench cluster`, `fleet`, `report` and `cleanup` against a local cluster with default settings.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use revoq_admin::cli::Cli;
use revoq_local::{Cluster, ConfigFiles, Options, Ports};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

const TIMEOUT: Duration = Duration::from_secs(480);
const WORKLOAD: &str = "--pairs 4 --rate 40 --revocations 2 --warm-up-seconds 1";
/// Another tenant, with a name as close to a worker's as a person might choose.
const OTHER: &str = "revoq-bench-staging";

#[tokio::test(flavor = "multi_thread")]
async fn workers_measure_an_existing_cluster_and_delete_only_their_own_tenants() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let options = Options {
        data: directory.path().join("data"),
        replicas: 1,
        brokers: 2,
        ports: Ports::Free,
        tcp: false,
        listeners: Vec::new(),
        config_files: ConfigFiles::default(),
    };
    let cluster = Box::pin(Cluster::start(options)).await?;
    let brokers: Vec<_> = cluster.layout().brokers.iter().map(|broker| broker.tls.to_string()).collect();
    let user = User { directory: directory.path().to_owned(), brokers: brokers.join(",") };
    let result = tokio::time::timeout(TIMEOUT, Box::pin(scenario(&user))).await;
    cluster.shutdown().await;
    result?
}

async fn scenario(user: &User) -> Result<()> {
    user.revoqctl(&format!("tenant create {OTHER}")).await?;
    user.revoqctl(&format!("certificate issue revoq-bench-0 --tenant {OTHER}")).await?;
    let before = user.inventory().await?;

    two_workers_are_merged(user).await?;
    a_fleet_is_plotted(user).await?;
    ensure!(user.inventory().await? == before, "after complete runs");

    fails(user.worker("--server-name wrong.invalid")?, "--server-name").await?;
    ensure!(user.inventory().await? == before, "after an error");

    fails(user.signalled_worker("devices created", Signal::INT).await?, "SIGINT").await?;
    fails(user.signalled_worker("clients connected", Signal::TERM).await?, "SIGTERM").await?;
    ensure!(user.inventory().await? == before, "after signals");

    a_killed_worker_is_cleaned_up(user).await?;
    ensure!(user.inventory().await? == before, "after the cleanup");
    Ok(())
}

async fn two_workers_are_merged(user: &User) -> Result<()> {
    let start = revoq_admin::parse::clock().plus(1_000);
    let flags = format!("--persistent --seconds 1 --start-at {start}");
    let (_, log, _) = tokio::try_join!(
        succeeds(user.worker(&format!("{flags} --json a.json"))?),
        succeeds(user.worker(&flags)?),
        succeeds(user.worker("--seconds 1 --json clean.json")?),
    )?;
    std::fs::write(user.directory.join("b.log"), log.replace('\n', "\n[pod/b/worker] "))?;
    let output = succeeds(user.bench("report a.json b.log --workers 2 --html report.html")?).await?;
    let merged: Value = serde_json::from_str(output.lines().last().context("no output")?)?;
    for (path, expected) in [
        ("/messages/scheduled", 160),
        ("/messages/delivered", 160),
        ("/latencies/connect/count", 20),
        ("/latencies/delivery/count", 80),
        ("/latencies/cut/count", 4),
        ("/latencies/fence/count", 4),
    ] {
        ensure!(merged["summary"].pointer(path) == Some(&expected.into()), "{path}: {output}");
    }
    for worker in 0..2 {
        ensure!(merged["workers"][worker]["started_ms"].as_u64() >= Some(start.0), "{output}");
    }
    let html = std::fs::read_to_string(user.directory.join("report.html"))?;
    ensure!(html.matches("<svg").count() == 5 && html.contains("latency (ms)"), "{html}");
    ensure!(!["NaN", "src=", "href="].iter().any(|text| html.contains(text)), "{html}");
    fails(user.bench("report a.json --html ./a.json")?, "also an input").await?;
    fails(user.worker("--broker localhost,localhost,localhost")?, "--pairs must be at least 5").await?;
    fails(user.bench("report a.json --workers 2")?, "--workers is 2").await?;
    fails(user.bench("report a.json clean.json")?, "workloads differ").await
}

async fn a_fleet_is_plotted(user: &User) -> Result<()> {
    let flags = format!("--devices 10 --context data/administrator.toml --broker {}", user.brokers);
    let fleet = |more: &str| user.bench(&format!("fleet {flags} --settle-s 0 --stall-s 300 {more}"));
    succeeds(fleet("--events first,steady --revoked 2 --backoff-ms 500 --html fleet.html")?).await?;
    let html = std::fs::read_to_string(user.directory.join("fleet.html"))?;
    ensure!(html.matches("<svg").count() == 2 && !html.contains("NaN"), "{html}");
    fails(fleet("--events first,restart")?, "cannot run with --context").await
}

async fn a_killed_worker_is_cleaned_up(user: &User) -> Result<()> {
    user.signalled_worker("clients connected", Signal::KILL).await?.wait().await?;
    let cleanup = |tenant: &str| user.bench(&format!("cleanup --context data/administrator.toml {tenant}"));
    let list = succeeds(cleanup("")?).await?;
    ensure!(list.starts_with("revoq-bench-") && !list.contains(OTHER), "{list}");
    let tenant = list.split(' ').next().context("no tenant")?;
    fails(cleanup(OTHER)?, "not a load test tenant").await?;
    user.revoqctl(&format!("device create pump --tenant {tenant}")).await?;
    fails(cleanup(tenant)?, "did not create").await?;
    user.revoqctl(&format!("device delete pump --tenant {tenant} --yes")).await?;
    succeeds(cleanup(tenant)?).await.map(drop)
}

/// Runs commands in the directory that holds the cluster's data.
struct User {
    directory: PathBuf,
    brokers: String,
}

impl User {
    fn bench(&self, arguments: &str) -> Result<Child> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_revoq-bench"));
        command.args(arguments.split_whitespace()).current_dir(&self.directory).kill_on_drop(true);
        Ok(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    fn worker(&self, flags: &str) -> Result<Child> {
        self.bench(&format!(
            "cluster --context data/administrator.toml --broker {} {WORKLOAD} {flags}",
            self.brokers
        ))
    }

    /// Starts a long run, and signals it once it prints `progress`. Also closes its standard output, as Ctrl-C
    /// does in a pipeline.
    async fn signalled_worker(&self, progress: &str, signal: Signal) -> Result<Child> {
        let mut worker = self.worker("--seconds 3600")?;
        let pid = worker.id().and_then(|id| Pid::from_raw(id.cast_signed())).context("no process ID")?;
        let mut lines = BufReader::new(worker.stdout.take().context("no pipe")?).lines();
        while let Some(line) = lines.next_line().await? {
            if line.starts_with(progress) {
                kill_process(pid, signal)?;
                return Ok(worker);
            }
        }
        bail!("the worker exited early: {:?}", worker.wait_with_output().await?)
    }

    async fn revoqctl(&self, command: &str) -> Result<Vec<u8>> {
        let context = self.directory.join("data/administrator.toml").display().to_string();
        let cli =
            Cli::try_parse_from(["revoqctl", "--context", &context].into_iter().chain(command.split(' ')))?;
        let mut output = Vec::new();
        let mut notes = Vec::new();
        let code = Box::pin(revoq_admin::run(cli, &mut output, &mut notes)).await;
        ensure!(code == 0, "{command}: {}", String::from_utf8_lossy(&notes));
        Ok(output)
    }

    /// All tenants, and the contents of [`OTHER`].
    async fn inventory(&self) -> Result<Vec<Value>> {
        let contents =
            ["device", "authority", "certificate"].map(|kind| format!("{kind} list --tenant {OTHER}"));
        let mut items = Vec::new();
        for command in contents.iter().map(String::as_str).chain(["tenant list"]) {
            let list: Value =
                serde_json::from_slice(&self.revoqctl(&format!("{command} --output json")).await?)?;
            items.extend_from_slice(list["items"].as_array().context("no items")?);
        }
        Ok(items)
    }
}

async fn succeeds(child: Child) -> Result<String> {
    let output = child.wait_with_output().await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

async fn fails(child: Child, expected: &str) -> Result<()> {
    let output = child.wait_with_output().await?;
    let is_explained = String::from_utf8_lossy(&output.stderr).contains(expected);
    ensure!(output.status.code() == Some(1) && is_explained, "expected {expected:?}: {output:?}");
    Ok(())
}
