//! A node without a control plane, and a byte-level client.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use revoq_credentials::{Change, Event, LeaseGracePeriod, Millis, Revision, State, View};
use revoq_proto::client::ControlChannel;
use revoq_routing::SharedSubscriptionStrategy;
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::clock;
use crate::clock::simulated::advance_timers;
use crate::config::Limits;
use crate::listeners::{bind, bind_udp, quic, tcp};
use crate::node::NodeComponents;
use crate::node::tests::{isolated_node, served_by};
use crate::transport::TransportLayers;
use crate::transport::tls::tests::certificates::{
    TestAuthority, TestCertificate, self_signed_ca, setting, view,
};
use crate::transport::tls::{AlpnProtocol, ServerCertificate, provider};
use crate::transport::websocket::WebSocketOptions;

/// A timeout that only a hang exceeds.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct TestBroker {
    pub(super) node: Arc<NodeComponents>,
    pub(super) tcp: SocketAddr,
    pub(super) tls: SocketAddr,
    pub(super) ws: SocketAddr,
    pub(super) wss: SocketAddr,
    pub(super) quic: SocketAddr,
    /// The QUIC listener that allows data streams.
    pub(super) multi_stream: SocketAddr,
    pub(super) proxied: SocketAddr,
    pub(super) proxied_tls: SocketAddr,
}

impl TestBroker {
    /// Starts a fresh node that accepts clients without a certificate.
    pub(super) fn new(limits: Limits, changes: impl IntoIterator<Item = Change>) -> TestBroker {
        TestBroker::with_strategy(SharedSubscriptionStrategy::default(), limits, changes)
    }

    pub(super) fn with_strategy(
        shared_strategy: SharedSubscriptionStrategy,
        limits: Limits,
        changes: impl IntoIterator<Item = Change>,
    ) -> TestBroker {
        TestBroker::start_with(limits, changes, |limits, certificate| {
            isolated_node(limits, shared_strategy, certificate)
        })
    }

    /// Starts a node whose control plane only provides the message log.
    pub(super) fn with_log(
        channel: ControlChannel,
        limits: Limits,
        changes: impl IntoIterator<Item = Change>,
    ) -> TestBroker {
        let new = |limits, certificate| {
            served_by(channel, limits, SharedSubscriptionStrategy::default(), certificate)
        };
        let broker = TestBroker::start_with(limits, changes, new);
        tokio::spawn(broker.node.log_client.clone().run());
        broker
    }

