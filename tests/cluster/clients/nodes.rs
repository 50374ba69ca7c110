//! Clients with different libraries, MQTT versions and transports exchange messages across three nodes.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use revoq_broker::ListenerKind;
use revoq_mqtt::Version;
use revoq_tests::process::{OutputFollower, node, python, run_with};
use revoq_tests::{DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, transports};
use tokio::io::copy_bidirectional;
use tokio::net::TcpListener;
use tokio::process::Command;

use super::{OUTPUT_TIMEOUT, PACKET_SIZE_MAX, is_secure, script, url_path};

const NODES: usize = 3;
const SIZES: [usize; 3] = [1, 70_000, 1024 * 1024];
/// Every client subscribes to all messages with two overlapping filters, and to the jobs with a shared
/// subscription.
const FILTERS: [&str; 3] = ["said/#", "said/+/+/+", "$share/crew/jobs/#"];

#[derive(Clone, Copy)]
enum ClientLibrary {
    Mosquitto,
    /// paho-mqtt, in the given version.
    Paho(&'static str),
    MqttJs,
}

/// The configuration of one client.
struct InteropClientConfig {
    name: &'static str,
    library: ClientLibrary,
    version: Version,
    kind: ListenerKind,
    node: usize,
}

const fn participant(
    name: &'static str,
    library: ClientLibrary,
    version: Version,
    kind: ListenerKind,
    node: usize,
) -> InteropClientConfig {
    InteropClientConfig { name, library, version, kind, node }
}

const PARTICIPANTS: [InteropClientConfig; 6] = [
    participant("mosquitto", ClientLibrary::Mosquitto, Version::V311, ListenerKind::Tls, 0),
    participant("mosquitto-quic", ClientLibrary::Mosquitto, Version::V5, ListenerKind::Quic, 1),
    participant("paho-1", ClientLibrary::Paho("1.6.1"), Version::V5, ListenerKind::SecureWebSocket, 1),
    participant("paho-2", ClientLibrary::Paho("2.1.0"), Version::V311, ListenerKind::Tls, 2),
    participant("mqttjs", ClientLibrary::MqttJs, Version::V5, ListenerKind::WebSocket, 2),
    participant("mqttjs-wss", ClientLibrary::MqttJs, Version::V311, ListenerKind::SecureWebSocket, 0),
];

/// The cluster, and a client that tells the others when to publish.
struct InteropFixture {
    fleet: ProcessFleet,
    device: DeviceWithCertificate,
    coordinator: MqttTestClient,
}

/// A running subscriber process.
struct SubscriberProcess {
    participant: &'static InteropClientConfig,
    /// The address of the broker node, or of the QUIC proxy in front of it.
    address: SocketAddr,
    process: OutputFollower,
}

impl InteropFixture {
    async fn start() -> Result<InteropFixture> {
        let also = vec![ListenerKind::WebSocket, ListenerKind::SecureWebSocket, ListenerKind::Quic];
        let broker_environment = vec![("REVOQ_BROKER_PACKET_SIZE_MAX", PACKET_SIZE_MAX)];
        let plan =
            FleetConfig { brokers: NODES, broker_environment, ..FleetConfig::single("optional", also) };
        let fleet = ProcessFleet::start(plan).await?;
        fleet.wait_linked().await?;
        let device = fleet.issue("device").await?;
        let coordinator = fleet.connect(0, &device, "conductor").await?;
        Ok(InteropFixture { fleet, device, coordinator })
    }

    /// The certificate options for `participant`, if it needs any. `ca` is the name of its option for the CA
    /// file.
    fn credentials(&self, participant: &InteropClientConfig, ca: &str) -> Result<Vec<String>> {
        if !is_secure(participant.kind) {
            return Ok(Vec::new());
        }
        let directory = self.fleet.write_pem(&self.device)?;
        let options = [(ca, "root.pem"), ("--cert", "chain.pem"), ("--key", "key.pem")];
        Ok(options
            .map(|(option, file)| [option.to_owned(), directory.join(file).display().to_string()])
            .concat())
    }

    fn mosquitto(
        &self,
        program: &str,
        participant: &InteropClientConfig,
        address: SocketAddr,
    ) -> Result<Command> {
        let version = if participant.version == Version::V5 { "mqttv5" } else { "mqttv311" };
        let mut command = Command::new("stdbuf");
        command.args(["-oL", program, "-V", version]);
        command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
        let credentials = self.credentials(participant, "--cafile")?;
        if !credentials.is_empty() {
            // The server certificate is for a host name, but test hosts have only IP addresses.
            command.args(credentials).arg("--insecure");
        }
        Ok(command)
    }

