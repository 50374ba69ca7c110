//! The program as its users run it.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_proto::client::{Options, Tls, endpoint};
use revoq_proto::context::Bundle;
use revoq_proto::v1::SetSettingRequest;
use revoq_proto::v1::settings_client::SettingsClient;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A `revoq-local` process that is ready for clients. The process is killed on drop.
struct LocalClusterProcess {
    child: Child,
    folder: TempDir,
    /// The lines of the ready file, each as a name and an address or path.
    ready: Vec<(String, String)>,
}

impl LocalClusterProcess {
    /// Starts `revoq-local` with these arguments, after passing `limit` to the shell's `ulimit`.
    async fn start(folder: TempDir, limit: &str, arguments: &[&str]) -> Result<LocalClusterProcess> {
        let at = |name: &str| folder.path().join(name);
        let log = File::create(at("log"))?;
        let child = Command::new("sh")
            .args(["-c", &format!("ulimit {limit}; exec \"$@\""), "sh", env!("CARGO_BIN_EXE_revoq-local")])
            .args([Path::new("--free-ports"), Path::new("--data"), &at("data")])
            .args([Path::new("--ready-file"), &at("ready")])
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let mut program = LocalClusterProcess { child, folder, ready: Vec::new() };
        let deadline = Instant::now() + TIMEOUT;
        while program.ready.is_empty() {
            ensure!(program.is_running()? && Instant::now() < deadline, "{}", program.log());
            sleep(Duration::from_millis(20)).await;
            let lines = std::fs::read_to_string(program.folder.path().join("ready")).unwrap_or_default();
            let fields = lines.lines().filter_map(|line| line.split_once(' '));
            program.ready = fields.map(|(what, at)| (what.to_owned(), at.to_owned())).collect();
        }
        Ok(program)
    }

    fn is_running(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_none())
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    fn at(&self, what: &str) -> Result<&str> {
        let found = self.ready.iter().find(|(kind, _)| kind == what).map(|(_, at)| at.as_str());
        found.with_context(|| format!("{what} is not in {:?}", self.ready))
    }

    /// Changes a setting over a new connection, as the first administrator.
    async fn set(&self, key: &str, value: &str) -> Result<()> {
        let bundle = Bundle::parse(&std::fs::read_to_string(PathBuf::from(self.at("context")?))?)?;
        let tls = Tls::Mutual(bundle.identity());
        let channel = endpoint(&bundle.endpoints[0], &tls, Options::default())?.connect_lazy();
        let request = SetSettingRequest { key: key.to_owned(), value: value.to_owned(), before: None };
        SettingsClient::new(channel).set(request).await?;
        Ok(())
    }
}

impl Drop for LocalClusterProcess {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn get(address: &str, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes())
        .await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

#[tokio::test]
async fn idle_clients_leave_the_store_and_the_administrator_their_files() -> Result<()> {
    let mut program = LocalClusterProcess::start(TempDir::new()?, "-n 256", &[]).await?;
    let mut idle = Vec::new();
    for _ in 0..300 {
        idle.push(TcpStream::connect(program.at("tls")?).await?);
    }
    // The store looks after its files each second.
    for round in 1..=20 {
        program.set("cut_deadline", &format!("{round}s")).await.with_context(|| program.log())?;
        sleep(Duration::from_millis(200)).await;
    }
    ensure!(program.is_running()?, "{}", program.log());
    let metrics = get(program.at("http")?, "/metrics").await?;
    let refused =
        metrics.lines().find(|line| line.contains("limit_refusals") && line.contains("descriptors"));
    let refused: u64 =
        refused.and_then(|line| line.split(' ').nth(1)).context("the limit's counter")?.parse()?;
    ensure!(refused > 0, "{metrics}");
    // A new client replaces an idle one, and so gets a response: here an alert for its empty ClientHello.
    let mut newest = TcpStream::connect(program.at("tls")?).await?;
    newest.write_all(b"\x16\x03\x01\0\x04\x01\0\0\0").await?;
    ensure!(timeout(TIMEOUT, newest.read_u8()).await?? == 0x15);
    Ok(())
}

#[tokio::test]
async fn no_fence_waits_for_the_broker_nodes_of_a_crashed_process() -> Result<()> {
    use revoq_proto::v1::credentials_client::CredentialsClient;
    use revoq_proto::v1::{FenceNode, FenceRequest, FenceState};

    let mut crashed = LocalClusterProcess::start(TempDir::new()?, "-n 1024", &["--brokers", "2"]).await?;
    let folder = std::mem::replace(&mut crashed.folder, TempDir::new()?);
    drop(crashed);
    std::fs::remove_file(folder.path().join("ready"))?;
    let program = LocalClusterProcess::start(folder, "-n 1024", &[]).await?;

    let bundle = Bundle::parse(&std::fs::read_to_string(program.at("context")?)?)?;
    let tls = Tls::Mutual(bundle.identity());
    let channel = endpoint(&bundle.endpoints[0], &tls, Options::default())?.connect_lazy();
    let request = SetSettingRequest { key: "cut_deadline".to_owned(), value: "3s".to_owned(), before: None };
    let revision = SettingsClient::new(channel.clone()).set(request).await?.into_inner().revision;
    let mut updates = CredentialsClient::new(channel).fence(FenceRequest { revision }).await?.into_inner();
    // The default grace period is five minutes.
    let nodes = loop {
        let update = timeout(TIMEOUT, updates.message()).await.with_context(|| program.log())??;
        let update = update.context("the fence ended early")?;
        if update.complete {
            break update.nodes;
        }
    };
    let running: Vec<_> = nodes.iter().filter(|node| !node.exited).map(FenceNode::state).collect();
    ensure!(running == [FenceState::Confirmed], "{nodes:#?}");
    Ok(())
}

/// Connects over TCP as an MQTT 3.1.1 client without credentials, and returns the CONNACK return code.
async fn connect(address: &str) -> Result<u8> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"\x10\x0d\0\x04MQTT\x04\x02\0\x3c\0\x01a").await?;
    let mut answer = [0; 4];
    timeout(TIMEOUT, stream.read_exact(&mut answer)).await??;
    ensure!(answer[..3] == [0x20, 2, 0], "no CONNACK: {answer:?}");
    Ok(answer[3])
}

