//! Runs the PostgreSQL recipe of the database guide, with a real server and the real connector.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_tests::hosts::proxies::reserve_port;
use revoq_tests::process::{installed, run_with};
use revoq_tests::{FleetConfig, MqttTestClient, ProcessFleet, until};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::revoqctl::stdout;

const GUIDE: &str = include_str!("../../docs/guides/databases.md");
/// The version that `tests/install-tools` installs.
const VERSION: &str = "1.2.0";
const PASSWORD: &str = "of a database in a test";
const TIMEOUT: Duration = Duration::from_secs(90);
/// The user and group `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// A PostgreSQL server on the loopback interface. It is killed on drop.
struct Postgres {
    server: Option<Child>,
    programs: PathBuf,
    address: SocketAddr,
    directory: TempDir,
    _reservation: UnixDatagram,
}

impl Postgres {
    async fn create() -> Result<Postgres> {
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let mut candidates = versions.map(|version| version.path().join("bin")).chain(["/usr/bin".into()]);
        let programs = candidates.find(|programs| programs.join("initdb").is_file());
        let programs = programs.context("PostgreSQL is missing: run tests/install-tools")?;
        // Another user may be unable to enter TMPDIR.
        let directory = tempfile::tempdir_in("/tmp")?;
        std::fs::write(directory.path().join("password"), PASSWORD)?;
        if rustix::process::geteuid().is_root() {
            for path in [directory.path(), &directory.path().join("password")] {
                std::os::unix::fs::chown(path, Some(NOBODY), Some(NOBODY))?;
            }
        }
        let (address, _reservation) = reserve_port().await?;
        let mut postgres = Postgres { server: None, programs, address, directory, _reservation };
        let options = "--no-sync --no-locale -E UTF8 -U connector -A scram-sha-256 --pwfile password";
        postgres.run("initdb", options.split(' ')).await?;
        postgres.start().await?;
        Ok(postgres)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.current_dir(self.directory.path()).env_clear().env("PGPORT", self.address.port().to_string());
        command.envs([("PGDATA", "data"), ("PGHOST", "127.0.0.1"), ("PGDATABASE", "postgres")]);
        command.envs([("PGUSER", "connector"), ("PGPASSWORD", PASSWORD)]);
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    async fn run(&self, program: &str, arguments: impl IntoIterator<Item = &str>) -> Result<String> {
        let done = run_with(self.command(program).args(arguments)).await?;
        ensure!(done.code == 0, "{program}: {done:?}");
        Ok(done.out)
    }

    async fn query(&self, sql: &str) -> Result<String> {
        self.run("psql", ["--no-psqlrc", "--no-align", "--tuples-only", "--command", sql]).await
    }

    async fn start(&mut self) -> Result<()> {
        let mut server = self.command("postgres");
        self.server = Some(server.args(["-h", "127.0.0.1", "-k", ""]).kill_on_drop(true).spawn()?);
        until("PostgreSQL starts", TIMEOUT, || async { Ok(self.query("SELECT 1").await.ok()) })
            .await
            .map(drop)
    }

    /// Aborts the open transactions, as a restart by the service manager does.
    async fn stop(&mut self) -> Result<()> {
        self.run("pg_ctl", ["stop", "--mode", "fast", "--no-wait"]).await?;
        let mut server = self.server.take().context("PostgreSQL is not running")?;
        tokio::time::timeout(TIMEOUT, server.wait()).await??;
        Ok(())
    }

    /// Waits until the table has exactly these messages, at least once each.
    async fn expect(&self, numbers: Range<u32>) -> Result<()> {
        let expected: BTreeSet<String> =
            numbers.map(|n| format!("devices/sensor/{}|{n}\\000", n % 7)).collect();
        let rows = || async {
            let rows = self.query("SELECT topic, encode(payload, 'escape') FROM messages").await?;
            anyhow::Ok(rows.lines().map(str::to_owned).collect::<BTreeSet<_>>())
        };
        let complete = || async { Ok((rows().await? == expected).then_some(())) };
        let result = until("all messages are stored", TIMEOUT, complete).await;
        let stored = rows().await?;
        let differences: Vec<_> = stored.symmetric_difference(&expected).collect();
        result
            .with_context(|| format!("{} rows are missing or unexpected: {differences:?}", differences.len()))
    }
}

/// A running connector. Dropping it kills the process and prints its log.
struct Connector {
    log: PathBuf,
    process: Child,
}

impl Connector {
    /// Runs a command of the guide, and waits for the subscription.
    async fn start(directory: &Path, line: &str, broker: SocketAddr) -> Result<Connector> {
        let ["python", script, _, client_id, "&"] = line.split(' ').collect::<Vec<_>>()[..] else {
            anyhow::bail!("unexpected command: {line}");
        };
        let log = directory.join(format!("{client_id}.log"));
        let mut command = Command::new(installed(&format!("python/mq-bridge-{VERSION}/bin/python"))?);
        command.args([script, &format!("mqtts://{broker}"), client_id]);
        command.current_dir(directory).env("PGPASSWORD", PASSWORD).stderr(File::create(&log)?);
        let mut process = command.kill_on_drop(true).spawn()?;
        let start = std::time::Instant::now();
        while !std::fs::read_to_string(&log)?.contains("MQTT subscribed") {
            ensure!(start.elapsed() < TIMEOUT, "{}", std::fs::read_to_string(&log)?);
            // It gives up after five seconds, and the guide has a service manager restart it.
            if process.try_wait()?.is_some() {
                process = command.spawn()?;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(Connector { log, process })
    }

    fn pause(&self) -> Result<()> {
        let id = self.process.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        Ok(kill_process(id.context("the connector has exited")?, Signal::STOP)?)
    }
}

impl Drop for Connector {
    fn drop(&mut self) {
        eprintln!("--- {}\n{}", self.log.display(), std::fs::read_to_string(&self.log).unwrap_or_default());
    }
}

/// The guide's code block with this position among those of a language.
fn block(language: &str, position: usize) -> Result<&'static str> {
    let mut blocks = GUIDE.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    blocks.nth(position).with_context(|| format!("the guide has too few {language} blocks"))
}

async fn prepare(fleet: &ProcessFleet, postgres: &Postgres) -> Result<()> {
    for line in block("sh", 0)?.lines() {
        match line.strip_prefix("revoqctl ").map(|line| line.split_once(" > ").ok_or(line)) {
            None => ensure!(line == format!("pip install mq-bridge=={VERSION}"), "{line}"),
            Some(Ok((line, file))) => {
                std::fs::write(fleet.directory().join(file), stdout(fleet, line).await?)?;
            }
            Some(Err(line)) => drop(stdout(fleet, line).await?),
        }
    }
    postgres.query(block("sql", 0)?).await?;
    let script = block("python", 0)?;
    let shown = "db.example.com/iot";
    ensure!(script.contains(shown), "the guide no longer has {shown}");
    let script = script.replace(shown, &format!("{}/postgres", postgres.address));
    Ok(std::fs::write(fleet.directory().join("connector.py"), script)?)
}

/// Each payload ends in NUL, which a text column would reject.
async fn publish(client: &mut MqttTestClient, numbers: Range<u32>) -> Result<()> {
    for n in numbers {
        client.publish(&format!("devices/sensor/{}", n % 7), &format!("{n}\0")).await?;
        client.expect_puback().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_gets_every_message_despite_a_killed_node_and_a_restart() -> Result<()> {
    let broker_environment = vec![("REVOQ_BROKER_TLS_NAMES", "localhost,127.0.0.1")];
    let config = FleetConfig { is_on_loopback: true, broker_environment, ..FleetConfig::sized(1, 2) };
    let fleet = ProcessFleet::start(config).await?;
    fleet.set("sessions", "replicated").await?;
    fleet.wait_message_log().await?;
    let mut postgres = Postgres::create().await?;
    prepare(&fleet, &postgres).await?;
    let mut connectors = Vec::new();
    for (n, line) in block("sh", 1)?.lines().enumerate() {
        connectors.push(Connector::start(fleet.directory(), line, fleet.broker(n)).await?);
    }
    ensure!(connectors.len() == 2, "the guide no longer starts two connectors");
    let mut sensor = fleet.connect(1, &fleet.issue("sensor").await?, "sensor").await?;
    publish(&mut sensor, 0..100).await?;
    postgres.expect(0..100).await?;

    // A paused connector acknowledges nothing, so its node dies with deliveries in flight.
    connectors[0].pause()?;
    publish(&mut sensor, 100..400).await?;
    fleet.broker_process(0).kill().await?;
    tokio::try_join!(publish(&mut sensor, 400..600), postgres.stop())?;
    publish(&mut sensor, 600..700).await?;
    tokio::try_join!(publish(&mut sensor, 700..900), postgres.start())?;
    postgres.expect(0..900).await?;
    postgres.stop().await
}
