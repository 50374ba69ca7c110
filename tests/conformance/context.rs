//! The environment of a case: broker processes, reached over one transport.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};
use futures_util::FutureExt as _;
use revoq_broker::ListenerKind;
use revoq_mqtt::{ClientId, ConnAck, Connect, Packet, Publish, PublishProperties, QoS, Version};
use revoq_tests::raw::RawMqttClient;
use revoq_tests::scram::set_password;
use revoq_tests::transports::open;
use revoq_tests::{FleetConfig, ProcessFleet, packets};
use rustls::ClientConfig;
use tokio::sync::Mutex;

/// Returns the name of a transport, for use in topics and client identifiers.
pub(crate) fn label(transport: ListenerKind) -> &'static str {
    match transport {
        ListenerKind::Tcp => "TCP",
        ListenerKind::Tls => "TLS",
        ListenerKind::WebSocket => "WS",
        ListenerKind::SecureWebSocket => "WSS",
        ListenerKind::Quic => "QUIC",
    }
}

/// The Response Information that the broker returns on request.
pub(crate) const RESPONSE_INFORMATION: &str = "answers/";
/// The listeners in addition to TLS.
const EXTRA_LISTENERS: [ListenerKind; 4] =
    [ListenerKind::Tcp, ListenerKind::WebSocket, ListenerKind::SecureWebSocket, ListenerKind::Quic];

/// The username with which a client may authenticate.
pub(crate) const USERNAME: &str = "conformance";
pub(crate) const PASSWORD: &str = "pencil";

/// One replica and one or more brokers, as processes.
pub(crate) struct ConformanceCluster {
    fleet: ProcessFleet,
    /// A client configuration with a certificate from the authority `factory`.
    tls: Arc<ClientConfig>,
    /// For each node, the flushers of its links from all other nodes.
    flushers: Vec<Arc<Mutex<Vec<MeshLinkFlusher>>>>,
}

/// A pair of clients that flushes the link from one node to another.
///
/// Links preserve order, so when the pair's message arrives, all earlier messages have arrived too.
struct MeshLinkFlusher {
    topic: String,
    sender: RawMqttClient,
    receiver: RawMqttClient,
}

impl MeshLinkFlusher {
    async fn new(fleet: &ProcessFleet, from: usize, to: usize) -> Result<MeshLinkFlusher> {
        let connect = async |node: usize| {
            let stream = open(ListenerKind::Tcp, fleet.broker_tcp(node), fleet.tls(None)?).await?;
            let mut raw = RawMqttClient::new(stream, Version::V5);
            let id = format!("courier from {from} to {to} on {node}").parse()?;
            raw.send_packet(&Packet::Connect(Box::new(Connect::new(Version::V5, id)))).await?;
            raw.packet().await?;
            anyhow::Ok(raw)
        };
        let sender = connect(from).await?;
        let mut receiver = connect(to).await?;
        let topic = format!("courier/{from}/{to}");
        receiver.subscribe_at(&topic, QoS::AtMostOnce).await?;
        Ok(MeshLinkFlusher { topic, sender, receiver })
    }

    async fn flush(&mut self) -> Result<()> {
        self.sender.publish(message(&self.topic, "")).await?;
        self.receiver.take("").await?;
        Ok(())
    }
}

impl ConformanceCluster {
    /// Starts a cluster with `brokers` broker nodes and these settings.
    pub(crate) async fn start(
        brokers: usize,
        settings: &[(&'static str, &'static str)],
    ) -> Result<Arc<ConformanceCluster>> {
        // Client certificates are optional, because plain TCP clients cannot present one.
        let broker_environment = vec![("REVOQ_BROKER_RESPONSE_INFORMATION", RESPONSE_INFORMATION)];
        let mut plan =
            FleetConfig { brokers, broker_environment, ..FleetConfig::single("optional", EXTRA_LISTENERS) };
        // Cases that test the encoding of usernames and passwords send credentials that do not exist.
        plan.settings.push(("anonymous", "unchecked"));
        plan.settings.extend(settings);
        let fleet = ProcessFleet::start(plan).await?;
        fleet.wait_linked().await?;
        // A client that moves to another node relies on the message log to order its connections.
        if brokers > 1 && !std::env::var("REVOQ_SESSIONS").is_ok_and(|mode| mode == "node") {
            fleet.wait_feature("session-ordering").await?;
            fleet.wait_message_log().await?;
        }
        let device = fleet.issue("conformance").await?;
        let tls = fleet.tls(Some(&device.leaf))?;
        // The password belongs to the same device as the TLS client certificate.
        set_password(&fleet, USERNAME, &device.name, PASSWORD).await?;
        let mut flushers = Vec::new();
        for to in 0..brokers {
            let mut inbound = Vec::new();
            for from in (0..brokers).filter(|from| *from != to) {
                inbound.push(MeshLinkFlusher::new(&fleet, from, to).await?);
            }
            flushers.push(Arc::new(Mutex::new(inbound)));
        }
        Ok(Arc::new(ConformanceCluster { fleet, tls, flushers }))
    }
}

