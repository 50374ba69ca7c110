//! Unmodified third-party clients (mosquitto, paho for Python and C, rumqttc, mqtt.js and aioquic), with
//! certificates from various sources.

mod bridge;
mod firmware;
mod messages;
mod mqttjs;
mod nodes;
mod paho_c;
mod payloads;
mod quic;
mod reconnect;
mod rumqttc;
mod telemetry;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_broker::ListenerKind;
use revoq_proto::v1::Transition;
use revoq_proto::v1::selector::Selector;
use revoq_tests::process::{OutputFollower, paho_broker_tests, python, run};
use revoq_tests::{ClusterAccess, InProcessTestCluster};
use tokio::process::Command;

const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);
/// A packet size limit that allows payloads of 16 MiB.
const PACKET_SIZE_MAX: &str = "20971520";

/// The paths of a device's PEM certificate chain and private key.
struct DevicePemFiles {
    chain: PathBuf,
    key: PathBuf,
}

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

/// Whether the listener uses TLS over TCP, so that the client needs the device's certificate files.
fn is_secure(kind: ListenerKind) -> bool {
    matches!(kind, ListenerKind::Tls | ListenerKind::SecureWebSocket)
}

/// The URL path for a listener of this kind.
fn url_path(kind: ListenerKind) -> &'static str {
    match kind {
        ListenerKind::WebSocket | ListenerKind::SecureWebSocket => "/mqtt",
        ListenerKind::Tcp | ListenerKind::Tls | ListenerKind::Quic => "",
    }
}

fn write_root_certificate(lab: &ClusterAccess) -> Result<PathBuf> {
    let path = lab.directory().join("root.pem");
    std::fs::write(&path, &lab.bundle().authority)?;
    Ok(path)
}

fn mosquitto(
    program: &str,
    lab: &InProcessTestCluster,
    files: Option<&DevicePemFiles>,
    version: &str,
) -> Result<Command> {
    mosquitto_at(0, program, lab, files, version)
}

fn mosquitto_at(
    node: usize,
    program: &str,
    lab: &InProcessTestCluster,
    files: Option<&DevicePemFiles>,
    version: &str,
) -> Result<Command> {
    let mut command = Command::new(program);
    let port = lab.broker(node).port().to_string();
    command
        .args(["-V", version, "-h", "localhost", "-p", &port, "--cafile"])
        .arg(write_root_certificate(lab)?);
    if let Some(files) = files {
        command.arg("--cert").arg(&files.chain).arg("--key").arg(&files.key);
    }
    Ok(command)
}

/// Checks that `mosquitto_sub` receives a message from `mosquitto_pub` when both use `files`.
async fn check_mosquitto(
    lab: &InProcessTestCluster,
    files: Option<&DevicePemFiles>,
    version: &str,
) -> Result<()> {
    let topic = format!("mosquitto/{version}");
    // `stdbuf` makes the debug lines on standard output, including the one for SUBACK, appear immediately.
    let mut subscriber = Command::new("stdbuf");
    let inner = mosquitto("mosquitto_sub", lab, files, version)?;
    subscriber.arg("-oL").arg(inner.as_std().get_program()).args(inner.as_std().get_args());
    subscriber.args(["-d", "-i", "sub", "-q", "1", "-t", &topic]);
    let mut subscriber = OutputFollower::start(&mut subscriber)?;
    subscriber.wait_for_line("Subscribed", OUTPUT_TIMEOUT).await?;
    let mut publisher = mosquitto("mosquitto_pub", lab, files, version)?;
    publisher.args(["-i", "pub", "-q", "1", "-t", &topic, "-m", "hello"]);
    let done = revoq_tests::process::run_with(&mut publisher).await?;
    ensure!(done.code == 0, "{done:?}");
    subscriber.wait_for_line("hello", OUTPUT_TIMEOUT).await?;
    Ok(())
}

/// Checks that a paho client receives its own message.
async fn check_paho(
    lab: &InProcessTestCluster,
    files: Option<&DevicePemFiles>,
    paho: &str,
    version: &str,
) -> Result<()> {
    let mut command = paho_client(lab, files, paho, version)?;
    command.args(["--subscribe", "paho/#", "--publish", "paho/1", "hello"]);
    let mut process = OutputFollower::start(&mut command)?;
    process.wait_for_line("\"connected\", \"code\": 0", OUTPUT_TIMEOUT).await?;
    process.wait_for_line("\"message\"", OUTPUT_TIMEOUT).await?;
    Ok(())
}

