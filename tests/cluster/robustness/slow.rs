//! Clients that send one byte per second (Slowloris): in the first TLS record, in the handshake, in CONNECT
//! and in PUBLISH.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Connect, Packet, ReasonCode, Version};
use revoq_tests::link::{BrokerRoute, PacketConnection};
use revoq_tests::{ProcessFleet, until};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{TIMEOUT, WellBehavedClient, expect_closed, expect_healthy, faults, fleet, next, open, tcp, tls};

/// The handshake and CONNECT timeouts that the broker is configured with.
pub(super) const BROKER_TIMEOUT: Duration = Duration::from_secs(2);
/// Allowance for a busy machine to notice a timeout.
pub(super) const SLACK: Duration = Duration::from_secs(3);
const STALLED_CONNECTIONS: usize = 300;
/// The pause between the bytes of a PUBLISH. The keep-alive timeout is 1.5 s.
pub(super) const BYTE_INTERVAL: Duration = Duration::from_millis(800);

/// Sends one byte per second until the broker closes the connection, and returns the elapsed time.
pub(super) async fn send_slowly(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    bytes: &[u8],
) -> Result<Duration> {
    let begun = Instant::now();
    let mut buffer = [0; 256];
    for byte in bytes {
        if stream.write_all(&[*byte]).await.is_err() || stream.flush().await.is_err() {
            return Ok(begun.elapsed());
        }
        if let Ok(Ok(0) | Err(_)) = timeout(Duration::from_secs(1), stream.read(&mut buffer)).await {
            return Ok(begun.elapsed());
        }
        ensure!(begun.elapsed() < TIMEOUT, "the connection is still open");
    }
    anyhow::bail!("all bytes were sent before the timeout")
}

/// Returns a real `ClientHello`.
fn client_hello(fleet: &ProcessFleet) -> Result<Vec<u8>> {
    let name = ServerName::try_from("localhost")?;
    let mut connection = rustls::ClientConnection::new(fleet.tls(None)?, name)?;
    let mut hello = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut hello)?;
    }
    Ok(hello)
}

pub(super) fn expect_timed_out(what: &str, took: Duration) -> Result<()> {
    ensure!(
        took >= BROKER_TIMEOUT.mul_f64(0.9) && took < BROKER_TIMEOUT + SLACK,
        "{what}: closed after {took:?}"
    );
    Ok(())
}

async fn slow_first_record(fleet: &ProcessFleet) -> Result<()> {
    // The broker waits only for input that looks like TLS: a record header and the start of a handshake
    // message.
    let stream = TcpStream::connect(fleet.broker(0)).await?;
    expect_timed_out("a record", send_slowly(stream, &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3]).await?)?;
    let stream = TcpStream::connect(fleet.broker(0)).await?;
    let took = send_slowly(stream, &[0x10; 30]).await?;
    ensure!(took < BROKER_TIMEOUT, "a non-TLS first byte: closed after {took:?}");
    Ok(())
}

async fn slow_handshake(fleet: &ProcessFleet) -> Result<()> {
    let stream = TcpStream::connect(fleet.broker(0)).await?;
    expect_timed_out("a handshake", send_slowly(stream, &client_hello(fleet)?).await?)
}

/// Opens a connection that sends nothing.
async fn silent_connection(fleet: &ProcessFleet) -> Result<()> {
    let begun = Instant::now();
    let mut stream = TcpStream::connect(fleet.broker(0)).await?;
    let read = timeout(TIMEOUT, stream.read(&mut [0; 16])).await.context("the connection is still open")?;
    ensure!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    expect_timed_out("silence", begun.elapsed())
}

