//! Devices on mbedTLS, wolfSSL, BearSSL and GnuTLS, built from `tests/clients/embedded`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use revoq_proto::v1::Transition;
use revoq_tests::mqtt::message;
use revoq_tests::process::run_with;
use revoq_tests::{InProcessTestCluster, until};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::{ConfiguredBroker, TIMEOUT};

/// The most that encryption adds to a record's content.
const OVERHEAD: usize = 24;

/// Each stack, the TLS version that it should get, and the most data that it should get in a record.
const STACKS: [(TlsStack, &str, usize); 7] = [
    (TlsStack::new("mbedtls", "default"), "1.2", 2048),
    (TlsStack::new("wolfssl", "default"), "1.3", 2048),
    (TlsStack::new("wolfssl", "1.2"), "1.2", 2048),
    (TlsStack::new("bearssl", "default"), "1.2", 2048),
    (TlsStack::new("bearssl", "small"), "1.2", 512),
    (TlsStack::new("gnutls", "default"), "1.3", 2048),
    (TlsStack::new("gnutls", "1.2"), "1.2", 2048),
];

/// A TLS library, and the variant of its configuration.
#[derive(Clone, Copy, Debug)]
struct TlsStack {
    library: &'static str,
    variant: &'static str,
}

impl TlsStack {
    const fn new(library: &'static str, variant: &'static str) -> TlsStack {
        TlsStack { library, variant }
    }
}

/// Builds the device on one library into `directory`, unless it is there.
async fn compile(library: &str, directory: &Path) -> Result<()> {
    if directory.join(library).exists() {
        return Ok(());
    }
    let mut cc = Command::new("cc");
    cc.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/embedded"));
    cc.args(["device.c", &format!("{library}.c"), &format!("-l{library}"), "-o"])
        .arg(directory.join(library));
    let built =
        run_with(cc.args(["-lmbedx509", "-lmbedcrypto"].iter().filter(|_| library == "mbedtls"))).await?;
    ensure!(built.code == 0, "{}", built.err);
    Ok(())
}

/// A running device.
struct Device {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Device {
    /// Starts a device whose client ID and topic are `id`. `files` holds `root.pem`, `chain.pem` and `key.pem`.
    async fn start(
        stack: TlsStack,
        address: SocketAddr,
        name: &str,
        files: &Path,
        id: &str,
        lab: &InProcessTestCluster,
    ) -> Result<Device> {
        let TlsStack { library, variant } = stack;
        compile(library, lab.directory()).await?;
        let mut command = Command::new(lab.directory().join(library));
        command.args([address.ip().to_string(), address.port().to_string()]);
        command.args([name, "root.pem", "chain.pem", "key.pem", id, variant]).current_dir(files);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let output = BufReader::new(process.stdout.take().context("stdout is piped")?).lines();
        let mut device = Device { process, output };
        device.wake().await?;
        Ok(device)
    }

    /// Makes the device connect.
    async fn wake(&mut self) -> Result<()> {
        Ok(self.process.stdin.as_mut().context("stdin is piped")?.write_all(b"\n").await?)
    }

    /// Checks how the next lines start, and returns the rest of the last one.
    async fn expect(&mut self, starts: &[&str]) -> Result<String> {
        let mut rest = String::new();
        for start in starts {
            let line = tokio::time::timeout(TIMEOUT, self.output.next_line()).await;
            let line = line.with_context(|| format!("no {start:?}"))??.context("the device has exited")?;
            rest = line
                .strip_prefix(*start)
                .with_context(|| format!("{line:?} instead of {start:?}"))?
                .to_owned();
        }
        Ok(rest)
    }

