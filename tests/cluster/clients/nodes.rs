//! Clients with different libraries, MQTT versions and transports exchange messages across three nodes.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use revoq_broker::ListenerKind;
use revoq_mqtt::Version;
use revoq_tests::process::{Talker, node, python, run_with};
use revoq_tests::{Client, Device, Fleet, Plan, transports};
use tokio::io::copy_bidirectional;
use tokio::net::TcpListener;
use tokio::process::Command;

use super::{HEARD_WITHIN, PACKET_SIZE_MAX, is_secure, path, script};

const NODES: usize = 3;
const SIZES: [usize; 3] = [1, 70_000, 1024 * 1024];
/// Every client subscribes to all messages with two overlapping filters, and to the jobs with a shared
/// subscription.
const FILTERS: [&str; 3] = ["said/#", "said/+/+/+", "$share/crew/jobs/#"];

#[derive(Clone, Copy)]
enum Library {
    Mosquitto,
    /// paho-mqtt, in the given version.
    Paho(&'static str),
    MqttJs,
}

/// The configuration of one client.
struct Part {
    name: &'static str,
    library: Library,
    version: Version,
    kind: ListenerKind,
    node: usize,
}

const fn part(
    name: &'static str,
    library: Library,
    version: Version,
    kind: ListenerKind,
    node: usize,
) -> Part {
    Part { name, library, version, kind, node }
}

const PARTS: [Part; 6] = [
    part("mosquitto", Library::Mosquitto, Version::V311, ListenerKind::Tls, 0),
    part("mosquitto-quic", Library::Mosquitto, Version::V5, ListenerKind::Quic, 1),
    part("paho-1", Library::Paho("1.6.1"), Version::V5, ListenerKind::SecureWebSocket, 1),
    part("paho-2", Library::Paho("2.1.0"), Version::V311, ListenerKind::Tls, 2),
    part("mqttjs", Library::MqttJs, Version::V5, ListenerKind::WebSocket, 2),
    part("mqttjs-wss", Library::MqttJs, Version::V311, ListenerKind::SecureWebSocket, 0),
];

/// The cluster, and a client that tells the others when to publish.
struct Stage {
    fleet: Fleet,
    device: Device,
    conductor: Client,
}

/// A running subscriber process.
struct Listener {
    part: &'static Part,
    /// The address of the broker node, or of the QUIC proxy in front of it.
    address: SocketAddr,
    talker: Talker,
}

impl Stage {
    async fn start() -> Result<Stage> {
        let also = vec![ListenerKind::WebSocket, ListenerKind::SecureWebSocket, ListenerKind::Quic];
        let broker_environment = vec![("REVOQ_BROKER_PACKET_SIZE_MAX", PACKET_SIZE_MAX)];
        let plan = Plan { brokers: NODES, broker_environment, ..Plan::single("optional", also) };
        let fleet = Fleet::start(plan).await?;
        fleet.wait_linked().await?;
        let device = fleet.issue("device").await?;
        let conductor = fleet.connect(0, &device, "conductor").await?;
        Ok(Stage { fleet, device, conductor })
    }

    /// The certificate options for `participant`, if it needs any. `ca` is the name of its option for the CA
    /// file.
    fn credentials(&self, part: &Part, ca: &str) -> Result<Vec<String>> {
        if !is_secure(part.kind) {
            return Ok(Vec::new());
        }
        let folder = self.fleet.write_pem(&self.device)?;
        let options = [(ca, "root.pem"), ("--cert", "chain.pem"), ("--key", "key.pem")];
        Ok(options
            .map(|(option, file)| [option.to_owned(), folder.join(file).display().to_string()])
            .concat())
    }

