//! Slow handshakes, the reasons for which a connection ends before CONNACK, and `$SYS` after a start.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_tests::is_long;
use revoq_tests::process::{OutputFollower, run_with};
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::{ConfiguredBroker, TIMEOUT};

const PUBLISH: [&str; 7] = ["-t", "t", "-n", "-q", "1", "-k", "120"];

/// Starts `mosquitto_pub`. Returns it with the sockets to it and to the node, between which the caller relays.
async fn relayed_client(broker: &ConfiguredBroker) -> Result<(OutputFollower, TcpStream, TcpStream)> {
    let relay = TcpListener::bind("127.0.0.1:0").await?;
    let client = OutputFollower::start(broker.mosquitto("mosquitto_pub", relay.local_addr()?).args(PUBLISH))?;
    Ok((client, relay.accept().await?.0, TcpStream::connect(broker.at(8883)).await?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_handshake_survives_a_flood_of_idle_sockets() -> Result<()> {
    let broker =
        ConfiguredBroker::start("required", "tls_listen = '0.0.0.0:8883'\nhandshakes_max = 8").await?;
    let (slow, device, node) = relayed_client(&broker).await?;
    let (mut from_device, mut to_device) = device.into_split();
    let (mut from_broker, mut to_broker) = node.into_split();
    let mut flight = vec![0; 16 * 1024];
    let hello = from_device.read(&mut flight).await?;
    to_broker.write_all(&flight[..hello]).await?;
    // The device now has the server's flight, and its response is held back.
    from_broker.peek(&mut flight).await?;
    tokio::spawn(async move { copy(&mut from_broker, &mut to_device).await });
    let mut idle = Vec::new();
    for _ in 0..3 {
        if is_long() {
            // The default `handshake_timeout` must allow a handshake of 30 seconds.
            tokio::time::sleep(Duration::from_secs(10)).await;
        }
        // Like a busy node, it accepts the idle sockets and the client behind them all at once.
        broker.signal(Signal::STOP)?;
        for _ in 0..50 {
            idle.push(TcpStream::connect(broker.at(8883)).await?);
        }
        let (other, mut device, mut node) = relayed_client(&broker).await?;
        broker.signal(Signal::CONT)?;
        // The client's `ClientHello` arrives only after idle sockets have competed for its slot.
        let displaced = idle.len() - 10;
        let _ = timeout(TIMEOUT, idle[displaced].read(&mut flight)).await?;
        tokio::spawn(async move { copy_bidirectional(&mut device, &mut node).await });
        ensure!(other.wait_for_exit(TIMEOUT).await? == 0, "{}", broker.log());
    }
    tokio::spawn(async move { copy(&mut from_device, &mut to_broker).await });
    ensure!(slow.wait_for_exit(TIMEOUT).await? == 0, "{}", broker.log());
    broker.expect_refused("handshakes_max is reached").await?;
    broker.stop().await
}

async fn send(address: SocketAddr, bytes: &[u8]) -> Result<()> {
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(bytes).await?;
    socket.shutdown().await?;
    // The node may reset the connection.
    let _ = socket.read_to_end(&mut Vec::new()).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_end_before_connack_is_reported_with_its_cause() -> Result<()> {
    let config = "tls_listen = '0.0.0.0:8883'\ntcp_listen = '0.0.0.0:1883'\nws_listen = '0.0.0.0:8083'\n\
        ws_origins = 'https://a.example'\nconnect_timeout = '60s'\nconnections_max = 5";
    let broker = ConfiguredBroker::start("required", config).await?;
    let cases: [(u16, &[u8], &str); 9] = [
        (1883, b"\x16\x03\x01\x00\x01\x01", "unexpected TLS"),
        (1883, b"GET /mqtt HTTP/1.1\r\n\r\n", "unexpected HTTP"),
        (1883, b"\xc0\x00", "the first packet is not CONNECT"),
        (1883, b"\x10\x02\x00\x09", "malformed packet"),
        (1883, b"\x10\x20\x00\x04MQTT", "disconnected before CONNECT"),
        (8083, b"\x10\x20\x00\x04MQTT", "no WebSocket"),
        (8083, b"GET /x HTTP/1.1\r\nSec-WebSocket-Key: a\r\n\r\n", "wrong WebSocket path"),
        (8083, b"GET /mqtt HTTP/1.1\r\nOrigin: null\r\nSec-WebSocket-Key: a\r\n\r\n", "Origin not allowed"),
        (8083, b"GET /mqtt HTTP/1.0\r\nSec-WebSocket-Key: a\r\n\r\n", "invalid WebSocket request"),
    ];
    for (port, bytes, cause) in cases {
        send(broker.at(port), bytes).await?;
        broker.expect_refused(cause).await?;
    }
    let host = broker.address.to_string();
    let root = broker.files.join("root.pem");
    let mut anonymous = tokio::process::Command::new("mosquitto_pub");
    run_with(anonymous.args(["-h", &host, "-p", "8883", "--insecure", "--cafile"]).arg(root).args(PUBLISH))
        .await?;
    broker.expect_refused("no certificate").await?;
    let mut silent = Vec::new();
    for port in [1883, 8883].repeat(10) {
        silent.push(TcpStream::connect(broker.at(port)).await?);
    }
    broker.expect_refused("connections_max is reached").await?;
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timeouts_before_connack_are_reported_with_their_cause() -> Result<()> {
    let config = "tls_listen = '0.0.0.0:8883'\ntcp_listen = '0.0.0.0:1883'\n\
        connect_timeout = '1s'\nhandshake_timeout = '1s'";
    let broker = ConfiguredBroker::start("required", config).await?;
    for (port, cause) in [(1883, "no CONNECT within"), (8883, "nothing received")] {
        let _ = TcpStream::connect(broker.at(port)).await?.read(&mut [0]).await;
        broker.expect_refused(cause).await?;
    }
    broker.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_client_gets_statistics_without_waiting_for_the_interval() -> Result<()> {
    let broker =
        ConfiguredBroker::start("required", "tls_listen = '0.0.0.0:8883'\nsys_interval = '1h'").await?;
    let mut check = broker.mosquitto("mosquitto_sub", broker.at(8883));
    let done = run_with(check.args(["-t", "$SYS/#", "-C", "13", "-W", "30", "-v"])).await?;
    for topic in ["bytes/sent", "bytes/received", "messages/sent", "messages/received", "clients/total"] {
        ensure!(done.code == 0 && done.out.contains(&format!("$SYS/broker/{topic} ")), "{topic}: {done:?}");
    }
    broker.stop().await
}
