//! Clients that send one byte per second (Slowloris): in the first TLS record, in the handshake, in CONNECT
//! and in PUBLISH.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{Connect, Packet, ReasonCode, Version};
use revoq_tests::link::{BrokerRoute, PacketConnection};
use revoq_tests::{ProcessFleet, until};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{TIMEOUT, WellBehavedClient, expect_closed, expect_healthy, faults, fleet, open, tcp, tls};

/// The handshake and CONNECT timeouts. Well-behaved clients must meet them too, so they are not shorter.
pub(super) const TIMEOUT_VARIABLES: [(&str, &str); 2] =
    [("REVOQ_BROKER_HANDSHAKE_TIMEOUT", "10s"), ("REVOQ_BROKER_CONNECT_TIMEOUT", "10s")];
const BROKER_TIMEOUT: Duration = Duration::from_secs(10);
const STALLED_CONNECTIONS: usize = 300;
pub(super) const KEEPALIVE_S: u16 = 5;
/// The pause between the bytes of a PUBLISH.
pub(super) const BYTE_INTERVAL: Duration = Duration::from_millis(400);

/// Sends one byte per second until the broker closes the connection. Fails if the bytes run out, as they do if
/// each of them restarts the timeout.
pub(super) async fn send_slowly(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) -> Result<()> {
    let mut buffer = [0; 256];
    for byte in bytes.iter().take(60) {
        if stream.write_all(&[*byte]).await.is_err() || stream.flush().await.is_err() {
            return Ok(());
        }
        if let Ok(Ok(0) | Err(_)) = timeout(Duration::from_secs(1), stream.read(&mut buffer)).await {
            return Ok(());
        }
    }
    bail!("all bytes were sent before the timeout")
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

/// Checks that a connection, opened after `begun` and now closed, lasted until the timeout.
pub(super) fn expect_timed_out(what: &str, begun: Instant) -> Result<()> {
    let took = begun.elapsed();
    ensure!(took >= BROKER_TIMEOUT.mul_f64(0.9), "{what}: closed after {took:?}");
    Ok(())
}

/// Checks that a connection that is now closed lasted about 1.5 times the keep-alive after its last byte.
pub(super) fn expect_keep_alive_restarted(last_byte: Instant) -> Result<()> {
    let took = last_byte.elapsed();
    ensure!(took.as_secs_f64() >= 1.4 * f64::from(KEEPALIVE_S), "closed {took:?} after the last byte");
    Ok(())
}

async fn slow_first_record(fleet: &ProcessFleet) -> Result<()> {
    // The broker waits only for input that looks like TLS: a record header and the start of a handshake
    // message.
    let record = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[0; 32]].concat();
    let begun = Instant::now();
    send_slowly(TcpStream::connect(fleet.broker(0)).await?, &record).await?;
    expect_timed_out("a record", begun)?;
    // This is counted as `not_tls` instead of `timed_out`.
    send_slowly(TcpStream::connect(fleet.broker(0)).await?, &[0x10; 60]).await
}

async fn slow_handshake(fleet: &ProcessFleet) -> Result<()> {
    let begun = Instant::now();
    send_slowly(TcpStream::connect(fleet.broker(0)).await?, &client_hello(fleet)?).await?;
    expect_timed_out("a handshake", begun)
}

/// Opens a connection that sends nothing.
async fn silent_connection(fleet: &ProcessFleet) -> Result<()> {
    let begun = Instant::now();
    let mut stream = TcpStream::connect(fleet.broker(0)).await?;
    let read = timeout(TIMEOUT, stream.read(&mut [0; 16])).await.context("the connection is still open")?;
    ensure!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    expect_timed_out("silence", begun)
}

pub(super) async fn slow_connect(route: &BrokerRoute) -> Result<()> {
    let begun = Instant::now();
    let mut link = PacketConnection::open(route, Version::V5).await?;
    // Only half of the client identifier follows.
    let header = [0x10, 113, 0, 4, b'M', b'Q', b'T', b'T', 5, 2, 0, 60, 0, 0, 100];
    for byte in header.into_iter().chain([b's'; 50]) {
        if link.send_bytes(&[byte]).await.is_err() {
            return expect_timed_out("CONNECT", begun);
        }
        if let Ok(bytes) = timeout(Duration::from_secs(1), link.read_bytes()).await {
            ensure!(bytes.is_empty(), "unexpected response: {bytes:02x?}");
            return expect_timed_out("CONNECT", begun);
        }
    }
    bail!("all bytes were sent before the timeout")
}

/// Every byte of a packet resets the keep-alive timer. The connection closes 1.5 times the keep-alive after
/// the last byte.
pub(super) async fn slow_publish(route: &BrokerRoute, client_id: &str) -> Result<()> {
    let connect = Connect { keepalive_s: KEEPALIVE_S, ..Connect::new(Version::V5, client_id.parse()?) };
    let (mut link, answer) = open(route, connect).await?;
    ensure!(matches!(&answer, Packet::ConnAck(ack) if ack.reason == ReasonCode::Success), "{answer:?}");
    let mut last_byte = Instant::now();
    for byte in [0x30, 100, 0, 1, b't', 0] {
        sleep(BYTE_INTERVAL).await;
        last_byte = Instant::now();
        link.send_bytes(&[byte]).await?;
    }
    expect_closed(&mut link, Some(ReasonCode::KeepAliveTimeout)).await?;
    expect_keep_alive_restarted(last_byte)
}

/// Many stalled handshakes all time out.
async fn stalled_handshakes(fleet: &ProcessFleet) -> Result<()> {
    let mut crowd = Vec::new();
    for _ in 0..STALLED_CONNECTIONS {
        let mut stream = TcpStream::connect(fleet.broker(0)).await?;
        stream.write_all(&[0x16]).await?;
        crowd.push(stream);
    }
    for mut stream in crowd {
        let read = timeout(TIMEOUT, stream.read(&mut [0; 16])).await.context("a connection is still open")?;
        ensure!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_time_out_and_block_no_others() -> Result<()> {
    let fleet = fleet(TIMEOUT_VARIABLES.into()).await?;
    let bystander = WellBehavedClient::start(&fleet).await?;
    let plain = tcp(&fleet);
    let secure = tls(&fleet)?;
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
    bystander.finish().await?;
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