/// One case's handle to the cluster. Its client identifiers and topics are unique to the case.
#[derive(Clone)]
pub(crate) struct TestCaseContext {
    cluster: Arc<ConformanceCluster>,
    transport: ListenerKind,
    /// The node that clients connect to, unless `round_robin` is set.
    node: usize,
    /// If set, counts connections so that each goes to the next node.
    round_robin: Option<Arc<AtomicUsize>>,
    case: &'static str,
    clients: Arc<AtomicUsize>,
}

/// The versions that have numbered normative statements.
pub(crate) const STANDARD_VERSIONS: [Version; 2] = [Version::V311, Version::V5];
/// Every supported version.
pub(crate) const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];
/// Every QoS.
pub(crate) const QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

impl TestCaseContext {
    pub(crate) fn new(
        cluster: Arc<ConformanceCluster>,
        transport: ListenerKind,
        case: &'static str,
    ) -> TestCaseContext {
        TestCaseContext { cluster, transport, node: 0, round_robin: None, case, clients: Arc::default() }
    }

    /// Returns a context that sends each new connection, from any client, to the next node.
    pub(crate) fn with_round_robin(self) -> TestCaseContext {
        TestCaseContext { round_robin: Some(Arc::default()), ..self }
    }

    /// Returns a context that connects to the last node. Cases use it for publishers.
    pub(crate) fn on_last_node(&self) -> TestCaseContext {
        TestCaseContext { node: self.cluster.fleet.brokers() - 1, ..self.clone() }
    }

    /// Returns a unique client identifier.
    pub(crate) fn id(&self) -> ClientId {
        let number = self.clients.fetch_add(1, Ordering::Relaxed);
        format!("{} {} {number}", self.case, label(self.transport)).parse().expect("a client id")
    }

    /// Returns a topic that is unique to this case and this call: `…/<number>/<name>`.
    pub(crate) fn topic(&self, name: &str) -> String {
        let number = self.clients.fetch_add(1, Ordering::Relaxed);
        format!("{}/{}/{number}/{name}", self.case, label(self.transport))
    }

    /// Opens a connection without sending anything.
    pub(crate) async fn open_connection(&self, version: Version) -> Result<RawMqttClient> {
        let ConformanceCluster { fleet, tls, flushers } = &*self.cluster;
        let next =
            self.round_robin.as_ref().map(|next| next.fetch_add(1, Ordering::Relaxed) % fleet.brokers());
        let node = next.unwrap_or(self.node);
        let stream = open(self.transport, fleet.broker_at(node, self.transport), tls.clone()).await;
        let stream = stream.with_context(|| format!("connecting over {}", label(self.transport)))?;
        let raw = RawMqttClient::new(stream, version);
        if fleet.brokers() == 1 {
            return Ok(raw);
        }
        let inbound = flushers[node].clone();
        Ok(raw.settling(move || {
            let inbound = inbound.clone();
            async move {
                for flusher in &mut *inbound.lock().await {
                    flusher.flush().await?;
                }
                Ok(())
            }
            .boxed()
        }))
    }

    /// Returns a CONNECT with a clean start and a unique client identifier.
    pub(crate) fn connect(&self, version: Version) -> Connect {
        Connect { keepalive_s: 60, ..Connect::new(version, self.id()) }
    }

    /// Connects and expects the broker to accept.
    pub(crate) async fn join(&self, connect: &Connect) -> Result<(RawMqttClient, ConnAck)> {
        let mut raw = self.open_connection(connect.version).await?;
        let ack = raw.connect_accepted(connect.clone()).await?;
        Ok((raw, ack))
    }

    /// A connected client.
    pub(crate) async fn client(&self, version: Version) -> Result<RawMqttClient> {
        Ok(self.join(&self.connect(version)).await?.0)
    }

    /// A connected client that subscribes to one filter.
    pub(crate) async fn subscriber(&self, version: Version, filter: &str, qos: QoS) -> Result<RawMqttClient> {
        let mut raw = self.client(version).await?;
        raw.subscribe_at(filter, qos).await?;
        Ok(raw)
    }
}

/// Builds a QoS 0 message.
pub(crate) fn message(topic: &str, payload: &str) -> Publish {
    packets::publish(topic, payload.to_owned(), QoS::AtMostOnce).expect("a topic")
}

/// Builds a message with this QoS. The packet identifier is assigned when it is published.
pub(crate) fn message_at(topic: &str, payload: &str, qos: QoS) -> Publish {
    Publish { qos, ..message(topic, payload) }
}

/// Builds a message with this QoS and Message Expiry Interval.
pub(crate) fn expiring(topic: &str, payload: &str, qos: QoS, expiry_s: u32) -> Publish {
    let properties = PublishProperties { expiry_s: Some(expiry_s), ..PublishProperties::default() };
    Publish { properties, ..message_at(topic, payload, qos) }
}
