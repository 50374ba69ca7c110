//! Clients behind real proxies, in a real browser, on slow links, and with the TLS stacks of small devices.

mod browser;
mod handshakes;
mod names;
mod proxies;
mod slow_link;
mod stacks;
mod tpm;

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use revoq_proto::v1;
use revoq_proto::v1::cluster_client::ClusterClient;
use revoq_tests::process::{binary, node};
use revoq_tests::{InProcessTestCluster, http, until};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

const TIMEOUT: Duration = Duration::from_secs(60);
const HTTP_PORT: u16 = 7480;

/// Returns a loopback address that no other test uses, so that its ports can be fixed.
fn private_address() -> Ipv4Addr {
    Ipv4Addr::new(127, rand::random_range(1..255), rand::random(), rand::random_range(1..255))
}

/// A broker process with a configuration file, and one replica.
struct ConfiguredBroker {
    process: Child,
    lab: InProcessTestCluster,
    address: Ipv4Addr,
    /// Holds `root.pem`, and `chain.pem` and `key.pem` of a device.
    files: PathBuf,
}

impl ConfiguredBroker {
    /// In `config`, 0.0.0.0 is replaced by the broker's address.
    async fn start(client_certificate: &str, config: &str) -> Result<ConfiguredBroker> {
        let lab = InProcessTestCluster::start(1, 0).await?;
        let address = private_address();
        lab.set("client_certificate", client_certificate).await?;
        let files = lab.write_pem(&lab.issue("device").await?)?;
        let request = v1::CreateJoinTokenRequest { kind: v1::NodeKind::Broker.into(), uses: 1, ttl_ms: 0 };
        let token = ClusterClient::new(lab.channel(0)?).create_join_token(request).await?.into_inner().token;
        std::fs::write(files.join("broker.toml"), config.replace("0.0.0.0", &address.to_string()))?;
        let mut command = Command::new(binary("revoq-broker")?);
        let log = File::create(files.join("broker.log"))?;
        command.args([
            "--name",
            "broker",
            "--control-plane",
            &lab.replica(0).to_string(),
            "--mesh-listen",
            "off",
        ]);
        command.args([
            "--tls-names",
            "localhost",
            "--http-listen",
            &format!("{address}:{HTTP_PORT}"),
            "--config",
        ]);
        command.arg(files.join("broker.toml")).env("REVOQ_BROKER_JOIN_TOKEN", token);
        let process = command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true).spawn()?;
        let broker = ConfiguredBroker { process, lab, address, files };
        let is_ready =
            || async { Ok(broker.page("/readyz").await.ok().filter(|(status, _)| *status == 200)) };
        until("the broker node is ready", TIMEOUT, is_ready).await.with_context(|| broker.log())?;
        Ok(broker)
    }

    /// RocksDB can abort a process that exits while a replica is running.
    async fn stop(self) -> Result<()> {
        self.lab.cluster.shutdown().await;
        Ok(())
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.process.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        Ok(kill_process(pid.context("the broker node has exited")?, signal)?)
    }

    fn at(&self, port: u16) -> SocketAddr {
        (self.address, port).into()
    }

    async fn page(&self, path: &str) -> Result<(u16, String)> {
        http::get(self.at(HTTP_PORT), path).await
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.files.join("broker.log")).unwrap_or_default()
    }

    async fn refused(&self) -> Result<String> {
        self.lab.revoqctl_ok(&["session", "refused", "--output", "json"]).await
    }

    /// Waits until both `session refused` and the log name this cause.
    async fn expect_refused(&self, cause: &str) -> Result<()> {
        let is_named = || async {
            Ok((self.refused().await?.contains(cause) && self.log().contains(cause)).then_some(()))
        };
        until(&format!("{cause:?} is reported"), TIMEOUT, is_named).await.with_context(|| self.log())
    }

    /// Returns `mosquitto_pub` or `mosquitto_sub` with the device's certificate.
    fn mosquitto(&self, program: &str, address: SocketAddr) -> Command {
        let mut command = Command::new(program);
        command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string(), "--insecure"]);
        for (option, file) in [("--cafile", "root.pem"), ("--cert", "chain.pem"), ("--key", "key.pem")] {
            command.arg(option).arg(self.files.join(file));
        }
        command
    }
}

/// Returns Node.js with a script of `tests/clients`.
fn node_script(name: &str) -> Result<Command> {
    let mut command = node()?;
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name));
    Ok(command)
}
