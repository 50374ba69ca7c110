//! Connection tests over QUIC, using quinn's client.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ConnectionError, Endpoint, RecvStream, SendStream, TransportErrorCode};
use revoq_credentials::{Change, Millis, State, TenantName};
use rustls::version::TLS13;
use rustls::{AlertDescription, ClientConfig};
use tokio::io::{AsyncWriteExt, Join};
use tokio::net::TcpStream;

use super::harness::{TEST_TIMEOUT, TestBroker, TestClient, broker, broker_with, optional, with_authority};
use crate::config::{Limits, QUIC_WEIGHT};
use crate::transport::quic::{INITIAL_WINDOW, WINDOW};
use crate::transport::tls::tests::certificates::{TestAuthority, denied, revoked, setting};
use crate::transport::tls::tests::{client, counting_client, resolver};

pub(super) type QuicTestClient = TestClient<Join<RecvStream, SendStream>>;

/// Connects from a new endpoint with this ALPN protocol, sharing the session tickets of `config`.
pub(super) async fn dial(
    address: SocketAddr,
    config: &Arc<ClientConfig>,
    protocol: &str,
) -> Result<quinn::Connection, ConnectionError> {
    let mut config = ClientConfig::clone(config);
    config.alpn_protocols = vec![protocol.into()];
    let config = QuicClientConfig::try_from(config).expect("TLS 1.3");
    let endpoint = Endpoint::client("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let config = quinn::ClientConfig::new(Arc::new(config));
    endpoint.connect_with(config, address, "localhost").expect("a valid client configuration").await
}

pub(super) async fn open(
    address: SocketAddr,
    config: &Arc<ClientConfig>,
) -> (quinn::Connection, QuicTestClient) {
    let connection = dial(address, config, "mqtt").await.expect("handshake failed");
    let (send, receive) = connection.open_bi().await.expect("a stream");
    (connection, TestClient { stream: tokio::io::join(receive, send) })
}

pub(super) async fn closed(connection: &quinn::Connection) -> ConnectionError {
    tokio::time::timeout(TEST_TIMEOUT, connection.closed()).await.expect("the connection should close")
}

/// Expects a rejection in the handshake, which a TLS 1.3 client may only see afterwards.
async fn refused(broker: &TestBroker, config: &Arc<ClientConfig>) -> ConnectionError {
    match dial(broker.quic, config, "mqtt").await {
        Ok(connection) => closed(&connection).await,
        Err(refused) => refused,
    }
}

/// Returns whether the server closed the connection with this TLS alert (RFC 9001 section 4.8).
fn is_alert(error: &ConnectionError, alert: AlertDescription) -> bool {
    let code = TransportErrorCode::crypto(alert.into());
    matches!(error, ConnectionError::ConnectionClosed(close) if close.error_code == code)
}

#[tokio::test]
async fn messages_pass_to_and_from_tcp() {
    let broker = broker();
    let (connection, mut one) = open(broker.quic, &client(None, &TLS13)).await;
    assert_eq!(one.connect("one").await, 0);
    assert_eq!(one.subscribe("t").await, 1);
    let mut names = Vec::new();
    broker.node.access.registry.each(|entry| names.push(entry.transport.name()));
    assert_eq!(names, ["QUIC"]);
    let mut tcp = broker.tcp("tcp").await;
    tcp.subscribe("t").await;
    // Larger than the flow control windows.
    for size in [10, 900_000] {
        tcp.publish("t", &vec![7; size]).await;
        let (_, body) = one.receive().await.expect("PUBLISH");
        assert!(body.ends_with(&vec![7; size]));
        for _ in 0..2 {
            tcp.receive().await.expect("PUBACK, and PUBLISH");
        }
    }
    one.publish("t", &[9; 900_000]).await;
    let (_, body) = tcp.receive().await.expect("PUBLISH");
    assert!(body.ends_with(&[9; 900_000]));
    // Only one stream is allowed, and no datagrams.
    assert_eq!(connection.max_datagram_size(), None);
    let mut second = Box::pin(connection.open_bi());
    let mut uni = Box::pin(connection.open_uni());
    broker.tcp("later").await.ping().await;
    let are_granted =
        poll_fn(|cx| Poll::Ready(second.as_mut().poll(cx).is_ready() || uni.as_mut().poll(cx).is_ready()));
    assert!(!are_granted.await);
    connection.close(5_u8.into(), b"bye");
    broker.until("only the TCP client to remain", |node| node.access.registry.len() == 1).await;
}

#[tokio::test]
async fn the_cut_closes_the_connection() {
    let (broker, _, leaf) = with_authority();
    let config = client(Some(&leaf), &TLS13);
    let (connection, mut session) = open(broker.quic, &config).await;
    assert_eq!(session.connect("session").await, 0);
    assert_eq!(broker.apply(denied(&leaf)), 1);
    session.expect_disconnect(0x98).await;
    let ended = closed(&connection).await;
    assert!(
        matches!(&ended, ConnectionError::ApplicationClosed(close) if close.error_code == 0_u8.into()),
        "{ended:?}"
    );
    broker.apply(revoked(&leaf));
    let refused = refused(&broker, &config).await;
    assert!(is_alert(&refused, AlertDescription::CertificateRevoked), "{refused:?}");
    broker.until("the failure to be counted", |node| node.metrics.handshakes.failed.get() == 1).await;
    broker.apply(Change::Allowed(leaf.fingerprint()));
    let (_connection, mut again) = open(broker.quic, &config).await;
    assert_eq!(again.connect("session").await, 0);
    assert_eq!(broker.node.metrics.resets.get(), 0);
}

#[tokio::test]
async fn a_rejected_certificate_is_recorded_with_its_own_cause_and_device() {
    let authority = TestAuthority::new("devices");
    let [leaf, old] = [
        authority.issue("urn:revoq:default:meter-1"),
        authority.issue_until("urn:revoq:default:meter-2", 2020),
    ];
    let good = authority.issue("urn:revoq:default:meter-3");
    let anonymous = client(None, &TLS13);
    let mut stolen = ClientConfig::clone(&anonymous);
    stolen.client_auth_cert_resolver = resolver(good.chain(), &leaf);
    let stolen = Arc::new(stolen);
    for _ in 0..3 {
        // A node merges repeated refusals, so each round starts a new node.
        let changes = [authority.change("devices", State::Active, true), optional(), revoked(&leaf)];
        let broker = TestBroker::new(Limits::default(), changes);
        refused(&broker, &client(Some(&leaf), &TLS13)).await;
        refused(&broker, &client(Some(&old), &TLS13)).await;
        refused(&broker, &stolen).await;
        dial(broker.quic, &anonymous, "h3").await.expect_err("another protocol");
        // A failure over TCP, on the same thread.
        let mut plain = TcpStream::connect(broker.tls).await.expect("connect failed");
        plain.write_all(&[0x10, 0x12]).await.expect("send failed");
        let mut expected = [
            ("default/meter-1", "certificate denied"),
            ("default/meter-2", "certificate expired"),
            ("", "wrong private key"),
            ("", "no common ALPN protocol"),
            ("", "no TLS"),
        ];
        let refusals = &broker.node.access.refusals;
        broker
            .until("all rejections to be recorded", |_| refusals.last(usize::MAX).len() == expected.len())
            .await;
        let recorded = refusals.last(usize::MAX).into_iter();
        let mut recorded: Vec<_> =
            recorded.map(|refusal| (refusal.device_path(), refusal.why.text)).collect();
        recorded.sort();
        expected.sort_unstable();
        let recorded: Vec<_> = recorded.iter().map(|(who, cause)| (&who[..], &cause[..])).collect();
        assert_eq!(recorded, expected);
    }
}

#[tokio::test]
async fn resumption_does_not_admit_a_suspended_certificate() {
    let (broker, _, leaf) = with_authority();
    broker.node.tickets.set([(&[1; 16][..], &[1; 32][..])].into_iter());
    let (config, full) = counting_client(Some(&leaf), &TLS13);
    let (_connection, mut session) = open(broker.quic, &config).await;
    assert_eq!(session.connect("session").await, 0);
    session.ping().await;
    broker.apply(denied(&leaf));
    session.expect_disconnect(0x98).await;
    let (_connection, mut again) = open(broker.quic, &config).await;
    assert_eq!(again.connect("again").await, 0x87);
    assert_eq!(full.load(Ordering::SeqCst), 1, "the second one was resumed");
}

#[tokio::test]
async fn requiring_certificates_cuts_anonymous_clients() {
    let (broker, _, leaf) = with_authority();
    let (_with, mut with) = open(broker.quic, &client(Some(&leaf), &TLS13)).await;
    assert_eq!(with.connect("with").await, 0);
    let anonymous = client(None, &TLS13);
    let (connection, mut without) = open(broker.quic, &anonymous).await;
    assert_eq!(without.connect("without").await, 0);
    assert_eq!(broker.apply(setting("client_certificate", "required")), 1);
    without.expect_disconnect(0x87).await;
    closed(&connection).await;
    with.ping().await;
    let refused = refused(&broker, &anonymous).await;
    assert!(is_alert(&refused, AlertDescription::CertificateRequired), "{refused:?}");
}

#[tokio::test]
async fn a_client_that_never_reads_is_dropped_at_the_deadline() {
    let broker = TestBroker::new(Limits::default(), [optional(), setting("cut_deadline", "300ms")]);
    let (connection, mut stalled) = open(broker.quic, &client(None, &TLS13)).await;
    assert_eq!(stalled.connect("deaf").await, 0);
    stalled.subscribe("t").await;
    let mut publisher = broker.tcp("loud").await;
    for _ in 0..10 {
        publisher.publish("t", &[0; 300_000]).await;
        publisher.receive().await.expect("PUBACK");
    }
    let name = TenantName::default();
    let state = State::Suspended;
    broker.apply(Change::Tenant { name, state, created: Millis(0) });
    broker.until("a reset", |node| node.metrics.resets.get() > 0).await;
    closed(&connection).await;
    broker.until("no session", |node| node.access.registry.len() == 0).await;
}

#[tokio::test]
async fn a_peer_that_opens_no_stream_times_out() {
    let limits = Limits { handshake_timeout: Duration::from_millis(500), ..Limits::default() };
    let broker = broker_with(limits);
    // On a busy machine, the timeout may already end the TLS handshake.
    if let Ok(silent) = dial(broker.quic, &client(None, &TLS13), "mqtt").await {
        closed(&silent).await;
    }
    broker.until("the timeout", |node| node.metrics.handshakes.timed_out.get() > 0).await;
    broker.until("no connection", |node| node.metrics.connections.get() == 0).await;
}

#[tokio::test]
async fn non_mqtt_peers_hold_no_connection_permit() {
    let broker = broker();
    let config = client(None, &TLS13);
    let other = dial(broker.quic, &config, "h3").await.expect_err("another protocol");
    assert!(is_alert(&other, AlertDescription::NoApplicationProtocol), "{other:?}");
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    for size in [1, 20, 1200, 9000] {
        for first in [0_u8, 0x40, 0xc0, 0xc3, 0xff] {
            let mut junk = vec![0x5a; size];
            junk[0] = first;
            socket.send_to(&junk, broker.quic).expect("send failed");
        }
    }
    let (_connection, mut good) = open(broker.quic, &config).await;
    assert_eq!(good.connect("good").await, 0);
    broker.until("one connection", |node| node.metrics.connections.get() == 1).await;
}

#[tokio::test]
async fn addresses_are_validated_before_they_are_counted() {
    let limits = Limits { connections_per_address_max: 1, ..Limits::default() };
    let broker = broker_with(limits);
    let config = client(None, &TLS13);
    let (connection, mut one) = open(broker.quic, &config).await;
    assert_eq!(one.connect("one").await, 0);
    let refused = dial(broker.quic, &config, "mqtt").await.expect_err("the address should be at its limit");
    assert!(
        matches!(&refused, ConnectionError::ConnectionClosed(close) if close.error_code == TransportErrorCode::CONNECTION_REFUSED),
        "{refused:?}"
    );
    assert_eq!(broker.node.metrics.limits.connections_per_address.get(), 1);
    connection.close(0_u8.into(), b"");
    broker.until("a connection to close", |node| node.metrics.connections.get() == 0).await;
    open(broker.quic, &config).await.1.connect("two").await;
}

#[tokio::test]
async fn draining_disconnects_clients_and_closes_the_listener() {
    let broker = broker();
    let config = client(None, &TLS13);
    let (connection, mut one) = open(broker.quic, &config).await;
    assert_eq!(one.connect("one").await, 0);
    assert_eq!(broker.node.access.drain(), 1);
    one.expect_disconnect(0x8b).await;
    closed(&connection).await;
    broker.until("a closed port", |_| std::net::UdpSocket::bind(broker.quic).is_ok()).await;
}

#[tokio::test]
async fn the_memory_for_connections_holds_for_any_mix_of_transports() {
    let broker = broker_with(Limits { connections_max: 2 * QUIC_WEIGHT + 1, ..Limits::default() });
    let config = client(None, &TLS13);
    let mut clients = Vec::new();
    for name in ["one", "two"] {
        let (connection, mut session) = open(broker.quic, &config).await;
        assert_eq!(session.connect(name).await, 0);
        clients.push((connection, session));
    }
    assert!(dial(broker.quic, &config, "mqtt").await.is_err());
    assert_eq!(broker.node.metrics.limits.connections.get(), 1);
    let _last = broker.tcp("last").await;
    assert_eq!(broker.socket().await.receive().await, None);
    clients.remove(0).0.close(0_u8.into(), b"");
    broker.until("the connection to close", |node| node.metrics.connections.get() == 2).await;
    // Sockets that send nothing make room.
    let mut silent = Vec::new();
    for _ in 0..QUIC_WEIGHT {
        silent.push(broker.socket().await);
    }
    broker
        .until("the node to be full", |node| node.metrics.connections.get() == 2 + QUIC_WEIGHT as u64)
        .await;
    let (_connection, mut session) = open(broker.quic, &config).await;
    assert_eq!(session.connect("three").await, 0);
    for mut socket in silent {
        assert_eq!(socket.receive().await, None);
    }
}

#[tokio::test]
async fn a_receive_window_grows_only_for_large_input_and_while_its_tenant_has_room() {
    let (broker, _, leaf) = with_authority();
    let config = client(Some(&leaf), &TLS13);
    let windows = broker.node.router.for_tenant(&TenantName::default()).quic_windows.clone();
    let (connection, mut session) = open(broker.quic, &config).await;
    assert_eq!(session.connect("session").await, 0);
    session.publish("t", b"small").await;
    assert_eq!(windows.held(), 0);
    windows.resize(0, windows.capacity());
    while broker.node.metrics.limits.quic_windows.get() == 0 {
        session.publish("t", &vec![0; 200_000]).await;
    }
    windows.resize(windows.capacity(), 0);
    while windows.held() == 0 {
        session.publish("t", &vec![0; 200_000]).await;
    }
    assert_eq!(windows.held(), (WINDOW - INITIAL_WINDOW) as usize);
    connection.close(0_u8.into(), b"");
    broker.until("the window to be released", |_| windows.held() == 0).await;
}