    fn start_with(
        mut limits: Limits,
        changes: impl IntoIterator<Item = Change>,
        new: impl FnOnce(Limits, Arc<ServerCertificate>) -> Arc<NodeComponents>,
    ) -> TestBroker {
        // The default would close connections within `TEST_TIMEOUT`, and hide a missing close.
        if limits.connect_timeout == Limits::default().connect_timeout {
            limits.connect_timeout = Duration::from_secs(3600);
        }
        // The reason code shows a test why its connection ended.
        limits.session.transient_reason_codes = true;
        let quic_streams_max = limits.quic_streams_max;
        let leaf = self_signed_ca();
        let certificate = Arc::<ServerCertificate>::default();
        let certified =
            CertifiedKey::from_der(leaf.chain(), leaf.key(), &provider()).expect("the key should match");
        certificate.set(certified, Vec::new());
        let node = new(limits, certificate);
        let view = view(changes);
        node.trust.update(&view);
        node.access.view.store(Arc::new(view));
        node.access.freshness.set_grace(clock::now(), LeaseGracePeriod::Never);
        node.access.freshness.grant(clock::now(), 600_000);
        let setup = node.tls(None).expect("there is a certificate");
        let acceptor = |protocol| setup.acceptor(protocol).expect("a configuration");
        let websocket = || WebSocketOptions { path: "/mqtt".to_owned(), ..WebSocketOptions::default() };
        let serve = |layers: TransportLayers| {
            let socket =
                bind("tests", "127.0.0.1:0".parse().expect("an address"), false).expect("a free port");
            let address = socket.local_addr().expect("a local address");
            let server = node.server.clone();
            tokio::spawn(async move { tcp::serve(&server, socket, Arc::new(layers)).await });
            address
        };
        let tcp = serve(TransportLayers::default());
        let tls =
            serve(TransportLayers { tls: Some(acceptor(AlpnProtocol::Mqtt)), ..TransportLayers::default() });
        let ws = serve(TransportLayers { websocket: Some(websocket()), ..TransportLayers::default() });
        let wss = serve(TransportLayers {
            tls: Some(acceptor(AlpnProtocol::Http)),
            websocket: Some(websocket()),
            ..TransportLayers::default()
        });
        let proxied = serve(TransportLayers { proxy: true, ..TransportLayers::default() });
        let proxied_tls = serve(TransportLayers {
            proxy: true,
            tls: Some(acceptor(AlpnProtocol::Mqtt)),
            ..TransportLayers::default()
        });
        let serve_quic = |data_streams_max| {
            let socket =
                bind_udp("tests", "127.0.0.1:0".parse().expect("an address"), false).expect("a free port");
            let address = socket.local_addr().expect("a local address");
            let config = Arc::new(setup.config(AlpnProtocol::Mqtt).expect("a configuration"));
            let secret = quic::StatelessResetSecret::new("bench", b"secret");
            let endpoint = quic::endpoint(
                socket,
                config,
                data_streams_max,
                &secret,
                node.server.scheduler.clone(),
                &node.metrics,
            )
            .expect("an endpoint");
            let server = node.server.clone();
            tokio::spawn(async move {
                quic::serve(
                    &server,
                    &endpoint,
                    data_streams_max > 0,
                    crate::transport::ListenerRules::default(),
                )
                .await;
            });
            address
        };
        let quic = serve_quic(0);
        let multi_stream = serve_quic(quic_streams_max);
        let sessions = node.sessions.clone();
        tokio::spawn(async move { sessions.run().await });
        TestBroker { node, tcp, tls, ws, wss, quic, multi_stream, proxied, proxied_tls }
    }

    pub(super) async fn tcp(&self, client_id: &str) -> TestClient<TcpStream> {
        let mut client = self.socket().await;
        assert_eq!(client.connect(client_id).await, 0, "{client_id} should be accepted");
        client
    }

    /// Returns an accepted client and its Session Present flag.
    pub(super) async fn tcp_with(
        &self,
        client_id: &str,
        connect: ConnectOptions,
    ) -> (TestClient<TcpStream>, bool) {
        let mut client = self.socket().await;
        let (present, reason) = client.connect_with(client_id, connect).await;
        assert_eq!(reason, 0, "{client_id} should be accepted");
        (client, present)
    }

    /// Returns a client with a persistent session that has subscribed to `filter` at QoS 1.
    pub(super) async fn persistent_subscriber(&self, client_id: &str, filter: &str) -> TestClient<TcpStream> {
        let (mut client, _) = self.tcp_with(client_id, PERSISTENT).await;
        client.subscribe(filter).await;
        client
    }

    pub(super) async fn socket(&self) -> TestClient<TcpStream> {
        TestClient { stream: TcpStream::connect(self.tcp).await.expect("connect failed") }
    }

    pub(super) async fn handshake(
        &self,
        config: &Arc<rustls::ClientConfig>,
    ) -> std::io::Result<TestClient<TlsStream<TcpStream>>> {
        Ok(TestClient { stream: connect_tls(self.tls, config).await? })
    }

    /// Applies an event as the watch driver does, and returns the number of sessions cut.
    pub(super) fn apply(&self, change: Change) -> u64 {
        let revision = Revision(self.node.access.view.load().revision().0 + 1);
        let actor = String::new();
        let action = String::new();
        let event = Event { revision, time: Millis(0), actor, action, changes: vec![change] };
        let access = &self.node.access;
        let mut view = View::clone(&access.view.load());
        let affected = view.apply(&event);
        access.view.store(Arc::new(view));
        let swept = access.sweep(&affected);
        let sessions = swept.sessions;
        access.finish(swept);
        self.node.sessions.discard(None);
        sessions
    }

