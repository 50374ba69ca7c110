//! A mosquitto process with its files.

use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rcgen::SanType;
use revoq_credentials::pem;
use revoq_tests::external::ExternalAuthority;
use revoq_tests::hosts::proxies::reserve_port;
use revoq_tests::process::run;
use revoq_tests::{LeafCertificate, until};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::TIMEOUT;

/// The password of every user.
pub(super) const PASSWORD: &str = "pencil";

/// Writes `NAME.pem` and `NAME.key`.
pub(super) fn write_leaf(directory: &Path, name: &str, leaf: &LeafCertificate) -> Result<()> {
    std::fs::write(directory.join(format!("{name}.pem")), pem::encode_certificates(&leaf.chain))?;
    let key = pem::encode(pem::PRIVATE_KEY, leaf.key.secret_der());
    Ok(std::fs::write(directory.join(format!("{name}.key")), key)?)
}

/// The process is killed on drop.
pub(super) struct Mosquitto {
    pub(super) root: ExternalAuthority,
    directory: PathBuf,
    process: Option<Child>,
    configuration: String,
    ports: Vec<UnixDatagram>,
}

impl Mosquitto {
    /// Writes `ca.pem`, the server's certificate, `passwd` and `acl`.
    pub(super) async fn install(directory: &Path, users: &[&str], acl: &str) -> Result<Mosquitto> {
        let root = ExternalAuthority::root("root")?;
        let name = SanType::DnsName("localhost".try_into()?);
        let server = root.leaf_with("server", |params| params.subject_alt_names.push(name))?;
        write_leaf(directory, "server", &server)?;
        std::fs::write(directory.join("ca.pem"), root.pem())?;
        std::fs::write(directory.join("acl"), acl)?;
        let logins: Vec<_> = users.iter().map(|user| format!("{user}:{PASSWORD}\n")).collect();
        std::fs::write(directory.join("passwd"), logins.concat())?;
        let done = run("mosquitto_passwd", [PathBuf::from("-U"), directory.join("passwd")]).await?;
        ensure!(done.code == 0, "{done:?}");
        let configuration =
            "user root\nset_tcp_nodelay true\npersistence true\npassword_file passwd\nacl_file acl\n"
                .to_owned();
        Ok(Mosquitto {
            root,
            directory: directory.to_owned(),
            process: None,
            configuration,
            ports: Vec::new(),
        })
    }

    pub(super) async fn add_tls_listener(&mut self, lines: &str) -> Result<SocketAddr> {
        let (address, reservation) = reserve_port().await?;
        self.ports.push(reservation);
        self.configuration += &format!(
            "listener {} 127.0.0.1\ncertfile server.pem\nkeyfile server.key\n{lines}\n",
            address.port()
        );
        Ok(address)
    }

    /// Writes `mosquitto.conf` with these additional lines.
    pub(super) fn configure(&self, lines: &str) -> Result<()> {
        Ok(std::fs::write(self.directory.join("mosquitto.conf"), format!("{}{lines}\n", self.configuration))?)
    }

    pub(super) async fn start(&mut self) -> Result<()> {
        let mut command = Command::new("mosquitto");
        command.args(["-c", "mosquitto.conf"]).current_dir(&self.directory).kill_on_drop(true);
        self.process = Some(command.stderr(File::create(self.directory.join("mosquitto.log"))?).spawn()?);
        let is_running = || async { Ok(self.log().contains(" running\n").then_some(())) };
        until("mosquitto runs", TIMEOUT, is_running).await.with_context(|| self.log())
    }

    /// Stops the process, which saves its sessions and messages.
    pub(super) async fn stop(&mut self) -> Result<()> {
        // mosquitto loses a signal that arrives between the log line "running" and its main loop.
        loop {
            self.signal(Signal::TERM)?;
            let exit = self.process.as_mut().context("mosquitto is not running")?.wait();
            if let Ok(status) = tokio::time::timeout(Duration::from_secs(1), exit).await {
                return Ok(status.map(drop)?);
            }
        }
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        let id = self.process.as_ref().and_then(Child::id).context("mosquitto is not running")?;
        Ok(kill_process(Pid::from_raw(id.try_into()?).context("a process ID")?, signal)?)
    }

    /// The log since the last start.
    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(self.directory.join("mosquitto.log")).unwrap_or_default()
    }
}

impl Drop for Mosquitto {
    fn drop(&mut self) {
        eprintln!("--- mosquitto\n{:.6000}", self.log());
    }
}
