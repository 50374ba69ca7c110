use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoq_credentials::State;
use rustls::version::{TLS12, TLS13};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tracing::Level;
use tracing::subscriber::DefaultGuard;

use super::harness::{TEST_TIMEOUT, TestBroker, broker, broker_with};
use crate::clock::simulated::FrozenClock;
use crate::config::Limits;
use crate::transport::tls::tests::certificates::{TestAuthority, revoked, setting, version_1};
use crate::transport::tls::tests::client;

/// Reads until the stream is closed or reset.
async fn rest(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    let end = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut bytes)).await;
    assert!(end.is_ok(), "the connection stays open");
    bytes
}

#[tokio::test]
async fn non_tls_connections_are_closed_immediately() {
    let broker = broker();
    let mut stream = TcpStream::connect(broker.tls).await.expect("connect failed");
    stream.write_all(&[0x10, 0x12, 0x00, 0x04, 0x4d, 0x51]).await.expect("send failed");
    assert!(rest(&mut stream).await.is_empty());
    assert_eq!(broker.node.metrics.handshakes.not_tls.get(), 1);
}

#[tokio::test]
async fn stalled_handshakes_do_not_delay_other_clients() {
    let broker = broker();
    let mut stalled = Vec::new();
    for number in 0..300 {
        let mut stream = TcpStream::connect(broker.tls).await.expect("connect failed");
        // Some clients send nothing, and others stop mid-record.
        if number % 2 == 0 {
            stream.write_all(&[0x16, 0x03, 0x01, 0x02]).await.expect("send failed");
        }
        stalled.push(stream);
    }
    let mut good = broker.handshake(&client(None, &TLS13)).await.expect("handshake failed");
    assert_eq!(good.connect("good").await, 0);
    assert_eq!(broker.node.metrics.connections.get(), 301, "the stalled handshakes are still open");
}

#[tokio::test]
async fn a_stalled_handshake_times_out() {
    let broker = broker_with(Limits { handshake_timeout: Duration::from_millis(100), ..Limits::default() });
    let mut stream = TcpStream::connect(broker.tls).await.expect("connect failed");
    stream.write_all(&[0x16]).await.expect("send failed");
    assert!(rest(&mut stream).await.is_empty());
    broker.until("the failure to be counted", |node| node.metrics.handshakes.timed_out.get() == 1).await;
}

#[tokio::test]
async fn silence_after_the_handshake_times_out() {
    let broker = broker_with(Limits { connect_timeout: Duration::from_millis(100), ..Limits::default() });
    let mut stream = TcpStream::connect(broker.tcp).await.expect("connect failed");
    assert!(rest(&mut stream).await.is_empty());
}

#[tokio::test]
async fn each_limit_refuses_and_counts() {
    let broker = broker_with(Limits { handshakes_max: 1, ..Limits::default() });
    let mut idle = TcpStream::connect(broker.tls).await.expect("connect failed");
    broker.until("a connection", |node| node.metrics.connections.get() == 1).await;
    let _second = TcpStream::connect(broker.tls).await.expect("connect failed");
    assert!(rest(&mut idle).await.is_empty());
    assert_eq!(broker.node.metrics.limits.handshakes.get(), 1);

    let limits = Limits { connections_max: 2, connections_per_address_max: 1, ..Limits::default() };
    let broker = broker_with(limits);
    let one = broker.tcp("one").await;
    let mut second = TcpStream::connect(broker.tcp).await.expect("connect failed");
    assert!(rest(&mut second).await.is_empty());
    assert_eq!(broker.node.metrics.limits.connections_per_address.get(), 1);
    drop(one);
    broker.until("a connection to close", |node| node.metrics.connections.get() == 0).await;
    broker.tcp("two").await.ping().await;
}

#[tokio::test]
async fn a_full_node_replaces_a_rejected_client_but_not_an_accepted_one() {
    let limits = Limits { connections_max: 1, ..Limits::default() };
    let broker = broker_with(limits);
    let mut rejected = broker.handshake(&client(Some(&version_1()), &TLS13)).await.expect("a handshake");
    assert_eq!(rejected.connect("rejected").await, 0x88);
    let mut accepted = broker.tcp("accepted").await;
    assert_eq!(broker.socket().await.receive().await, None);
    accepted.ping().await;
}

#[tokio::test]
async fn the_handshake_does_not_wait_for_a_certificate_lookup() {
    let broker = broker();
    for version in [&TLS12, &TLS13] {
        let leaf = version_1();
        let mut stranger =
            broker.handshake(&client(Some(&leaf), version)).await.expect("the signature should be valid");
        // There is no control plane for the lookup.
        assert_eq!(stranger.connect("stranger").await, 0x88);
        broker.apply(revoked(&leaf));
        if let Ok(mut again) = broker.handshake(&client(Some(&leaf), version)).await {
            assert_eq!(again.receive().await, None);
        }
    }
    broker.until("two failures", |node| node.metrics.handshakes.failed.get() == 2).await;
}