    /// Advances tokio's clock until `total` handshakes have reached the default `handshake_timeout`.
    pub(super) async fn expire_handshakes(&self, total: u64) {
        let start = Instant::now();
        let timed_out = &self.node.metrics.handshakes.timed_out;
        while timed_out.get() < total {
            assert!(start.elapsed() < TEST_TIMEOUT, "only {} handshakes timed out", timed_out.get());
            tokio::time::sleep(Duration::from_millis(5)).await;
            advance_timers(Limits::default().handshake_timeout).await;
        }
        assert_eq!(timed_out.get(), total);
    }

    pub(super) async fn until(&self, what: &str, mut predicate: impl FnMut(&NodeComponents) -> bool) {
        let start = Instant::now();
        while !predicate(&self.node) {
            assert!(start.elapsed() < TEST_TIMEOUT, "timed out waiting for: {what}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// The options of a CONNECT.
#[derive(Clone, Copy, Default)]
pub(super) struct ConnectOptions {
    pub(super) clean_start: bool,
    pub(super) expiry_s: u32,
    /// If set, adds a will with payload `gone`, topic `will` and this delay.
    pub(super) will_delay_s: Option<u32>,
}

pub(super) const PERSISTENT: ConnectOptions =
    ConnectOptions { clean_start: false, expiry_s: 3600, will_delay_s: None };

/// A TLS connection to a listener.
pub(super) async fn connect_tls(
    address: SocketAddr,
    config: &Arc<rustls::ClientConfig>,
) -> std::io::Result<TlsStream<TcpStream>> {
    let socket = TcpStream::connect(address).await.expect("connect failed");
    let name = ServerName::try_from("localhost").expect("a name");
    TlsConnector::from(config.clone()).connect(name, socket).await
}

/// A minimal MQTT 5.0 client.
pub(super) struct TestClient<S> {
    pub(super) stream: S,
}

impl<S: AsyncRead + AsyncWrite + Unpin> TestClient<S> {
    pub(super) async fn send(&mut self, packet: &[u8]) {
        self.stream.write_all(packet).await.expect("send failed");
        self.stream.flush().await.expect("send failed");
    }

    /// Connects, and returns the CONNACK reason code.
    pub(super) async fn connect(&mut self, client_id: &str) -> u8 {
        self.connect_with(client_id, ConnectOptions { clean_start: true, ..ConnectOptions::default() })
            .await
            .1
    }

    /// Connects, and returns Session Present and the CONNACK reason code.
    pub(super) async fn connect_with(&mut self, client_id: &str, connect: ConnectOptions) -> (bool, u8) {
        let will_flag = if connect.will_delay_s.is_some() { 4 } else { 0 };
        let flags = u8::from(connect.clean_start) << 1 | will_flag;
        let mut body = vec![0, 4, b'M', b'Q', b'T', b'T', 5, flags, 0, 60, 5, 0x11];
        body.extend(connect.expiry_s.to_be_bytes());
        body.extend([0, short(client_id.len())]);
        body.extend(client_id.as_bytes());
        if let Some(delay_s) = connect.will_delay_s {
            body.extend([5, 0x18]);
            body.extend(delay_s.to_be_bytes());
            body.extend(b"\0\x04will\0\x04gone");
        }
        self.send(&packet(0x10, &body)).await;
        let (first, body) = self.receive().await.expect("a response");
        assert_eq!(first, 0x20, "CONNACK");
        (body[0] == 1, body[1])
    }

    /// Subscribes at QoS 1, and returns the SUBACK reason code.
    pub(super) async fn subscribe(&mut self, filter: &str) -> u8 {
        self.subscribe_with(filter, 1).await
    }

    /// Subscribes with these Subscription Options, and returns the SUBACK reason code.
    pub(super) async fn subscribe_with(&mut self, filter: &str, options: u8) -> u8 {
        let mut body = vec![0, 1, 0, 0, short(filter.len())];
        body.extend(filter.as_bytes());
        body.push(options);
        self.send(&packet(0x82, &body)).await;
        let (first, body) = self.receive().await.expect("a response");
        assert_eq!(first, 0x90, "SUBACK");
        body[3]
    }

    /// Publishes at QoS 1 without waiting for PUBACK.
    pub(super) async fn publish(&mut self, topic: &str, payload: &[u8]) {
        let mut body = vec![0, short(topic.len())];
        body.extend(topic.as_bytes());
        body.extend([0, 9, 0]);
        body.extend(payload);
        self.send(&packet(0x32, &body)).await;
    }

    /// Publishes at QoS 0.
    pub(super) async fn publish_qos0(&mut self, topic: &str, payload: &[u8]) {
        self.publish_by(0x30, topic, payload).await;
    }

    /// Publishes at QoS 0 with RETAIN.
    pub(super) async fn publish_retained(&mut self, topic: &str, payload: &[u8]) {
        self.publish_by(0x31, topic, payload).await;
    }

    async fn publish_by(&mut self, first: u8, topic: &str, payload: &[u8]) {
        let mut body = vec![0, short(topic.len())];
        body.extend(topic.as_bytes());
        body.push(0);
        body.extend(payload);
        self.send(&packet(first, &body)).await;
    }

    pub(super) async fn ping(&mut self) {
        self.send(&[0xc0, 0]).await;
        assert_eq!(self.receive().await, Some((0xd0, vec![])));
    }

    /// Returns the first byte and body of the next packet, or `None` at the end of the stream.
    pub(super) async fn receive(&mut self) -> Option<(u8, Vec<u8>)> {
        tokio::time::timeout(TEST_TIMEOUT, self.receive_without_timeout())
            .await
            .expect("timed out waiting for data")
    }

    async fn receive_without_timeout(&mut self) -> Option<(u8, Vec<u8>)> {
        let first = self.stream.read_u8().await.ok()?;
        let mut length = 0;
        let mut shift = 0;
        loop {
            let byte = self.stream.read_u8().await.ok()?;
            length |= usize::from(byte & 0x7f) << shift;
            shift += 7;
            if byte < 0x80 {
                break;
            }
        }
        let mut body = vec![0; length];
        self.stream.read_exact(&mut body).await.ok()?;
        Some((first, body))
    }

    /// Expects a DISCONNECT with this reason, then the end of the stream.
    pub(super) async fn expect_disconnect(&mut self, reason: u8) {
        let (first, body) = self.receive().await.expect("DISCONNECT");
        assert_eq!((first, body.first().copied()), (0xe0, Some(reason)));
        assert_eq!(self.receive().await, None);
    }
}

/// Builds an MQTT 5.0 CONNECT.
pub(super) fn connect(client_id: &str) -> Vec<u8> {
    let mut body = vec![0, 4, b'M', b'Q', b'T', b'T', 5, 2, 0, 60, 0, 0, short(client_id.len())];
    body.extend(client_id.as_bytes());
    packet(0x10, &body)
}

fn short(length: usize) -> u8 {
    u8::try_from(length).expect("the length should fit")
}

pub(super) fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![first];
    let mut length = body.len();
    loop {
        let low = u8::try_from(length % 128).expect("below 128");
        length /= 128;
        packet.push(if length > 0 { low | 0x80 } else { low });
        if length == 0 {
            break;
        }
    }
    packet.extend(body);
    packet
}

pub(super) fn optional() -> Change {
    setting("client_certificate", "optional")
}

/// Starts a node with the default limits that accepts clients without a certificate.
pub(super) fn broker() -> TestBroker {
    broker_with(Limits::default())
}

pub(super) fn broker_with(limits: Limits) -> TestBroker {
    TestBroker::new(limits, [optional()])
}

pub(super) fn with_authority() -> (TestBroker, TestAuthority, TestCertificate) {
    let authority = TestAuthority::new("devices");
    let known = authority.change("devices", State::Active, true);
    let leaf = authority.issue("urn:revoq:default:meter-1");
    (TestBroker::new(Limits::default(), [known, optional()]), authority, leaf)
}