fn paho_client(
    lab: &InProcessTestCluster,
    files: Option<&DevicePemFiles>,
    paho: &str,
    version: &str,
) -> Result<Command> {
    paho_script(lab, "device.py", lab.broker(0), files, paho, version)
}

/// Builds the command that runs the paho script `name` against the listener at `address`.
fn paho_script(
    lab: &InProcessTestCluster,
    name: &str,
    address: SocketAddr,
    files: Option<&DevicePemFiles>,
    paho: &str,
    version: &str,
) -> Result<Command> {
    let mut command = Command::new(python(paho)?);
    command.arg(script(name)).arg(address.port().to_string()).arg(write_root_certificate(lab)?);
    command.args(["--version", version]);
    if let Some(files) = files {
        command.arg("--cert").arg(&files.chain).arg("--key").arg(&files.key);
    }
    Ok(command)
}

async fn openssl(arguments: &[&str], directory: &Path) -> Result<()> {
    let mut command = Command::new("openssl");
    let done = revoq_tests::process::run_with(command.args(arguments).current_dir(directory)).await?;
    ensure!(done.code == 0, "openssl {arguments:?}: {done:?}");
    Ok(())
}

async fn check_all_clients(lab: &InProcessTestCluster, files: Option<&DevicePemFiles>) -> Result<()> {
    for version in ["mqttv311", "mqttv5"] {
        check_mosquitto(lab, files, version).await.with_context(|| version.to_owned())?;
    }
    for (paho, version) in [("1.6.1", "3"), ("1.6.1", "5"), ("2.1.0", "3"), ("2.1.0", "5")] {
        check_paho(lab, files, paho, version)
            .await
            .with_context(|| format!("paho {paho}, MQTT {version}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_way_tls() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "off").await?;
    check_all_clients(&lab, None).await?;
    lab.set("client_certificate", "optional").await?;
    check_mosquitto(&lab, None, "mqttv5").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

/// With and without TLS, sends a message of a few bytes and one that spans many frames.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paho_over_websockets() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    let device = lab.issue("browser").await?;
    let directory = lab.write_pem(&device)?;
    let files = DevicePemFiles { chain: directory.join("chain.pem"), key: directory.join("key.pem") };
    let plain = ListenerKind::WebSocket;
    let secure = ListenerKind::SecureWebSocket;
    let long = "long ".repeat(20_000);
    for (kind, files) in [(plain, None), (secure, None), (secure, Some(&files))] {
        for (paho, version) in [("1.6.1", "3"), ("1.6.1", "5"), ("2.1.0", "3"), ("2.1.0", "5")] {
            for text in ["hello", &long] {
                let mut command =
                    paho_script(&lab, "device.py", lab.address(0, kind)?, files, paho, version)?;
                command.args(["--websockets", "/mqtt", "--subscribe", "paho/#", "--publish", "paho/1", text]);
                if kind == plain {
                    command.arg("--plain");
                }
                let mut process = OutputFollower::start(&mut command)?;
                let expected = format!("\"text\": \"{text}\"");
                process
                    .wait_for_line(&expected, OUTPUT_TIMEOUT)
                    .await
                    .with_context(|| format!("paho {paho}, MQTT {version}, {kind:?}"))?;
            }
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// Runs the broker tests that ship with paho.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_paho_broker_test_suite_passes() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    let mut suite = Command::new(python("2.1.0")?);
    suite.arg(script("suite.py")).arg(lab.address(0, ListenerKind::Tcp)?.port().to_string());
    let done = revoq_tests::process::run_with(suite.arg(paho_broker_tests("2.1.0")?)).await?;
    ensure!(done.code == 0, "{}", done.err);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_issued_by_revoqctl_is_accepted() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.revoqctl_ok(&["certificate", "issue", "thermometer", "--out", "thermometer"]).await?;
    let directory = lab.directory().join("thermometer");
    let files = DevicePemFiles { chain: directory.join("chain.pem"), key: directory.join("key.pem") };
    check_all_clients(&lab, Some(&files)).await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_from_an_openssl_csr_is_accepted() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let directory = lab.directory().to_path_buf();
    for (name, key) in [("ec", "ec"), ("rsa", "rsa:2048")] {
        let key_file = format!("{name}.key");
        let csr = format!("{name}.csr");
        let mut arguments = vec!["req", "-new", "-newkey", key, "-nodes", "-subj", "/CN=gauge"];
        if key == "ec" {
            arguments.extend(["-pkeyopt", "ec_paramgen_curve:prime256v1"]);
        }
        arguments.extend(["-keyout", &key_file, "-out", &csr]);
        openssl(&arguments, &directory).await?;
        lab.revoqctl_ok(&["certificate", "sign", "gauge", "--csr", &csr, "--out", name]).await?;
        let files =
            DevicePemFiles { chain: directory.join(name).join("chain.pem"), key: directory.join(&key_file) };
        check_mosquitto(&lab, Some(&files), "mqttv5").await?;
        check_paho(&lab, Some(&files), "2.1.0", "3").await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// Leaf certificates that WebPKI rejects: self-signed with `CA:TRUE`, and X.509 v1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn default_openssl_certificates_are_accepted_once_registered() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let directory = lab.directory().to_path_buf();
    let new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"];
    let own: Vec<&str> =
        ["req", "-x509", "-days", "30", "-subj", "/CN=own", "-keyout", "own.key", "-out", "own.pem"]
            .into_iter()
            .chain(new_key)
            .collect();
    openssl(&own, &directory).await?;
    let csr: Vec<&str> = ["req", "-new", "-subj", "/CN=old", "-keyout", "old.key", "-out", "old.csr"]
        .into_iter()
        .chain(new_key)
        .collect();
    openssl(&csr, &directory).await?;
    let old = ["x509", "-req", "-in", "old.csr", "-signkey", "old.key", "-days", "30", "-out", "old.pem"];
    openssl(&old, &directory).await?;
    let version = run(
        "openssl",
        ["x509", "-noout", "-text", "-in"]
            .map(String::from)
            .into_iter()
            .chain([directory.join("old.pem").display().to_string()]),
    )
    .await?;
    ensure!(version.out.contains("Version: 1"), "not X.509 v1: {version:?}");

    for name in ["own", "old"] {
        let files = DevicePemFiles {
            chain: directory.join(format!("{name}.pem")),
            key: directory.join(format!("{name}.key")),
        };
        let mut unknown = mosquitto("mosquitto_pub", &lab, Some(&files), "mqttv5")?;
        unknown.args(["-t", "x", "-m", "x"]);
        let done = revoq_tests::process::run_with(&mut unknown).await?;
        ensure!(done.code != 0, "{name} was accepted before it was registered");
        let certificate = lab.register(name, &std::fs::read(&files.chain)?).await?;
        check_all_clients(&lab, Some(&files)).await.with_context(|| name.to_owned())?;
        lab.change(0, Transition::Suspend, Selector::CertificateId(certificate.id)).await?;
        let mut denied = mosquitto("mosquitto_pub", &lab, Some(&files), "mqttv5")?;
        denied.args(["-t", "x", "-m", "x"]);
        let done = revoq_tests::process::run_with(&mut denied).await?;
        ensure!(done.code != 0, "{name} was accepted while suspended");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

/// The client sends a plaintext CONNECT to the TLS port, and then connects with TLS. It is cut by a
/// suspension, and its retries are rejected until it is reactivated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tutorial_sequence() -> Result<()> {
    for paho in ["1.6.1", "2.1.0"] {
        let lab = InProcessTestCluster::start(1, 1).await?;
        let device = lab.issue("tutorial").await?;
        let directory = lab.write_pem(&device)?;
        let mut command = Command::new(python(paho)?);
        command.arg(script("tutorial.py")).arg(lab.broker(0).port().to_string());
        command.args(["root.pem", "chain.pem", "key.pem", "300"]).current_dir(&directory);
        let mut process = OutputFollower::start(&mut command)?;
        process
            .wait_for_line("plaintext closed", OUTPUT_TIMEOUT)
            .await
            .with_context(|| format!("paho {paho}"))?;
        process.wait_for_line("\"connected\", \"code\": 0", OUTPUT_TIMEOUT).await?;
        let sessions = lab.sessions().await?;
        ensure!(sessions.total == 1 && sessions.sessions[0].device == "tutorial", "{sessions:?}");
        lab.change(0, Transition::Suspend, Selector::CertificateId(device.certificate.id.clone())).await?;
        process.wait_for_line("lost", OUTPUT_TIMEOUT).await?;
        // The rejection is a CONNACK rather than a TLS alert, which crashes some versions of paho.
        for _ in 0..3 {
            process.wait_for_line("\"connected\", \"code\": 5", OUTPUT_TIMEOUT).await?;
        }
        ensure!(lab.sessions().await?.total == 0, "a suspended client was accepted");
        lab.change(0, Transition::Reactivate, Selector::CertificateId(device.certificate.id.clone())).await?;
        process.wait_for_line("\"connected\", \"code\": 0", OUTPUT_TIMEOUT).await?;
        lab.cluster.shutdown().await;
    }
    Ok(())
}
