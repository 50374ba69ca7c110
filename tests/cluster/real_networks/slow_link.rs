//! mqtt.js reads a backlog over a link that is too slow to carry it within the keep-alive.
//!
//! At QoS 1 and 2, the link buffers as much as the operating system allows, and acknowledgements pace the backlog.
//! At QoS 0, only the transport can pace it, so the link has a small buffer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use revoq_broker::ListenerKind;
use revoq_mqtt::Version;
use revoq_tests::process::OutputFollower;
use revoq_tests::transports;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{ConfiguredBroker, TIMEOUT, node_script};

/// These take 34 s. If the first PINGRESP had to wait for them, the client would give up after 22.5 s.
const MESSAGES: usize = 550;
const BYTES_PER_SECOND: f64 = 5_000.0;
/// The bytes that the link holds at QoS 0, which the broker node cannot overtake.
const LINK_BUFFER: u32 = 4_096;
const LINK_DATAGRAMS: usize = 6;
const CONFIG: &str = "tcp_listen = '0.0.0.0:1883'\ntls_listen = '0.0.0.0:8883'\nws_listen = '0.0.0.0:8083'\n\
                      wss_listen = '0.0.0.0:8084'\nquic_listen = '0.0.0.0:14567'";

async fn transmit(bytes: usize) {
    sleep(Duration::from_secs_f64(f64::from(u32::try_from(bytes).unwrap_or(u32::MAX)) / BYTES_PER_SECOND))
        .await;
}

/// Relays one connection, slowly in the direction of the client.
async fn relay_tcp(relay: TcpListener, broker: SocketAddr, qos: u8) -> Result<()> {
    let (mut from_client, mut to_client) = relay.accept().await?.0.into_split();
    let socket = TcpSocket::new_v4()?;
    if qos == 0 {
        socket.set_recv_buffer_size(LINK_BUFFER)?;
    }
    let (mut from_broker, mut to_broker) = socket.connect(broker).await?.into_split();
    tokio::spawn(async move { copy(&mut from_client, &mut to_broker).await });
    let mut chunk = [0; 500];
    while let count @ 1.. = from_broker.read(&mut chunk).await? {
        transmit(count).await;
        to_client.write_all(&chunk[..count]).await?;
    }
    Ok(())
}

/// Relays one client's datagrams. Those that do not fit in the link's queue are lost.
async fn relay_udp(near: UdpSocket, broker: SocketAddr) -> Result<()> {
    let near = Arc::new(near);
    let far = UdpSocket::bind("127.0.0.1:0").await?;
    let mut up = vec![0; 65_536];
    let mut down = vec![0; 65_536];
    near.connect(near.peek_from(&mut up).await?.1).await?;
    far.connect(broker).await?;
    let (queue, mut queued) = mpsc::channel::<Vec<u8>>(LINK_DATAGRAMS);
    let link = near.clone();
    tokio::spawn(async move {
        while let Some(datagram) = queued.recv().await {
            transmit(datagram.len()).await;
            link.send(&datagram).await?;
        }
        anyhow::Ok(())
    });
    loop {
        tokio::select! {
            count = near.recv(&mut up) => {
                far.send(&up[..count?]).await?;
            }
            count = far.recv(&mut down) => {
                // A link whose queue is full drops the datagram.
                let _ = queue.try_send(down[..count?].to_vec());
            }
        }
    }
}

/// Connects mqtt.js, which has no QUIC, to a QUIC stream over the slow link.
async fn relay_quic(relay: TcpListener, broker: SocketAddr, tls: Arc<rustls::ClientConfig>) -> Result<()> {
    let near = UdpSocket::bind("127.0.0.1:0").await?;
    let link = near.local_addr()?;
    tokio::spawn(relay_udp(near, broker));
    let mut stream = transports::open(ListenerKind::Quic, link, tls).await?;
    copy_bidirectional(&mut relay.accept().await?.0, &mut stream).await?;
    Ok(())
}

async fn subscribe(broker: &ConfiguredBroker, scheme: &str, port: u16, qos: u8) -> Result<OutputFollower> {
    let relay = TcpListener::bind("127.0.0.1:0").await?;
    let mut command = node_script("backlog.js")?;
    let path = if scheme.starts_with("ws") { "/mqtt" } else { "" };
    command
        .arg(format!("{scheme}://{}{path}", relay.local_addr()?))
        .arg("--ca")
        .arg(broker.files.join("root.pem"));
    command.args(["--id", &format!("{port}-{qos}"), "backlog", &MESSAGES.to_string(), &qos.to_string()]);
    if port == 14567 {
        tokio::spawn(relay_quic(relay, broker.at(port), broker.lab.tls(None)?));
    } else {
        tokio::spawn(relay_tcp(relay, broker.at(port), qos));
    }
    let mut client = OutputFollower::start(&mut command)?;
    client.wait_for_line("subscribed", TIMEOUT).await?;
    Ok(client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_arrives_on_one_connection_over_every_transport() -> Result<()> {
    let broker = ConfiguredBroker::start("optional", CONFIG).await?;
    let listeners = [("mqtt", 1883), ("mqtts", 8883), ("ws", 8083), ("wss", 8084), ("mqtt", 14567)];
    let cases: Vec<_> =
        listeners.into_iter().flat_map(|(scheme, port)| [0, 1, 2].map(|qos| (scheme, port, qos))).collect();
    let clients =
        try_join_all(cases.iter().map(|&(scheme, port, qos)| subscribe(&broker, scheme, port, qos))).await?;
    let tls = broker.lab.tls(None)?;
    let publisher =
        transports::connect(ListenerKind::Tcp, broker.at(1883), &tls, Version::V311, "publisher").await?;
    let mut publisher = publisher.map_err(|refused| anyhow::anyhow!("{refused:?}"))?;
    for _ in 0..MESSAGES {
        publisher.publish_acknowledged("backlog", &"x".repeat(300)).await?;
    }
    for (case, mut client) in cases.into_iter().zip(clients) {
        let line = client.wait_for_line("received", 3 * TIMEOUT).await?;
        ensure!(line == format!("received {MESSAGES}"), "{case:?}: {line}");
    }
    broker.stop().await
}
