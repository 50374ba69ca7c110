//! The broker at the other end of a bridge.

use anyhow::Result;
use revoq_mqtt::Version;
use revoq_tests::fleet::BROKER_SECRET;
use revoq_tests::scram::set_password;
use revoq_tests::{ProcessFleet, mqtt};
use rustix::process::Signal;
use tempfile::TempDir;

use super::clients::Endpoint;
use super::mosquitto::{Mosquitto, PASSWORD, write_leaf};
use super::{TIMEOUT, succeed};

/// The peer denies publishing below `denied`, and allows everything else.
const ACL: &str = "pattern deny denied/#\npattern readwrite #\n";
pub(super) const POLICY: &str = "allow connect\ndeny publish,subscribe denied/#\nallow publish,subscribe #\n";
const LARGE_QUEUES: &str = "max_queued_messages 1000000";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum PeerKind {
    Mosquitto,
    Revoq,
}

/// The credential that the bridge presents over TLS.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Login {
    Certificate,
    Password,
}

pub(super) enum Server {
    Mosquitto(Box<Mosquitto>),
    Revoq(Box<ProcessFleet>),
}

pub(super) struct Peer {
    pub(super) server: Server,
    pub(super) version: Version,
    pub(super) login: Login,
    /// The listener for the test's own clients.
    pub(super) endpoint: Endpoint,
    /// The port for the bridge.
    pub(super) port: u16,
    directory: TempDir,
}

impl Peer {
    pub(super) async fn start(kind: PeerKind, version: Version, login: Login) -> Result<Peer> {
        let directory = TempDir::new()?;
        let path = directory.path();
        std::fs::write(path.join("bridge.password"), format!("{PASSWORD}\n"))?;
        let (server, address, endpoint) = if kind == PeerKind::Mosquitto {
            let mut mosquitto = Mosquitto::install(path, &["bridge"], ACL).await?;
            let mutual = "cafile ca.pem\nrequire_certificate true\nuse_identity_as_username true";
            let address = mosquitto.add_tls_listener(mutual).await?;
            let for_bridge =
                mosquitto.add_tls_listener(if login == Login::Password { "" } else { mutual }).await?;
            mosquitto.configure(LARGE_QUEUES)?;
            mosquitto.start().await?;
            let root = &mosquitto.root;
            write_leaf(path, "bridge", &root.leaf("bridge", 1)?)?;
            let tls = mqtt::tls(&root.chain[0], Some(&root.leaf("tester", 2)?), rustls::ALL_VERSIONS)?;
            (Server::Mosquitto(Box::new(mosquitto)), for_bridge, Endpoint { address, tls })
        } else {
            let (fleet, endpoint) = super::start(1, 1).await?;
            std::fs::write(path.join("ca.pem"), &fleet.bundle().authority)?;
            write_leaf(path, "bridge", &fleet.issue("bridge").await?.leaf)?;
            if login == Login::Password {
                fleet.set("anonymous", "refuse").await?;
                fleet.set("client_certificate", "optional").await?;
                set_password(&fleet, "bridge", "bridge", PASSWORD).await?;
            }
            std::fs::write(fleet.directory().join("policy"), POLICY)?;
            succeed(&fleet, "policy apply peer policy --all --wait").await?;
            (Server::Revoq(Box::new(fleet)), endpoint.address, endpoint)
        };
        Ok(Peer { server, version, login, endpoint, port: address.port(), directory })
    }

    /// The options of `bridge create` that connect to this peer.
    pub(super) fn options(&self) -> String {
        let port = self.port;
        let files = self.directory.path().display();
        let protocol = if self.version.is_v5() { "5" } else { "3.1.1" };
        let login = match self.login {
            Login::Certificate => format!("--certificate {files}/bridge.pem --key {files}/bridge.key"),
            Login::Password => format!("--username bridge --password-file {files}/bridge.password"),
        };
        format!("--url mqtts://localhost:{port} --protocol {protocol} --ca {files}/ca.pem {login}")
    }

    /// The directory of the files in [`Self::options`].
    pub(super) fn directory(&self) -> &std::path::Path {
        self.directory.path()
    }

    /// Stops the peer, which keeps its sessions and retained messages.
    pub(super) async fn stop(&mut self) -> Result<()> {
        match &mut self.server {
            Server::Mosquitto(mosquitto) => mosquitto.stop().await,
            Server::Revoq(fleet) => fleet.broker_process(0).terminate(TIMEOUT).await.map(drop),
        }
    }

    pub(super) async fn restart(&mut self) -> Result<()> {
        self.restart_with("", &[]).await
    }

    /// Starts the stopped peer, with `lines` if it is mosquitto and with `variables` if it is Revoq.
    pub(super) async fn restart_with(&mut self, lines: &str, variables: &[(&str, &str)]) -> Result<()> {
        match &mut self.server {
            Server::Mosquitto(mosquitto) => {
                mosquitto.configure(&format!("{LARGE_QUEUES}\n{lines}"))?;
                mosquitto.start().await
            }
            Server::Revoq(fleet) => {
                let variables = [variables, &[("REVOQ_BROKER_JOIN_SECRET", BROKER_SECRET)]].concat();
                fleet.start_broker_with(0, &variables).await?;
                fleet.broker_ready(0, TIMEOUT).await
            }
        }
    }

    /// A frozen peer keeps its connections open, but reads nothing.
    pub(super) async fn set_frozen(&self, is_frozen: bool) -> Result<()> {
        match &self.server {
            Server::Mosquitto(mosquitto) => {
                mosquitto.signal(if is_frozen { Signal::STOP } else { Signal::CONT })
            }
            Server::Revoq(fleet) if is_frozen => fleet.broker_process(0).pause().await,
            Server::Revoq(fleet) => fleet.broker_process(0).resume().await,
        }
    }

    pub(super) async fn is_connected(&self, client_id: &str) -> Result<bool> {
        Ok(match &self.server {
            Server::Mosquitto(mosquitto) => {
                let log = mosquitto.log();
                log.lines().rfind(|line| line.contains(client_id)).is_some_and(|line| line.contains(": New "))
            }
            Server::Revoq(fleet) => {
                succeed(fleet, "session list --output json").await?.out.contains(client_id)
            }
        })
    }
}