    /// Waits for the connection to end, and returns the size of its largest record.
    async fn closed(&mut self) -> Result<usize> {
        Ok(self.expect(&["closed "]).await?.parse()?)
    }
}

/// Starts a device with the broker's files, which are for the device `device`.
async fn device_at(broker: &ConfiguredBroker, stack: TlsStack, port: u16, name: &str) -> Result<Device> {
    let id = format!("{}-{}-{port}", stack.library, stack.variant);
    Device::start(stack, broker.at(port), name, &broker.files, &id, &broker.lab).await
}

async fn check_life_cycle(
    lab: &InProcessTestCluster,
    stack: TlsStack,
    version: &str,
    data_max: usize,
    name: &str,
) -> Result<()> {
    let TlsStack { library, variant } = stack;
    let id = format!("{library}-{variant}-{name}");
    let tls = format!("TLS {version}");
    let mut backend = lab.connect(0, &lab.issue(&format!("backend-{id}")).await?, "backend").await?;
    let issued = lab.issue(&id).await?;
    let files = lab.write_pem(&issued)?;
    let mut device = Device::start(stack, lab.broker(0), name, &files, &id, lab).await?;
    device.expect(&[&tls, "connack 0", "subscribed"]).await?;
    backend.send(&message(&id, "sleep", None)?).await?;
    device.closed().await?;

    let sizes = [200_usize; 20].into_iter().chain([10_000]);
    let backlog: Vec<_> = sizes.enumerate().map(|(number, size)| format!("{number:0size$}")).collect();
    for payload in &backlog {
        backend.publish_acknowledged(&id, payload).await?;
    }
    let resumed = || lab.metric(0, "revoq_broker_handshakes_total", "resumed");
    let before = resumed().await?;
    device.wake().await?;
    device.expect(&[&tls, "connack 0"]).await?;
    ensure!(resumed().await? == before + 1.0, "the handshake was not resumed");
    for payload in &backlog {
        ensure!(device.expect(&["message "]).await? == *payload, "a message is missing");
    }

    // Both denials meet a resumed session.
    lab.change(0, Transition::Suspend, issued.selector()).await?;
    let largest = device.closed().await?;
    ensure!((data_max..=data_max + OVERHEAD).contains(&largest), "a record of {largest} bytes");
    for (attempt, transition) in [(2.0, None), (3.0, Some(Transition::Revoke))] {
        if let Some(transition) = transition {
            lab.change(0, transition, issued.selector()).await?;
        }
        device.wake().await?;
        device.expect(&[&tls, "connack 5", "closed"]).await?;
        ensure!(resumed().await? == before + attempt, "handshake {attempt} was not resumed");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_stack_connects_resumes_reads_a_backlog_and_is_cut() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    for (stack, version, data_max) in STACKS {
        for name in ["localhost", "127.0.0.1"] {
            check_life_cycle(&lab, stack, version, data_max, name)
                .await
                .with_context(|| format!("{stack:?} to {name}"))?;
        }
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listeners_limit_records_and_a_device_that_gives_up_is_explained() -> Result<()> {
    let table = |port: u16, size: &str| {
        format!("[[listener]]\nkind = 'tls'\nlisten = '0.0.0.0:{port}'\ntls_record_size_max = '{size}'\n")
    };
    let config = [table(8883, "off"), table(8884, "1024"), table(8885, "512")].concat();
    let broker = ConfiguredBroker::start("required", &config).await?;
    for (stack, ..) in STACKS {
        let TlsStack { library, variant } = stack;
        let mut device = device_at(&broker, stack, 8884, "localhost").await?;
        device
            .expect(&["TLS", "connack 0", "subscribed"])
            .await
            .with_context(|| format!("{library} {variant}"))?;
        let topic = format!("{library}-{variant}-8884");
        publish(&broker, &topic, "1").await?;
        device.expect(&["message"]).await?;
        publish(&broker, &topic, "0").await?;
        let largest = device.closed().await?;
        ensure!(largest <= 1024 + OVERHEAD, "{library} {variant}: a record of {largest} bytes");
    }

    ensure!(broker.log().contains("does not fit into one TLS record"), "{}", broker.log());
    for (library, port, name, cause) in [
        ("mbedtls", 8885, "localhost", "exceeds tls_record_size_max, and mbedTLS cannot join"),
        ("mbedtls", 8883, "other", "server certificate refused; TLS alert BadCertificate"),
        ("bearssl", 8883, "other", "connection closed; the client left without an alert, and may not accept"),
    ] {
        device_at(&broker, TlsStack::new(library, "default"), port, name)
            .await?
            .expect(&["failed", "closed"])
            .await?;
        let is_named = || async { Ok(broker.refused().await?.contains(cause).then_some(())) };
        until(cause, TIMEOUT, is_named).await.with_context(|| broker.log())?;
    }

    let files = broker.lab.write_pem(&broker.lab.issue("modem").await?)?;
    let mut modem = Device::start(
        TlsStack::new("gnutls", "overflow"),
        broker.at(8883),
        "localhost",
        &files,
        "modem",
        &broker.lab,
    )
    .await?;
    modem.expect(&["TLS", "connack 0", "subscribed"]).await?;
    publish(&broker, "modem", "1").await?;
    let is_diagnosed = || async {
        let diagnosis = broker.lab.revoqctl(&["device", "diagnose", "modem"]).await?;
        Ok(diagnosis.out.contains("its TLS stack gave up (TLS alert RecordOverflow").then_some(()))
    };
    until("the alert is diagnosed", TIMEOUT, is_diagnosed).await?;
    broker.stop().await
}

/// Publishes 5,000 bytes.
async fn publish(broker: &ConfiguredBroker, topic: &str, qos: &str) -> Result<()> {
    let mut publisher = broker.mosquitto("mosquitto_pub", broker.at(8883));
    let done = run_with(publisher.args(["-t", topic, "-q", qos, "-m", &"x".repeat(5_000)])).await?;
    ensure!(done.code == 0, "{done:?}");
    Ok(())
}

/// Starts a broker node with `ecdsa.pem` and `rsa.pem` for `localhost`, which it writes into `directory`.
pub(super) async fn with_two_certificates(directory: &Path) -> Result<ConfiguredBroker> {
    for (file, key) in [("ecdsa.pem", "ec -pkeyopt ec_paramgen_curve:P-256"), ("rsa.pem", "rsa:2048")] {
        let arguments = format!(
            "req -x509 -nodes -newkey {key} -subj /CN=localhost -addext subjectAltName=DNS:localhost \
             -out {file} -keyout {file}.key"
        );
        let made =
            run_with(Command::new("openssl").args(arguments.split(' ')).current_dir(directory)).await?;
        ensure!(made.code == 0, "{made:?}");
    }
    let config = "tls_listen = '0.0.0.0:8883'\ntls_certificate = ['DIR/ecdsa.pem', 'DIR/rsa.pem']\n\
        tls_key = ['DIR/ecdsa.pem.key', 'DIR/rsa.pem.key']";
    ConfiguredBroker::start("required", &config.replace("DIR", &directory.display().to_string())).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_device_gets_the_certificate_that_it_supports() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let broker = with_two_certificates(directory.path()).await?;
    for (variant, trusted) in [("default", "ecdsa.pem"), ("rsa-only", "rsa.pem")] {
        std::fs::copy(directory.path().join(trusted), broker.files.join("root.pem"))?;
        let mut device = device_at(&broker, TlsStack::new("mbedtls", variant), 8883, "localhost").await?;
        device.expect(&["TLS", "connack 0"]).await.with_context(|| broker.log())?;
    }
    device_at(&broker, TlsStack::new("mbedtls", "default"), 8883, "localhost")
        .await?
        .expect(&["failed"])
        .await?;
    broker.expect_refused("the client does not trust the issuer").await?;
    ensure!(!broker.log().contains("never used"), "{}", broker.log());
    broker.stop().await
}
