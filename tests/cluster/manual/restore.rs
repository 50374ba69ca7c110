//! Runs the commands of the page on restores. Only paths and the time differ, and `--yes` answers the prompts.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::process::run_with;
use revoq_tests::{fleet, until};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::read;
use super::tutorials::command;

const TIMEOUT: Duration = Duration::from_secs(120);
/// The replica's data directory, which `revoq-local --data .` uses too.
const DATA: &str = "replica-1";
const EXAMPLE_TIME: &str = "2027-01-31T09:30:00Z";

#[tokio::test]
async fn a_restore_a_drill_and_an_undo_work_as_described() -> Result<()> {
    let page = read("docs/operations/restore.md")?;
    let mut host = ReplicaHost::with_archive().await?;
    ensure!(host.follow(&page, "Run a drill").await?.contains("is a drill"));
    host.follow(&page, "Restore a lost cluster").await?;
    ensure!(!host.run("revoqctl cluster status").await?.contains("is a drill"));

    // The time must follow the new epoch's first base backup.
    host.run("revoqctl device create late").await?;
    host.run("revoqctl device revoke late --yes --wait --archived").await?;
    host.run("revoqctl authority create factory").await?;
    host.run("revoqctl audit list --limit 1 --output json > last.json").await?;
    let last: Value = serde_json::from_slice(&fs::read(host.directory.path().join("last.json"))?)?;
    let page = page.replace(EXAMPLE_TIME, last["items"][0]["time"].as_str().context("no time")?);
    host.run("revoqctl authority revoke factory --yes").await?;
    host.run("revoqctl device revoke pump-7 --yes --wait --archived").await?;
    let printed = host.follow(&page, "Undo a mistake").await?;
    for subject in ["authority default/factory", "device default/pump-7"] {
        ensure!(printed.contains(&format!("drops `revoke` of {subject}")), "{printed}");
    }
    ensure!(host.run("revoqctl device show pump-7").await?.contains("revoked"));
    host.run("revoqctl certificate issue pump-8 --authority factory").await.map(drop)
}

#[tokio::test]
async fn revoq_local_runs_a_drill() -> Result<()> {
    let mut host = ReplicaHost::with_archive().await?;
    fs::write(host.directory.path().join("secret"), fleet::SECRET)?;
    host.replace("revoq-local --data . --free-ports --restore /backup/revoq --drill").await?;
    ensure!(host.run("revoqctl cluster status").await?.contains("is a drill"));
    Ok(())
}

/// A working directory, and the only replica of a cluster.
struct ReplicaHost {
    replica: Option<Child>,
    directory: TempDir,
}

impl ReplicaHost {
    /// Starts a cluster, and archives the device `pump-7`.
    async fn with_archive() -> Result<ReplicaHost> {
        let mut host = ReplicaHost { replica: None, directory: TempDir::new()? };
        let path = host.directory.path();
        let secret = fleet::SECRET;
        let config = format!(
            "name = 'one'\ndata = '{DATA}'\nlisten = '127.0.0.1:0'\nsecret = '{secret}'\narchive = 'revoq'"
        );
        fs::write(path.join("control.toml"), config)?;
        for archive in ["revoq", "revoq-2"] {
            fs::create_dir(path.join(archive))?;
        }
        host.replace("revoq-control --config control.toml").await?;
        for line in ["create pump-7", "create spare", "revoke spare --yes --wait --archived"] {
            host.run(&format!("revoqctl device {line}")).await?;
        }
        Ok(host)
    }

    /// Runs the commands under a heading, and returns their output.
    async fn follow(&mut self, page: &str, heading: &str) -> Result<String> {
        let section =
            page.split("\n## ").find(|text| text.starts_with(heading)).context("no such section")?;
        let blocks = section.split("```").filter_map(|block| block.strip_prefix("sh\n"));
        let mut printed = String::new();
        for line in blocks.flat_map(|block| block.trim().lines()).map(str::trim) {
            if line.starts_with("revoq-control") {
                self.replace(line).await?;
            } else {
                let prompts = line.contains("--no-other-brokers") || line.contains(" revoke ");
                printed += &self.run(&format!("{line}{}", if prompts { " --yes" } else { "" })).await?;
            }
        }
        Ok(printed)
    }

    /// Destroys the replica, starts another with `line`, and waits until it responds.
    async fn replace(&mut self, line: &str) -> Result<()> {
        let data = self.directory.path().join(DATA);
        if let Some(mut replica) = self.replica.take() {
            replica.kill().await?;
            fs::remove_dir_all(&data)?;
        }
        self.replica = Some(self.shell(line)?.kill_on_drop(true).spawn()?);
        until(line, TIMEOUT, || async {
            Ok((data.join("node.toml").exists() && self.run("revoqctl audit list").await.is_ok())
                .then_some(()))
        })
        .await
    }

    async fn run(&self, line: &str) -> Result<String> {
        let done = run_with(&mut self.shell(line)?).await?;
        ensure!(done.code == 0, "{line}: {done:?}");
        Ok([done.out, done.err].concat())
    }

    fn shell(&self, line: &str) -> Result<Command> {
        let line = line.replace("/var/lib/revoq", &format!("./{DATA}")).replace("/backup/", "");
        ensure!(!line.contains(" /"), "not adapted: {line}");
        let mut shell = command("bash", self.directory.path())?;
        shell.args(["-c", &format!("exec {line}")]).env("REVOQ_CONTEXT", self.directory.path().join(DATA));
        Ok(shell)
    }
}
