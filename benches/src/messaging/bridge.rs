//! `revoq-bench bridge`: the rate of a bridge in each direction, compared with mosquitto's own bridge to the
//! same peer.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Error, Result};
use clap::{Args, value_parser};
use futures_util::future::try_join_all;
use revoq_credentials::pem;
use revoq_mqtt::Publish;
use revoq_proto::v1;
use revoq_proto::v1::bridges_client::BridgesClient;
use serde::Serialize;
use tempfile::TempDir;

use super::webhooks::clients::{connect, consume, publish};
use crate::client::message;
use crate::load::ServerTarget;
use crate::report::{Figures, Thresholds, repeat};
use crate::servers::admin::{TENANT, set};
use crate::servers::{
    BenchAuthority, ClusterSize, ReleaseCluster, ServerKind, ServerProcess, Transport, broker_binary,
    mosquitto,
};
use crate::system::clock::within;

const RUN_TIMEOUT: Duration = Duration::from_secs(120);
const DIRECTIONS: [&str; 2] = ["out", "in"];

/// Options of `revoq-bench bridge`.
#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct BridgeArguments {
    /// Publishers.
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u16).range(1..=500))]
    publishers: u16,
    /// Messages per publisher and measurement.
    #[arg(long, default_value_t = 600, value_parser = value_parser!(u16).range(1..=2_000))]
    messages: u16,
    /// Payload size in bytes.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(..=60_000))]
    payload: u16,
    /// Replicas of the control plane.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=5))]
    replicas: u8,
    /// Rounds, after one to warm up. Each measures both bridges in both directions.
    #[arg(long, default_value = "5")]
    runs: NonZeroUsize,
    /// The directory with `revoq-control` and `revoq-broker`; by default that of this binary.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    #[command(flatten)]
    #[serde(skip)]
    thresholds: Thresholds,
}

/// Prints a table and a line of JSON.
pub(crate) async fn run(arguments: &BridgeArguments) -> Result<()> {
    let directory = TempDir::new()?;
    let authority = BenchAuthority::new(directory.path())?;
    let peer_process = mosquitto::start(&authority, ServerKind::Mosquitto, "").await?.map_err(Error::msg)?;
    let size = ClusterSize { replicas: arguments.replicas.into(), nodes: 1 };
    let binary = broker_binary(arguments.binaries.as_deref())?;
    let cluster = ReleaseCluster::start_with_message_log(&binary, size).await?;
    let peer = peer_process.target(Transport::Tls);
    let rival = start_bridges(&cluster, &authority, peer.address.port()).await?;
    let brokers =
        [("revoq", cluster.nodes[0].target(Transport::Tls)), ("mosquitto", rival.target(Transport::Tls))];
    for (name, broker) in &brokers {
        within(RUN_TIMEOUT, "connecting the bridge", wait_for_bridge(name, broker, &peer)).await?;
    }
    println!("{}; {}", cluster.version(), rival.version);
    arguments.round(&brokers, &peer).await?;
    let runs =
        repeat("bridge", arguments, arguments.runs, async || arguments.round(&brokers, &peer).await).await?;
    cluster.stop().await?;
    arguments.thresholds.check(&DIRECTIONS.map(|direction| {
        let ratio = Figures::summarize(&runs, &format!("{direction}.revoq_over_mosquitto")).high;
        (format!("time per {direction}bound message, relative to mosquitto, best run"), ratio.recip(), 1.0)
    }))
}

/// Bridges the cluster and a new mosquitto to the peer, with MQTT 5.0, mutual TLS and persistent sessions.
async fn start_bridges(
    cluster: &ReleaseCluster,
    authority: &BenchAuthority,
    port: u16,
) -> Result<ServerProcess> {
    let leaf = &authority.credentials.leaf;
    let certificate = pem::encode_certificates(&leaf.chain);
    let key = pem::encode(pem::PRIVATE_KEY, &leaf.key);
    let identity = authority.directory.join("bridge.pem");
    std::fs::write(&identity, format!("{certificate}{key}"))?;
    set(&cluster.channel, "message_access", "allow").await?;
    set(&cluster.channel, "outbound_allow", "127.0.0.1").await?;
    let rule = |direction: &str| v1::BridgeRule {
        direction: direction.into(),
        filter: format!("revoq/{direction}/#"),
        qos: 1,
        ..Default::default()
    };
    let request = v1::ConfigureBridgeRequest {
        tenant: TENANT.into(),
        name: "bench".into(),
        url: Some(format!("mqtts://localhost:{port}")),
        rules: DIRECTIONS.map(rule).into(),
        certificate: Some(certificate),
        key: Some(key),
        ca: Some(std::fs::read_to_string(&authority.root)?),
        ..Default::default()
    };
    BridgesClient::new(cluster.channel.clone()).create(request).await?;
    let root = authority.root.display();
    let identity = identity.display();
    let lines = format!(
        "connection bench\naddress localhost:{port}\nbridge_protocol_version mqttv50\nnotifications false\n\
         bridge_cafile {root}\nbridge_certfile {identity}\nbridge_keyfile {identity}\n\
         topic mosquitto/out/# out 1\ntopic mosquitto/in/# in 1\n"
    );
    mosquitto::start(authority, ServerKind::Mosquitto, &lines).await?.map_err(Error::msg)
}

/// A retained message reaches the broker as soon as its bridge has subscribed.
async fn wait_for_bridge(name: &str, broker: &ServerTarget, peer: &ServerTarget) -> Result<()> {
    let topic = format!("{name}/in");
    let mut subscriber = connect(broker, "probe", None).await?;
    subscriber.subscribe(&topic).await?;
    let probe = Publish { retain: true, ..message(topic.parse()?, "ready") };
    connect(peer, "probe", None).await?.publish(probe).await?;
    consume(&mut subscriber, 1).await
}

impl BridgeArguments {
    async fn round(&self, brokers: &[(&str, ServerTarget); 2], peer: &ServerTarget) -> Result<Figures> {
        let mut figures = Figures::default();
        for direction in DIRECTIONS {
            let mut rates = Vec::new();
            for (name, broker) in brokers {
                let (from, to) = if direction == "out" { (broker, peer) } else { (peer, broker) };
                let rate = self.measure(&format!("{name}/{direction}"), from, to).await?;
                figures.add(direction, &format!("{name}_per_s"), rate);
                rates.push(rate);
            }
            figures.add(direction, "revoq_over_mosquitto", rates[0] / rates[1]);
        }
        Ok(figures)
    }

    /// Returns the messages per second, from the first PUBLISH to the last delivery on the other broker.
    async fn measure(&self, prefix: &str, from: &ServerTarget, to: &ServerTarget) -> Result<f64> {
        let mut subscriber = connect(to, "subscriber", None).await?;
        let mut publishers = Vec::new();
        subscriber.subscribe(&format!("{prefix}/+")).await?;
        for n in 0..self.publishers {
            let client = connect(from, &format!("publisher-{n}"), None).await?;
            publishers.push(publish(
                client,
                format!("{prefix}/{n}"),
                self.payload.into(),
                self.messages.into(),
            ));
        }
        let total = publishers.len() * usize::from(self.messages);
        let started = Instant::now();
        let both = async { tokio::try_join!(try_join_all(publishers), consume(&mut subscriber, total)) };
        within(RUN_TIMEOUT, "delivering the messages", both).await?;
        Ok(total as f64 / started.elapsed().as_secs_f64())
    }
}