    fn listener(&self, participant: &InteropClientConfig, address: SocketAddr) -> Result<Command> {
        let host = address.ip().to_string();
        let port = address.port().to_string();
        let is_v5 = participant.version == Version::V5;
        let mut command = match participant.library {
            ClientLibrary::Mosquitto => {
                let mut command = self.mosquitto("mosquitto_sub", participant, address)?;
                command.args(["-d", "-q", "2", "-F", "%t %q %l"]);
                command.args(FILTERS.iter().flat_map(|filter| ["-t", *filter]));
                return Ok(command);
            }
            ClientLibrary::Paho(paho) => {
                let mut command = Command::new(python(paho)?);
                command.arg(script("exchange.py")).args([&host, &port]);
                command.args(["--version", if is_v5 { "5" } else { "3" }]);
                if participant.kind == ListenerKind::SecureWebSocket {
                    command.args(["--websockets", url_path(participant.kind)]);
                }
                command
            }
            ClientLibrary::MqttJs => {
                let scheme = if participant.kind == ListenerKind::WebSocket { "ws" } else { "wss" };
                let mut command = node()?;
                command
                    .arg(script("exchange.js"))
                    .arg(format!("{scheme}://{address}{}", url_path(participant.kind)));
                command.args(["--version", if is_v5 { "5" } else { "4" }]);
                command
            }
        };
        command.args(self.credentials(participant, "--ca")?).arg(participant.name).args(FILTERS);
        Ok(command)
    }

    async fn listen(&self, participant: &'static InteropClientConfig) -> Result<SubscriberProcess> {
        let address = match participant.kind {
            ListenerKind::Quic => start_quic_proxy(&self.fleet, &self.device, participant.node).await?,
            kind => self.fleet.broker_at(participant.node, kind),
        };
        let mut process = OutputFollower::start(&mut self.listener(participant, address)?)?;
        process.wait_for_line("ubscribed", OUTPUT_TIMEOUT).await.context(participant.name)?;
        Ok(SubscriberProcess { participant, address, process })
    }

    /// Makes `from` publish one job per size, and then a message of each size at each QoS.
    async fn publish_from(&mut self, from: &SubscriberProcess) -> Result<()> {
        let name = from.participant.name;
        if !matches!(from.participant.library, ClientLibrary::Mosquitto) {
            let sizes = SIZES.map(|size| size.to_string()).join(" ");
            return self.coordinator.publish_acknowledged(&format!("go/{name}"), &sizes).await;
        }
        let file = self.fleet.directory().join("payload");
        let jobs = SIZES.map(|size| (format!("jobs/{name}/{size}"), 1, 1));
        for (topic, qos, size) in jobs.into_iter().chain(messages_of(name)) {
            std::fs::write(&file, name.bytes().cycle().take(size).collect::<Vec<_>>())?;
            let mut command = self.mosquitto("mosquitto_pub", from.participant, from.address)?;
            command.args(["-q", &qos.to_string(), "-t", &topic, "-f"]).arg(&file);
            let done = run_with(&mut command).await?;
            ensure!(done.code == 0, "{done:?}");
        }
        Ok(())
    }
}

/// The topic, QoS and size of each message that the client `name` publishes.
fn messages_of(name: &str) -> Vec<(String, u8, usize)> {
    let of_size = |size| (0..=2).map(move |qos| (format!("said/{name}/{qos}/{size}"), qos, size));
    SIZES.into_iter().flat_map(of_size).collect()
}

impl SubscriberProcess {
    /// The output lines for messages whose topic starts with `kind`, sorted by topic.
    fn received(&self, kind: &str) -> Vec<String> {
        let mut lines: Vec<_> =
            self.process.lines_read().iter().filter(|line| line.starts_with(kind)).cloned().collect();
        lines.sort();
        lines
    }

    /// Checks that every message of the client `from` arrives exactly once.
    async fn expect_messages_from(&mut self, from: &str) -> Result<()> {
        let mut expected: Vec<_> =
            messages_of(from).into_iter().map(|(topic, qos, size)| format!("{topic} {qos} {size}")).collect();
        expected.sort();
        let kind = format!("said/{from}/");
        while self.received(&kind).len() < expected.len() {
            self.process.wait_for_line(&kind, OUTPUT_TIMEOUT).await?;
        }
        ensure!(self.received(&kind) == expected, "{:?}", self.received(&kind));
        Ok(())
    }
}

/// Starts a TCP-to-QUIC proxy for clients without QUIC support. Their MQTT bytes pass through unchanged.
async fn start_quic_proxy(
    fleet: &ProcessFleet,
    device: &DeviceWithCertificate,
    node: usize,
) -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let tls = fleet.tls(Some(&device.leaf))?;
    let address = listener.local_addr()?;
    let broker = fleet.broker_at(node, ListenerKind::Quic);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let opening = transports::open(ListenerKind::Quic, broker, tls.clone());
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut opening.await?).await });
        }
    });
    Ok(address)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_every_library_exchange_messages_across_nodes() -> Result<()> {
    let mut fixture = InteropFixture::start().await?;
    let mut listeners = Vec::new();
    for participant in &PARTICIPANTS {
        listeners.push(fixture.listen(participant).await?);
    }
    for publisher in 0..listeners.len() {
        let name = listeners[publisher].participant.name;
        fixture.publish_from(&listeners[publisher]).await.with_context(|| name.to_owned())?;
        for listener in &mut listeners {
            let context = format!("messages from {name} to {}", listener.participant.name);
            listener.expect_messages_from(name).await.context(context)?;
        }
    }
    // Each client published its jobs first, so they have all arrived.
    let mut taken: Vec<_> = listeners.iter().flat_map(|listener| listener.received("jobs/")).collect();
    taken.sort();
    let jobs = PARTICIPANTS
        .iter()
        .flat_map(|participant| SIZES.map(|size| format!("jobs/{}/{size} 1 1", participant.name)));
    let mut jobs: Vec<_> = jobs.collect();
    jobs.sort();
    ensure!(taken == jobs, "{taken:?}");
    Ok(())
}
