//! The brokers of the migration guide, and a shell that runs its commands with their addresses.

use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;

use anyhow::{Context, Result, ensure};
use revoq_tests::fleet::BROKER_SECRET;
use revoq_tests::hosts::proxies::reserve_port;
use revoq_tests::process::{binary, run_with};
use revoq_tests::{ProcessFleet, mqtt, until};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::client::SiteClient;
use crate::bridges::mosquitto::{Mosquitto, PASSWORD, write_leaf};
use crate::bridges::peer::Login;
use crate::bridges::{TIMEOUT, fleet_config};

const GUIDE: &str = include_str!("../../../../docs/guides/migration.md");
const ACL: &str = "pattern write telemetry/%u\npattern write status/%u\npattern read commands/%u\n\
                   user backend\ntopic read telemetry/#\ntopic write commands/#\n";

/// The guide's shell blocks. The second and third define variables, for passwords and for certificates.
pub(super) fn blocks() -> Vec<&'static str> {
    GUIDE.split("```").filter_map(|block| block.strip_prefix("sh\n")).collect()
}

pub(super) struct Site {
    pub(super) mosquitto: Mosquitto,
    pub(super) nodes: Vec<Child>,
    pub(super) fleet: ProcessFleet,
    pub(super) login: Login,
    old: SocketAddr,
    /// The guide's commands use the second node, so that the first can be killed.
    new: [SocketAddr; 2],
    _ports: [UnixDatagram; 2],
}

impl Site {
    /// Starts mosquitto, and three replicas without broker nodes.
    pub(super) async fn start(users: &[&str], login: Login) -> Result<Site> {
        let fleet = ProcessFleet::start(fleet_config(3, 0)).await?;
        let mut mosquitto = Mosquitto::install(fleet.directory(), users, ACL).await?;
        let mutual = "cafile ca.pem\nrequire_certificate true\nuse_identity_as_username true";
        let old = mosquitto.add_tls_listener(if login == Login::Password { "" } else { mutual }).await?;
        mosquitto.configure("")?;
        mosquitto.start().await?;
        for (name, serial) in [("bridge", 1), ("backend", 2)] {
            write_leaf(fleet.directory(), name, &mosquitto.root.leaf(name, serial)?)?;
        }
        std::fs::write(fleet.directory().join("bridge.password"), "")?;
        let first = reserve_port().await?;
        let second = reserve_port().await?;
        let new = [first.0, second.0];
        Ok(Site { mosquitto, nodes: Vec::new(), fleet, login, old, new, _ports: [first.1, second.1] })
    }

    /// Returns a client with its credentials.
    pub(super) fn client(
        &self,
        name: &str,
        serial: u64,
        filter: String,
        topics: Vec<String>,
    ) -> Result<SiteClient> {
        let root = &self.mosquitto.root;
        let has_certificate = self.login == Login::Certificate;
        let leaf = has_certificate.then(|| root.leaf(name, serial)).transpose()?;
        Ok(SiteClient::new(
            name,
            mqtt::tls(&root.chain[0], leaf.as_ref(), rustls::ALL_VERSIONS)?,
            filter,
            topics,
        ))
    }

    pub(super) fn old(&self) -> &[SocketAddr] {
        std::slice::from_ref(&self.old)
    }

    pub(super) fn nodes(&self) -> &[SocketAddr] {
        &self.new
    }

    /// Starts the broker nodes with the file that the import wrote.
    pub(super) async fn start_nodes(&mut self) -> Result<()> {
        let directory = self.fleet.directory();
        let written = std::fs::read_to_string(directory.join("broker.toml"))?;
        for (n, address) in self.new.iter().enumerate() {
            let name = format!("node-{n}");
            let file = format!("node-{n}.toml");
            let adapted = written.replace(&self.old.to_string(), &address.to_string());
            std::fs::write(directory.join(&file), adapted)?;
            let mut command = Command::new(binary("revoq-broker")?);
            command.args(["--config", &file, "--control-plane", &self.fleet.bundle().endpoints.join(",")]);
            command.args(["--name", &name, "--http-listen", "off", "--mesh-listen", "127.0.0.1:0"]);
            command.env("REVOQ_BROKER_JOIN_SECRET", BROKER_SECRET).current_dir(directory);
            let mut check = Command::new(command.as_std().get_program());
            check.args(command.as_std().get_args()).arg("--check").current_dir(directory);
            let checked = run_with(check.env("REVOQ_BROKER_JOIN_SECRET", BROKER_SECRET)).await?;
            ensure!(checked.code == 0, "{checked:?}");
            self.nodes.push(command.kill_on_drop(true).spawn()?);
            until("the node listens", TIMEOUT, || async { Ok(TcpStream::connect(*address).await.ok()) })
                .await?;
        }
        Ok(())
    }

    /// Runs commands in bash, and returns their output.
    pub(super) async fn run(&self, commands: &str) -> Result<String> {
        let old = self.old.port();
        let new = self.new[1].port();
        let variables = blocks()[1..=2 - usize::from(self.login == Login::Password)].concat();
        let script = format!("set -eo pipefail\nPATH=$BINARIES:$PATH\n{variables}{commands}")
            .replace("old.example.com -p 8883", &format!("localhost -p {old}"))
            .replace("old.example.com:8883", &format!("localhost:{old}"))
            .replace("new.example.com -p 8883", &format!("localhost -p {new}"))
            .replace("192.0.2.10", "127.0.0.1")
            .replace("/etc/mosquitto/", "");
        ensure!(!script.contains("example.com") && !script.contains("/etc"), "not adapted: {script}");
        // `timeout` signals its whole process group, so no client outlives a hung script.
        let mut command = Command::new("timeout");
        command.args(["90", "bash", "-c", &script]).current_dir(self.fleet.directory());
        command.env("BINARIES", binary("revoqctl")?.parent().context("a directory")?);
        command.env("HOME", self.fleet.directory()).env("REVOQ_CONTEXT", self.fleet.bundle_path());
        let done = run_with(command.env("BACKEND_PASSWORD", PASSWORD)).await?;
        ensure!(done.code == 0, "{commands}: {done:?}");
        Ok(done.out)
    }

    /// Like [`Self::run`], for MQTT clients, which a broker node may reject during an election.
    pub(super) async fn run_clients(&self, commands: &str) -> Result<String> {
        let attempt =
            || async { Ok(self.run(commands).await.inspect_err(|error| eprintln!("{error}")).ok()) };
        until(commands, TIMEOUT, attempt).await
    }
}
