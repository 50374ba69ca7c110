//! The environment of a case: broker processes, reached over one transport.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures_util::FutureExt as _;
use revoq_broker::ListenerKind;
use revoq_mqtt::{ClientId, ConnAck, Connect, Packet, Publish, PublishProperties, QoS, Version};
use revoq_tests::raw::Raw;
use revoq_tests::scram::set_password;
use revoq_tests::transports::open;
use revoq_tests::{Fleet, Plan};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::sleep;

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

/// Time for a node to record a closed connection in the message log. The next connection, on another node,
/// starts from that state.
const TOLD_WITHIN: Duration = Duration::from_millis(500);
/// The Response Information that the broker returns on request.
pub(crate) const RESPONSE_INFORMATION: &str = "answers/";
/// The listeners in addition to TLS.
const ALSO: [ListenerKind; 4] =
    [ListenerKind::Tcp, ListenerKind::WebSocket, ListenerKind::SecureWebSocket, ListenerKind::Quic];

/// The username with which a client may authenticate.
pub(crate) const USERNAME: &str = "conformance";
pub(crate) const PASSWORD: &str = "pencil";

/// One replica and one or more brokers, as processes.
pub(crate) struct Cluster {
    fleet: Fleet,
    /// A client configuration with a certificate from the authority `factory`.
    tls: Arc<ClientConfig>,
    /// For each node, the flushers of its links from all other nodes.
    couriers: Vec<Arc<Mutex<Vec<Courier>>>>,
}

/// A pair of clients that flushes the link from one node to another.
///
/// Links preserve order, so when the pair's message arrives, all earlier messages have arrived too.
struct Courier {
    topic: String,
    sender: Raw,
    receiver: Raw,
}

impl Courier {
    async fn new(fleet: &Fleet, from: usize, to: usize) -> Result<Courier> {
        let connect = async |node: usize| {
            let mut raw = Raw::new(Box::new(TcpStream::connect(fleet.broker_tcp(node)).await?), Version::V5);
            let id = format!("courier from {from} to {to} on {node}").parse()?;
            raw.send_packet(&Packet::Connect(Box::new(Connect::new(Version::V5, id)))).await?;
            raw.packet().await?;
            anyhow::Ok(raw)
        };
        let (sender, mut receiver) = (connect(from).await?, connect(to).await?);
        let topic = format!("courier/{from}/{to}");
        receiver.subscribe_at(&topic, QoS::AtMostOnce).await?;
        Ok(Courier { topic, sender, receiver })
    }

    async fn carry(&mut self) -> Result<()> {
        self.sender.publish(message(&self.topic, "")).await?;
        self.receiver.take("").await?;
        Ok(())
    }
}

impl Cluster {
    /// Starts a cluster with `brokers` broker nodes.
    pub(crate) async fn start(brokers: usize) -> Result<Arc<Cluster>> {
        // Client certificates are optional, because plain TCP clients cannot present one.
        let broker_environment = vec![("REVOQ_BROKER_RESPONSE_INFORMATION", RESPONSE_INFORMATION)];
        let mut plan = Plan { brokers, broker_environment, ..Plan::single("optional", ALSO) };
        // Cases that test the encoding of usernames and passwords send ones that do not exist.
        plan.settings.push(("anonymous", "unchecked"));
        let fleet = Fleet::start(plan).await?;
        fleet.wait_linked().await?;
        let device = fleet.issue("conformance").await?;
        let tls = fleet.tls(Some(&device.leaf))?;
        // The password belongs to the same device as the TLS client certificate.
        set_password(&fleet, USERNAME, &device.name, PASSWORD).await?;
        let mut couriers = Vec::new();
        for to in 0..brokers {
            let mut to_it = Vec::new();
            for from in (0..brokers).filter(|from| *from != to) {
                to_it.push(Courier::new(&fleet, from, to).await?);
            }
            couriers.push(Arc::new(Mutex::new(to_it)));
        }
        Ok(Arc::new(Cluster { fleet, tls, couriers }))
    }
}