    fn mosquitto(&self, program: &str, part: &Part, address: SocketAddr) -> Result<Command> {
        let version = if part.version == Version::V5 { "mqttv5" } else { "mqttv311" };
        let mut command = Command::new("stdbuf");
        command.args(["-oL", program, "-V", version]);
        command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()]);
        let credentials = self.credentials(part, "--cafile")?;
        if !credentials.is_empty() {
            // The server certificate is for a host name, but test hosts have only IP addresses.
            command.args(credentials).arg("--insecure");
        }
        Ok(command)
    }

    fn listener(&self, part: &Part, address: SocketAddr) -> Result<Command> {
        let (host, port, is_v5) =
            (address.ip().to_string(), address.port().to_string(), part.version == Version::V5);
        let mut command = match part.library {
            Library::Mosquitto => {
                let mut command = self.mosquitto("mosquitto_sub", part, address)?;
                command.args(["-d", "-q", "2", "-F", "%t %q %l"]);
                command.args(FILTERS.iter().flat_map(|filter| ["-t", *filter]));
                return Ok(command);
            }
            Library::Paho(paho) => {
                let mut command = Command::new(python(paho)?);
                command.arg(script("exchange.py")).args([&host, &port]);
                command.args(["--version", if is_v5 { "5" } else { "3" }]);
                if part.kind == ListenerKind::SecureWebSocket {
                    command.args(["--websockets", path(part.kind)]);
                }
                command
            }
            Library::MqttJs => {
                let scheme = if part.kind == ListenerKind::WebSocket { "ws" } else { "wss" };
                let mut command = node()?;
                command.arg(script("exchange.js")).arg(format!("{scheme}://{address}{}", path(part.kind)));
                command.args(["--version", if is_v5 { "5" } else { "4" }]);
                command
            }
        };
        command.args(self.credentials(part, "--ca")?).arg(part.name).args(FILTERS);
        Ok(command)
    }

    async fn listen(&self, part: &'static Part) -> Result<Listener> {
        let address = match part.kind {
            ListenerKind::Quic => over_quic(&self.fleet, &self.device, part.node).await?,
            kind => self.fleet.broker_at(part.node, kind),
        };
        let mut talker = Talker::start(&mut self.listener(part, address)?)?;
        talker.hear("ubscribed", HEARD_WITHIN).await.context(part.name)?;
        Ok(Listener { part, address, talker })
    }

    /// Makes `from` publish one job per size, and then a message of each size at each QoS.
    async fn speak(&mut self, from: &Listener) -> Result<()> {
        let name = from.part.name;
        if !matches!(from.part.library, Library::Mosquitto) {
            let sizes = SIZES.map(|size| size.to_string()).join(" ");
            return self.conductor.publish_acknowledged(&format!("go/{name}"), &sizes).await;
        }
        let file = self.fleet.folder().join("payload");
        let jobs = SIZES.map(|size| (format!("jobs/{name}/{size}"), 1, 1));
        for (topic, qos, size) in jobs.into_iter().chain(said(name)) {
            std::fs::write(&file, name.bytes().cycle().take(size).collect::<Vec<_>>())?;
            let mut command = self.mosquitto("mosquitto_pub", from.part, from.address)?;
            command.args(["-q", &qos.to_string(), "-t", &topic, "-f"]).arg(&file);
            let done = run_with(&mut command).await?;
            ensure!(done.code == 0, "{done:?}");
        }
        Ok(())
    }
}

/// The topic, QoS and size of each message that the client `name` publishes.
fn said(name: &str) -> Vec<(String, u8, usize)> {
    let of_size = |size| (0..=2).map(move |qos| (format!("said/{name}/{qos}/{size}"), qos, size));
    SIZES.into_iter().flat_map(of_size).collect()
}

impl Listener {
    /// The output lines for messages whose topic starts with `kind`, sorted by topic.
    fn heard(&self, kind: &str) -> Vec<String> {
        let mut lines: Vec<_> =
            self.talker.heard().iter().filter(|line| line.starts_with(kind)).cloned().collect();
        lines.sort();
        lines
    }

    /// Checks that every message of the client `from` arrives exactly once.
    async fn hears(&mut self, from: &str) -> Result<()> {
        let mut expected: Vec<_> =
            said(from).into_iter().map(|(topic, qos, size)| format!("{topic} {qos} {size}")).collect();
        expected.sort();
        let kind = format!("said/{from}/");
        while self.heard(&kind).len() < expected.len() {
            self.talker.hear(&kind, HEARD_WITHIN).await?;
        }
        ensure!(self.heard(&kind) == expected, "{:?}", self.heard(&kind));
        Ok(())
    }
}

/// Starts a TCP-to-QUIC proxy for clients without QUIC support. Their MQTT bytes pass through unchanged.
async fn over_quic(fleet: &Fleet, device: &Device, node: usize) -> Result<SocketAddr> {
    let (listener, tls) =
        (TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?, fleet.tls(Some(&device.leaf))?);
    let (address, broker) = (listener.local_addr()?, fleet.broker_at(node, ListenerKind::Quic));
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
    let mut stage = Stage::start().await?;
    let mut listeners = Vec::new();
    for part in &PARTS {
        listeners.push(stage.listen(part).await?);
    }
    for speaker in 0..listeners.len() {
        let name = listeners[speaker].part.name;
        stage.speak(&listeners[speaker]).await.with_context(|| name.to_owned())?;
        for listener in &mut listeners {
            let context = format!("messages from {name} to {}", listener.part.name);
            listener.hears(name).await.context(context)?;
        }
    }
    // Each client published its jobs first, so they have all arrived.
    let mut taken: Vec<_> = listeners.iter().flat_map(|listener| listener.heard("jobs/")).collect();
    taken.sort();
    let jobs = PARTS.iter().flat_map(|part| SIZES.map(|size| format!("jobs/{}/{size} 1 1", part.name)));
    let mut jobs: Vec<_> = jobs.collect();
    jobs.sort();
    ensure!(taken == jobs, "{taken:?}");
    Ok(())
}
