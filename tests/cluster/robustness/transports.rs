//! Slow clients over WebSocket, secure WebSocket and QUIC. They stall in the handshake, in CONNECT and in
//! PUBLISH, including with one-byte WebSocket fragments and on a QUIC data stream.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use futures_util::future::{FutureExt, LocalBoxFuture, try_join_all};
use quinn::Endpoint;
use revoq_broker::ListenerKind;
use revoq_mqtt::{Connect, ReasonCode, Version};
use revoq_tests::link::BrokerRoute;
use revoq_tests::mqtt::connect_tls;
use revoq_tests::transports::{QuicMultiStreamClient, dial, quic_config};
use revoq_tests::{ProcessFleet, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

use super::slow::{
    BYTE_INTERVAL, KEEPALIVE_S, TIMEOUT_VARIABLES, expect_keep_alive_restarted, expect_timed_out,
    send_slowly, slow_connect, slow_publish,
};
use super::{TIMEOUT, WellBehavedClient, connected, expect_healthy, faults, fleet, over};

/// The number of QUIC handshakes that are started and abandoned.
const ABANDONED_HANDSHAKES: usize = 100;
/// A request that is too long to send before the timeout at one byte per second.
const REQUEST: &[u8] = b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n";

async fn timed_out(fleet: &ProcessFleet) -> Result<f64> {
    fleet.metric(0, "revoq_broker_handshakes_total", "result=\"timed_out\"").await
}

async fn slow_request(fleet: &ProcessFleet) -> Result<()> {
    let begun = Instant::now();
    send_slowly(TcpStream::connect(fleet.broker_at(0, ListenerKind::WebSocket)).await?, REQUEST).await?;
    expect_timed_out("a request", begun)
}

async fn slow_secure_request(fleet: &ProcessFleet) -> Result<()> {
    let begun = Instant::now();
    let stream = connect_tls(fleet.broker_at(0, ListenerKind::SecureWebSocket), fleet.tls(None)?).await?;
    send_slowly(stream, REQUEST).await?;
    expect_timed_out("a request over TLS", begun)
}

/// Opens connections that never send the WebSocket request or open a QUIC stream.
async fn silent_connections(fleet: &ProcessFleet) -> Result<()> {
    let begun = Instant::now();
    let mut plain = TcpStream::connect(fleet.broker_at(0, ListenerKind::WebSocket)).await?;
    let tls = fleet.tls(None)?;
    let mut secure_stream =
        connect_tls(fleet.broker_at(0, ListenerKind::SecureWebSocket), tls.clone()).await?;
    let connection = dial(fleet.broker_at(0, ListenerKind::Quic), &tls).await?;
    let mut one = [0; 16];
    let mut two = [0; 16];
    let all =
        futures_util::future::join3(plain.read(&mut one), secure_stream.read(&mut two), connection.closed());
    let (plain, secure_stream, _) = timeout(TIMEOUT, all).await.context("the connections were not closed")?;
    ensure!(
        matches!(plain, Ok(0) | Err(_)) && matches!(secure_stream, Ok(0) | Err(_)),
        "{plain:?}, {secure_stream:?}"
    );
    expect_timed_out("silence", begun)
}

/// Captures the first datagram of each of `count` QUIC connections.
async fn initials(fleet: &ProcessFleet, count: usize) -> Result<Vec<Vec<u8>>> {
    let hole = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let endpoint = Endpoint::client((Ipv4Addr::LOCALHOST, 0).into())?;
    let config = quic_config(&*fleet.tls(None)?)?;
    let connect = || {
        endpoint.connect_with(config.clone(), hole.local_addr()?, "localhost").map_err(anyhow::Error::from)
    };
    let mut attempts = Vec::new();
    // A connection may send several datagrams and retransmit them, so deduplicate by the random connection ID
    // that the client chose (RFC 9000 section 17.2).
    let mut first = HashMap::new();
    let mut datagram = [0; 2048];
    while first.len() < count {
        // Start one connection at a time. A burst and its retransmissions overflow the socket.
        if attempts.len() == first.len() {
            attempts.push(connect()?);
        }
        let size = timeout(TIMEOUT, hole.recv(&mut datagram)).await.context("no datagram arrived")??;
        let datagram = &datagram[..size];
        let id = datagram.get(6..6 + usize::from(datagram[5])).context("truncated long header")?;
        first.entry(id.to_vec()).or_insert_with(|| datagram.to_vec());
    }
    Ok(first.into_values().collect())
}

/// Starts handshakes, repeats their first datagrams, and abandons them. Other clients connect in between.
async fn abandon_handshakes(fleet: &ProcessFleet) -> Result<()> {
    let datagrams = initials(fleet, ABANDONED_HANDSHAKES).await?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    let address = fleet.broker_at(0, ListenerKind::Quic);
    // Each connection shows that the broker has read the batch before it, so its socket never overflows.
    for batch in datagrams.chunks(10) {
        for datagram in batch.iter().chain(batch) {
            socket.send_to(datagram, address).await?;
        }
        connected(&over(fleet, ListenerKind::Quic)?, Version::V5, "beside-a-crowd").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_quic_handshakes_do_not_block_other_clients() -> Result<()> {
    let fleet = fleet(Vec::new()).await?;
    abandon_handshakes(&fleet).await?;
    ensure!(timed_out(&fleet).await? == 0.0, "the clients waited for abandoned handshakes to time out");
    Ok(())
}

/// Bytes on a data stream also reset the keep-alive timer, and an incomplete packet there does not block
/// other streams.
async fn slow_data_stream(fleet: &ProcessFleet) -> Result<()> {
    let connect = Connect { keepalive_s: KEEPALIVE_S, ..Connect::new(Version::V5, "slow-stream".parse()?) };
    let address = fleet.broker_at(0, ListenerKind::Quic);
    let client = QuicMultiStreamClient::connect_with(address, &*fleet.tls(None)?, connect).await?;
    let client = client.map_err(|refused| anyhow::anyhow!("{refused:?}"))?;
    let mut slow = client.open_wire().await?;
    slow.write_all(&[0x30, 100]).await?;
    let mut other = client.open().await?;
    other.publish_acknowledged("beside", "on time").await?;
    let mut last_byte = Instant::now();
    for byte in [0, 1, b't', 0, b'x', b'x'] {
        sleep(BYTE_INTERVAL).await;
        last_byte = Instant::now();
        slow.write_all(&[byte]).await?;
    }
    client.control.disconnected(ReasonCode::KeepAliveTimeout).await?;
    expect_keep_alive_restarted(last_byte)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_time_out_on_every_transport() -> Result<()> {
    let fleet =
        fleet([&TIMEOUT_VARIABLES[..], &[("REVOQ_BROKER_QUIC_MULTI_STREAM", "true")]].concat()).await?;
    let bystander = WellBehavedClient::start(&fleet).await?;
    abandon_handshakes(&fleet).await?;
    let routes = [
        over(&fleet, ListenerKind::WebSocket)?,
        over(&fleet, ListenerKind::SecureWebSocket)?,
        over(&fleet, ListenerKind::Quic)?,
        BrokerRoute::Fragments(fleet.broker_at(0, ListenerKind::WebSocket)),
    ];
    let mut all: Vec<LocalBoxFuture<'_, Result<()>>> = vec![
        slow_request(&fleet).boxed_local(),
        slow_secure_request(&fleet).boxed_local(),
        silent_connections(&fleet).boxed_local(),
        slow_data_stream(&fleet).boxed_local(),
    ];
    for (number, route) in routes.iter().enumerate() {
        all.push(slow_connect(route).boxed_local());
        all.push(async move { slow_publish(route, &format!("slow-{number}")).await }.boxed_local());
    }
    try_join_all(all).await?;
    bystander.finish().await?;
    expect_healthy(&fleet, 0.0).await?;
    // Two slow requests and three silent connections time out too.
    let counted = timed_out(&fleet).await?;
    let expected = ABANDONED_HANDSHAKES + 5;
    ensure!(counted == expected as f64, "{counted} handshakes timed out instead of {expected}");
    let count = async |reason: ReasonCode, expected: f64| {
        let counted = || async { Ok((faults(&fleet, reason).await? == expected).then_some(())) };
        until(&format!("{expected} ended with {reason:?}"), TIMEOUT, counted).await
    };
    count(ReasonCode::MaximumConnectTime, 4.0).await?;
    count(ReasonCode::KeepAliveTimeout, 5.0).await
}
