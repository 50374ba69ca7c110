use std::time::Duration;

use futures_util::future::join_all;
use revoq_overload::{Bottleneck, STALL_MAX_MS};
use rustls::version::TLS13;
use tokio::net::TcpStream;

use super::harness::{TestBroker, TestClient, broker, packet};
use super::replica::InMemoryReplica;
use crate::clock::simulated::FrozenClock;
use crate::config::Limits;
use crate::transport::tls::tests::certificates::setting;
use crate::transport::tls::tests::client;

/// Sends a CONNECT for a persistent session, with a will on the topic `w`.
async fn attempt(broker: &TestBroker, number: u8) -> TestClient<TcpStream> {
    let header = b"\0\x04MQTT\x05\x04\0\x3c\x05\x11\0\0\x01\0\0\x03";
    let body = [header.as_slice(), format!("{number:03}").as_bytes(), b"\0\0\x01w\0\x04gone"].concat();
    let mut client = broker.socket().await;
    client.send(&packet(0x10, &body)).await;
    client
}

#[tokio::test]
async fn abandoned_attempts_cause_no_takeover_and_no_will() {
    let _clock = FrozenClock::new();
    let replica = InMemoryReplica::start().await;
    let settings = [("client_certificate", "optional"), ("sessions", "replicated"), ("lease", "60s")];
    let settings = settings.map(|(key, value)| setting(key, value));
    let broker = TestBroker::with_log(replica.channel(), Limits::default(), settings);
    let mut connected = broker.tcp("255").await;
    connected.subscribe_with("w", 0).await;
    replica.block_commits(true);
    broker.node.server.limiter.shedder.set_log_share(1);
    let mut attempts = join_all((0..40).map(|number| attempt(&broker, number))).await;
    broker
        .until("a queue", |node| node.server.limiter.shedder.waiting() == 8 && node.sessions.len().0 == 33)
        .await;
    attempts.push(attempt(&broker, 255).await);
    broker.until("the rival to wait", |node| node.server.limiter.shedder.waiting() == 9).await;
    drop(attempts);
    broker.until("the queue to empty", |node| node.server.limiter.shedder.waiting() == 0).await;
    replica.block_commits(false);
    broker.until("the claims to end", |node| node.metrics.connections.get() == 1).await;
    // A retained message passes through the log, and so follows any will.
    connected.publish_retained("w", b"marker").await;
    assert!(connected.receive().await.expect("a message").1.ends_with(b"marker"));
}

#[tokio::test]
async fn excess_clients_are_closed_before_tls() {
    let clock = FrozenClock::new();
    let broker = broker();
    let mut connected = broker.tcp("connected").await;
    let shedder = &broker.node.server.limiter.shedder;
    let stalled: Vec<_> = (0..5_000).map(|_| shedder.count_hash()).collect();
    let config = client(None, &TLS13);
    let (handshake, ()) = tokio::join!(broker.handshake(&config), async {
        broker.until("the client to wait", |_| shedder.waiting() == 1).await;
        connected.ping().await;
        clock.advance(Duration::from_millis(STALL_MAX_MS)).await;
    });
    assert!(handshake.is_err());
    assert_eq!(shedder.shed(Bottleneck::Credentials).get(), 1);
    drop(stalled);
    assert_eq!(broker.handshake(&config).await.expect("a handshake").connect("next").await, 0);
}