pub(super) async fn slow_connect(route: &BrokerRoute) -> Result<()> {
    let mut link = PacketConnection::open(route, Version::V5).await?;
    let begun = Instant::now();
    // The complete CONNECT would have 30 bytes.
    for byte in [0x10, 28, 0, 4, b'M', b'Q', b'T', b'T', 5, 2, 0, 60, 0, 0, 15, b's', b'l', b'o'] {
        if link.send_bytes(&[byte]).await.is_err() {
            break;
        }
        if let Ok(bytes) = timeout(Duration::from_secs(1), link.read_bytes()).await {
            ensure!(bytes.is_empty(), "unexpected response: {bytes:02x?}");
            break;
        }
    }
    expect_timed_out("CONNECT", begun.elapsed())
}

/// Every byte of a packet resets the keep-alive timer. The connection closes 1.5 times the keep-alive after
/// the last byte.
pub(super) async fn slow_publish(route: &BrokerRoute, client_id: &str) -> Result<()> {
    let connect = Connect { keepalive_s: 1, ..Connect::new(Version::V5, client_id.parse()?) };
    let (mut link, answer) = open(route, connect).await?;
    ensure!(matches!(&answer, Packet::ConnAck(ack) if ack.reason == ReasonCode::Success), "{answer:?}");
    for byte in [0x30, 100, 0, 1, b't', 0] {
        link.send_bytes(&[byte]).await?;
        let received = timeout(BYTE_INTERVAL, next(&mut link)).await;
        ensure!(received.is_err(), "received {received:?} while still sending");
    }
    let begun = Instant::now();
    expect_closed(&mut link, Some(ReasonCode::KeepAliveTimeout)).await?;
    let took = begun.elapsed();
    ensure!(took < SLACK, "closed {took:?} after the client went silent");
    Ok(())
}

/// Many stalled handshakes do not block other clients.
async fn stalled_handshakes(fleet: &ProcessFleet) -> Result<()> {
    let mut crowd = Vec::new();
    for _ in 0..STALLED_CONNECTIONS {
        let mut stream = TcpStream::connect(fleet.broker(0)).await?;
        stream.write_all(&[0x16]).await?;
        crowd.push(stream);
    }
    let begun = Instant::now();
    super::connected(&tls(fleet)?, Version::V311, "beside-a-crowd").await?;
    ensure!(begun.elapsed() < BROKER_TIMEOUT, "accepted after {:?}", begun.elapsed());
    sleep(BROKER_TIMEOUT).await;
    for mut stream in crowd {
        let read = timeout(SLACK, stream.read(&mut [0; 16])).await.context("a connection is still open")?;
        ensure!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_time_out_and_block_no_others() -> Result<()> {
    let fleet =
        fleet(vec![("REVOQ_BROKER_HANDSHAKE_TIMEOUT", "2s"), ("REVOQ_BROKER_CONNECT_TIMEOUT", "2s")]).await?;
    let bystander = WellBehavedClient::start(&fleet).await?;
    let (plain, secure) = (tcp(&fleet), tls(&fleet)?);
    tokio::try_join!(
        slow_first_record(&fleet),
        slow_handshake(&fleet),
        silent_connection(&fleet),
        slow_connect(&plain),
        slow_connect(&secure),
        slow_publish(&plain, "slow-1"),
        slow_publish(&secure, "slow-2"),
        stalled_handshakes(&fleet),
    )?;
    bystander.finish(100).await?;
    expect_healthy(&fleet, 0.0).await?;
    let timed_out = fleet.metric(0, "revoq_broker_handshakes_total", "result=\"timed_out\"").await?;
    ensure!(timed_out >= 303.0, "{timed_out} handshakes timed out");
    let not_tls = fleet.metric(0, "revoq_broker_handshakes_total", "result=\"not_tls\"").await?;
    ensure!(not_tls == 1.0, "{not_tls} were not TLS");
    let count = async |reason: ReasonCode, expected: f64| {
        let counted = || async { Ok((faults(&fleet, reason).await? == expected).then_some(())) };
        until(&format!("{expected} ended with {reason:?}"), TIMEOUT, counted).await
    };
    count(ReasonCode::MaximumConnectTime, 2.0).await?;
    count(ReasonCode::KeepAliveTimeout, 2.0).await
}