#[tokio::test]
async fn a_revoked_authority_is_refused_in_the_handshake() {
    let authority = TestAuthority::new("devices");
    let leaf = authority.issue("urn:revoq:default:meter-1");
    let broker = TestBroker::new(Limits::default(), [authority.change("devices", State::Revoked, true)]);
    let error =
        broker.handshake(&client(Some(&leaf), &TLS12)).await.err().expect("the handshake should fail");
    assert!(format!("{error:?}").contains("CertificateRevoked"), "{error:?}");
}

#[tokio::test]
async fn connections_beyond_the_rate_are_closed_at_once() {
    let _clock = FrozenClock::new();
    let broker = broker_with(Limits { connect_rate_max: Some(2), ..Limits::default() });
    let mut one = broker.tcp("one").await;
    let mut two = broker.tcp("two").await;
    let mut others = Vec::new();
    for _ in 0..8 {
        others.push(TcpStream::connect(broker.tcp).await.expect("connect failed"));
    }
    broker.until("refusals", |node| node.metrics.limits.connect_rate.get() == 7).await;
    assert!(rest(others.last_mut().expect("eight connections")).await.is_empty());
    one.ping().await;
    two.ping().await;
}

/// Captures this thread's log output.
#[derive(Clone, Default)]
pub(super) struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl CapturedLog {
    /// Captures logs until the guard is dropped.
    pub(super) fn capture(level: Level) -> (CapturedLog, DefaultGuard) {
        let log = CapturedLog::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_max_level(level).with_ansi(false);
        let subscriber = subscriber.with_writer(move || writer.clone()).finish();
        (log, tracing::subscriber::set_default(subscriber))
    }

    pub(super) fn text(&self) -> String {
        String::from_utf8(self.0.lock().clone()).expect("valid UTF-8")
    }
}

impl io::Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn a_handshake_failure_is_logged_once_with_cause_and_remedy() {
    let (log, _guard) = CapturedLog::capture(Level::INFO);
    let broker = TestBroker::new(Limits::default(), [setting("client_certificate", "required")]);
    for round in 1..=3 {
        // One client stalls after a complete record. The other sends nothing.
        let mut stalled = TcpStream::connect(broker.tls).await.expect("connect failed");
        stalled.write_all(&[0x16, 3, 1, 0, 1, 1]).await.expect("send failed");
        let mut silent = TcpStream::connect(broker.tls).await.expect("connect failed");
        let mut plain = TcpStream::connect(broker.tls).await.expect("connect failed");
        plain.write_all(&[0x10, 0x12, 0x00, 0x04, 0x4d, 0x51]).await.expect("send failed");
        rest(&mut plain).await;
        broker.handshake(&client(None, &TLS12)).await.err().expect("a certificate should be required");
        broker.expire_handshakes(2 * round).await;
        rest(&mut stalled).await;
        rest(&mut silent).await;
    }
    let log = log.text();
    for (cause, remedy) in [
        ("no TLS", "tcp_listen"),
        ("no certificate", "anonymous refuse` and then `revoqctl setting set client_certificate"),
        ("too slow", "handshake_timeout"),
    ] {
        assert_eq!(broker.node.metrics.handshake_failures(cause).get(), 3, "{cause}");
        let lines: Vec<_> = log.lines().filter(|line| line.contains(&format!("{cause:?}"))).collect();
        assert_eq!(lines.len(), 1, "{cause}: {log}");
        assert!(
            lines[0].contains(" INFO ") && lines[0].contains(remedy) && lines[0].contains("127.0.0.1"),
            "{log}"
        );
    }
}

/// libmosquitto never reconnects after an interrupted handshake, or after a close without `close_notify`.
#[tokio::test]
async fn a_stopping_node_closes_new_tls_connections_cleanly() {
    let broker = broker();
    let config = client(None, &TLS13);
    let established = broker.handshake(&config).await.expect("a handshake").stream;
    let socket = TcpStream::connect(broker.tls).await.expect("a connection");
    broker.until("both connections", |node| node.metrics.connections.get() == 2).await;
    // A paused clock does not advance while a blocking task runs, so the grace period cannot end.
    let (_release, released) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || released.recv());
    tokio::time::pause();
    broker.node.access.drain();
    let name = "localhost".try_into().expect("a name");
    let late = tokio_rustls::TlsConnector::from(config).connect(name, socket).await.expect("a handshake");
    for mut stream in [established, late] {
        assert_eq!(stream.read(&mut [0]).await.expect("close_notify"), 0);
    }
}
