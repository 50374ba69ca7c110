//! Per-address connection rate limits, on every kind of listener.

use std::net::SocketAddr;
use std::time::Duration;

use quinn::{ConnectionError, TransportErrorCode};
use rustls::pki_types::ServerName;
use rustls::version::TLS13;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;

use super::harness::{TEST_TIMEOUT, TestBroker, TestClient, broker_with, connect_tls};
use super::quic::dial;
use crate::clock::simulated::FrozenClock;
use crate::config::Limits;
use crate::transport::tls::tests::client;

/// The burst size: one second's worth of connections, plus one.
const BURST: u64 = 3;
const TRIES: u64 = 8;

fn broker() -> TestBroker {
    let limits = Limits { connect_rate_per_address_max: Some(2), ..Limits::default() };
    broker_with(limits)
}

fn refused(broker: &TestBroker) -> u64 {
    broker.node.metrics.limits.connect_rate_per_address.get()
}

async fn from(host: [u8; 4], to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind((host, 0).into()).expect("all of 127/8 is loopback");
    socket.connect(to).await.expect("connect failed")
}

async fn is_closed(mut stream: TcpStream) -> bool {
    tokio::time::timeout(TEST_TIMEOUT, stream.read(&mut [0])).await.is_ok_and(|read| !matches!(read, Ok(1..)))
}

#[tokio::test]
async fn only_the_address_over_its_rate_limit_is_rejected() {
    let _clock = FrozenClock::new();
    for kind in ["tcp", "tls", "ws", "wss"] {
        let broker = broker();
        let to = match kind {
            "tcp" => broker.tcp,
            "tls" => broker.tls,
            "ws" => broker.ws,
            _ => broker.wss,
        };
        let mut streams = Vec::new();
        for _ in 0..TRIES {
            streams.push(from([127, 0, 0, 1], to).await);
        }
        broker
            .until("all to be accepted or rejected", |node| {
                node.metrics.connections.get() + refused(&broker) >= TRIES
            })
            .await;
        assert_eq!(refused(&broker), TRIES - BURST, "{kind}");
        let mut closed = Vec::new();
        for stream in streams {
            closed.push(Box::pin(is_closed(stream)));
        }
        let (first, ..) = futures_util::future::select_all(closed).await;
        assert!(first, "{kind}: no connection was closed");
        let _other = from([127, 0, 0, 2], to).await;
        broker.until("the second address", |node| node.server.limiter.tracked_addresses() == 2).await;
        broker.node.update_gauges();
        assert_eq!(broker.node.metrics.connect_rate_addresses.get(), 2);
        assert_eq!(broker.node.metrics.handshakes.failed.get(), 0, "{kind}: there was no handshake");
    }
}

#[tokio::test]
async fn a_rate_limited_client_is_accepted_later() {
    let clock = FrozenClock::new();
    let broker = broker();
    let config = client(None, &TLS13);
    for attempt in 0..TRIES {
        assert_eq!(connect_tls(broker.tls, &config).await.is_ok(), attempt < BURST, "{attempt}");
    }
    // Rejected attempts do not count, so the next connection is due after half a second.
    clock.advance(Duration::from_millis(499)).await;
    assert!(connect_tls(broker.tls, &config).await.is_err());
    clock.advance(Duration::from_millis(1)).await;
    let stream = connect_tls(broker.tls, &config).await.expect("handshake failed");
    assert_eq!(TestClient { stream }.connect("again").await, 0);
}

#[tokio::test]
async fn a_flood_from_one_address_does_not_use_up_the_node_rate() {
    let _clock = FrozenClock::new();
    let limits =
        Limits { connect_rate_per_address_max: Some(1), connect_rate_max: Some(20), ..Limits::default() };
    let broker = broker_with(limits);
    let mut flood = Vec::new();
    for _ in 0..100 {
        flood.push(from([127, 0, 0, 1], broker.tcp).await);
    }
    broker.until("refusals", |_| refused(&broker) > 90).await;
    let mut other = TestClient { stream: from([127, 0, 0, 2], broker.tcp).await };
    assert_eq!(other.connect("other").await, 0);
    assert_eq!(broker.node.metrics.limits.connect_rate.get(), 0);
}

#[tokio::test]
async fn behind_a_load_balancer_the_limit_applies_to_the_client_network() {
    let _clock = FrozenClock::new();
    let broker = broker();
    let attempt = async |addresses: &str| {
        let mut stream = TcpStream::connect(broker.proxied_tls).await.expect("connect failed");
        let header = format!("PROXY {addresses} 54321 8883\r\n");
        stream.write_all(header.as_bytes()).await.expect("send failed");
        let name = ServerName::try_from("localhost").expect("a name");
        TlsConnector::from(client(None, &TLS13)).connect(name, stream).await
    };
    let mut accepted = Vec::new();
    let mut closed = 0;
    for host in 1..=TRIES {
        match attempt(&format!("TCP6 2001:db8::{host} 2001:db8::ffff")).await {
            Ok(stream) => accepted.push(stream),
            Err(_) => closed += 1,
        }
    }
    assert!(closed > 0 && refused(&broker) == closed, "{closed} of {}", refused(&broker));
    assert_eq!(broker.node.metrics.handshakes.failed.get(), 0, "refused before the handshake");
    for other in ["TCP6 2001:db8:0:1::1 2001:db8::ffff", "TCP4 203.0.113.7 192.0.2.1"] {
        let stream = attempt(other).await.expect("another network");
        assert_eq!(TestClient { stream }.connect("other").await, 0);
    }
    assert_eq!(refused(&broker), closed);
    broker.node.update_gauges();
    assert_eq!(
        broker.node.metrics.connect_rate_addresses.get(),
        3,
        "the load balancer's address is not tracked"
    );
}

#[tokio::test]
async fn quic_connections_over_the_limit_are_rejected_before_the_handshake() {
    let _clock = FrozenClock::new();
    let broker = broker();
    let config = client(None, &TLS13);
    let mut connections = Vec::new();
    let mut refusals = 0;
    for _ in 0..TRIES {
        match dial(broker.quic, &config, "mqtt").await {
            Ok(connection) => connections.push(connection),
            Err(ConnectionError::ConnectionClosed(close))
                if close.error_code == TransportErrorCode::CONNECTION_REFUSED =>
            {
                refusals += 1;
            }
            Err(other) => panic!("{other:?}"),
        }
    }
    assert!(refusals > 0 && refused(&broker) == refusals, "{refusals} of {}", refused(&broker));
    let served = connections.len() as u64;
    broker
        .until("the accepted clients' handshakes", |node| node.metrics.handshakes.quic.get() == served)
        .await;
    assert_eq!(served + refusals, TRIES);
}