#[tokio::test]
async fn the_files_of_both_programs_say_what_is_served() -> Result<()> {
    let folder = TempDir::new()?;
    let write = |name: &str, text: &str| -> Result<String> {
        let path = folder.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    let broker = write(
        "broker.toml",
        "ws_listen = '127.0.0.1:0'\nquic_listen = '127.0.0.1:0'\nconnections_max = 9\n",
    )?;
    let control = write("control.toml", "cluster = 'attic'\nweb_listen = '127.0.0.1:0'\n")?;
    let arguments = ["--tcp", "--brokers", "2", "--broker-config", &broker, "--control-config", &control];
    let program = LocalClusterProcess::start(folder, "-n 1024", &arguments).await?;
    let kinds: Vec<&str> = program.ready.iter().map(|(kind, _)| kind.as_str()).collect();
    let each = ["tls", "tcp", "ws", "quic", "http"];
    ensure!(kinds == [&["grpc", "console"][..], &each, &each, &["context"]].concat(), "{kinds:?}");
    for (kind, address) in
        program.ready.iter().filter(|(kind, _)| ["console", "tls", "tcp", "ws"].contains(&kind.as_str()))
    {
        let address: SocketAddr = address.parse()?;
        drop(TcpStream::connect(address).await.with_context(|| format!("{kind} at {address}"))?);
    }
    let bundle = std::fs::read_to_string(program.at("context")?)?;
    ensure!(bundle.contains("attic"), "the cluster has the name of the file");

    // The startup message explains how to accept clients without a certificate.
    ensure!(program.log().contains("revoqctl setting set client_certificate optional"), "{}", program.log());
    ensure!(connect(program.at("tcp")?).await? == 5, "without a certificate");
    ensure!(program.log().contains("devices/ITS-NAME/#") && program.log().contains("policy apply allow-all"));
    program.set("anonymous", "allow").await?;
    program.set("client_certificate", "optional").await?;
    let deadline = Instant::now() + TIMEOUT;
    while connect(program.at("tcp")?).await.ok() != Some(0) {
        ensure!(Instant::now() < deadline, "{}", program.log());
        sleep(Duration::from_millis(20)).await;
    }
    let mut held = JoinSet::new();
    for _ in 0..10 {
        let mut client = TcpStream::connect(program.at("tcp")?).await?;
        held.spawn(async move { client.read(&mut [0]).await });
    }
    // One connection is closed because of the limit. It is not always the last connection, because
    // several threads accept connections.
    let ended = timeout(TIMEOUT, held.join_next()).await.context("the file permits nine")?;
    ensure!(!matches!(ended, Some(Ok(Ok(1)))), "the broker sends nothing");
    let metrics = get(program.at("http")?, "/metrics").await?;
    ensure!(
        metrics.lines().any(|line| line.contains("limit_refusals_total{") && !line.ends_with(" 0")),
        "{metrics}"
    );
    Ok(())
}

#[test]
fn a_file_that_names_the_node_is_refused() -> Result<()> {
    let folder = TempDir::new()?;
    let file = folder.path().join("broker.toml");
    std::fs::write(&file, "name = 'broker-7'\n")?;
    let program = Command::new(env!("CARGO_BIN_EXE_revoq-local"))
        .args([Path::new("--data"), &folder.path().join("data"), Path::new("--broker-config"), &file])
        .output()?;
    let said = String::from_utf8_lossy(&program.stderr).into_owned();
    ensure!(!program.status.success() && said.contains("name: revoq-local sets this itself"), "{said}");
    Ok(())
}
