//! Clients behind a load balancer that uses the PROXY protocol.

use rustls::pki_types::ServerName;
use rustls::version::TLS13;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::harness::{TEST_TIMEOUT, TestBroker, TestClient, broker, broker_with, connect};
use crate::config::Limits;
use crate::transport::tls::tests::client;

fn header(address: &str) -> String {
    format!("PROXY TCP4 {address} 192.0.2.1 54321 8883\r\n")
}

async fn connect_proxied(broker: &TestBroker, header: &[u8]) -> TestClient<TcpStream> {
    let mut stream = TcpStream::connect(broker.proxied).await.expect("connect failed");
    stream.write_all(header).await.expect("send failed");
    TestClient { stream }
}

async fn is_closed(mut stream: TcpStream) {
    let mut rest = Vec::new();
    let end = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut rest)).await;
    assert!(end.is_ok() && rest.is_empty(), "{rest:?}");
}

#[tokio::test]
async fn the_client_is_shown_and_limited_by_its_own_address() {
    let broker = broker_with(Limits { connections_per_address_max: 1, ..Limits::default() });
    let mut one = connect_proxied(&broker, header("203.0.113.7").as_bytes()).await;
    assert_eq!(one.connect("one").await, 0);
    let mut addresses = Vec::new();
    broker.node.access.registry.each(|entry| addresses.push(entry.address.to_string()));
    assert_eq!(addresses, ["203.0.113.7:54321"]);
    let mut other = connect_proxied(&broker, header("203.0.113.8").as_bytes()).await;
    assert_eq!(other.connect("other").await, 0);
    let again = connect_proxied(&broker, header("203.0.113.7").as_bytes()).await;
    is_closed(again.stream).await;
    assert_eq!(broker.node.metrics.limits.connections_per_address.get(), 1);
    // A load balancer's own connection is counted under its own address.
    let mut own = connect_proxied(&broker, b"PROXY UNKNOWN\r\n").await;
    assert_eq!(own.connect("own").await, 0);
    drop(one);
    broker.until("a connection to close", |node| node.metrics.connections.get() == 2).await;
    let mut again = connect_proxied(&broker, header("203.0.113.7").as_bytes()).await;
    assert_eq!(again.connect("again").await, 0);
}

#[tokio::test]
async fn the_header_comes_before_tls() {
    let broker = broker();
    let mut socket = TcpStream::connect(broker.proxied_tls).await.expect("connect failed");
    socket.write_all(header("203.0.113.7").as_bytes()).await.expect("send failed");
    let name = ServerName::try_from("localhost").expect("a name");
    let stream =
        TlsConnector::from(client(None, &TLS13)).connect(name, socket).await.expect("handshake failed");
    assert_eq!(TestClient { stream }.connect("one").await, 0);
    let mut addresses = Vec::new();
    broker.node.access.registry.each(|entry| addresses.push(entry.address.to_string()));
    assert_eq!(addresses, ["203.0.113.7:54321"]);
}

#[tokio::test]
async fn a_missing_or_slow_header_closes_the_connection() {
    let broker = broker();
    let mut direct = TcpStream::connect(broker.proxied).await.expect("connect failed");
    direct.write_all(&connect("direct")).await.expect("send failed");
    is_closed(direct).await;
    is_closed(connect_proxied(&broker, b"PROXY TCP4 nobody\r\n").await.stream).await;
    broker.until("two failures", |node| node.metrics.handshakes.no_proxy_header.get() == 2).await;
    let slow = connect_proxied(&broker, b"PROXY TCP4 203.0").await;
    let silent = connect_proxied(&broker, b"").await;
    broker.expire_handshakes(2).await;
    is_closed(slow.stream).await;
    is_closed(silent.stream).await;
    // A listener that expects no header rejects one.
    let mut stream = TcpStream::connect(broker.tcp).await.expect("connect failed");
    stream.write_all(header("203.0.113.7").as_bytes()).await.expect("send failed");
    is_closed(stream).await;
    broker.until("no socket", |node| node.metrics.connections.get() == 0).await;
}