/// One case's handle to the cluster. Its client identifiers and topics are unique to the case.
#[derive(Clone)]
pub(crate) struct Site {
    cluster: Arc<Cluster>,
    transport: ListenerKind,
    /// The node that clients connect to, unless `round_robin` is set.
    node: usize,
    /// If set, counts connections so that each goes to the next node.
    wanders: Option<Arc<AtomicUsize>>,
    case: &'static str,
    clients: Arc<AtomicUsize>,
}

/// The versions that have numbered normative statements.
pub(crate) const STANDARDS: [Version; 2] = [Version::V311, Version::V5];
/// Every supported version.
pub(crate) const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];
/// Every QoS.
pub(crate) const QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

impl Site {
    pub(crate) fn new(cluster: Arc<Cluster>, transport: ListenerKind, case: &'static str) -> Site {
        Site { cluster, transport, node: 0, wanders: None, case, clients: Arc::default() }
    }

    /// Returns a context that sends each new connection, from any client, to the next node.
    pub(crate) fn wandering(self) -> Site {
        Site { wanders: Some(Arc::default()), ..self }
    }

    /// Returns a context that connects to the last node. Cases use it for publishers.
    pub(crate) fn elsewhere(&self) -> Site {
        Site { node: self.cluster.fleet.brokers() - 1, ..self.clone() }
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
    pub(crate) async fn bare(&self, version: Version) -> Result<Raw> {
        let Cluster { fleet, tls, couriers } = &*self.cluster;
        let next = self.wanders.as_ref().map(|next| next.fetch_add(1, Ordering::Relaxed) % fleet.brokers());
        let node = next.unwrap_or(self.node);
        if next.is_some() {
            sleep(TOLD_WITHIN).await;
        }
        let stream = open(self.transport, fleet.broker_at(node, self.transport), tls.clone()).await;
        let stream = stream.with_context(|| format!("connecting over {}", label(self.transport)))?;
        let raw = Raw::new(stream, version);
        if fleet.brokers() == 1 {
            return Ok(raw);
        }
        let to_it = couriers[node].clone();
        Ok(raw.settling(move || {
            let to_it = to_it.clone();
            async move {
                for courier in &mut *to_it.lock().await {
                    courier.carry().await?;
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
    pub(crate) async fn join(&self, connect: &Connect) -> Result<(Raw, ConnAck)> {
        let mut raw = self.bare(connect.version).await?;
        raw.send_packet(&Packet::Connect(Box::new(connect.clone()))).await?;
        match raw.packet().await? {
            Packet::ConnAck(ack) if !ack.reason.is_error() => Ok((raw, ack)),
            _ => Err(raw.failed("CONNACK with success was expected")),
        }
    }

    /// A connected client.
    pub(crate) async fn client(&self, version: Version) -> Result<Raw> {
        Ok(self.join(&self.connect(version)).await?.0)
    }

    /// A connected client that subscribes to one filter.
    pub(crate) async fn subscriber(&self, version: Version, filter: &str, qos: QoS) -> Result<Raw> {
        let mut raw = self.client(version).await?;
        raw.subscribe_at(filter, qos).await?;
        Ok(raw)
    }
}

/// Builds a QoS 0 message.
pub(crate) fn message(topic: &str, payload: &str) -> Publish {
    Publish {
        dup: false,
        qos: QoS::AtMostOnce,
        retain: false,
        topic: topic.parse().expect("a topic"),
        packet_id: None,
        properties: PublishProperties::default(),
        payload: Bytes::copy_from_slice(payload.as_bytes()),
    }
}

/// Builds a message with this QoS. The packet identifier is assigned when it is published.
pub(crate) fn message_at(topic: &str, payload: &str, qos: QoS) -> Publish {
    Publish { qos, ..message(topic, payload) }
}
