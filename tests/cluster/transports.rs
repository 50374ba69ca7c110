//! The guarantees for MQTT over TLS hold on every transport.

use std::sync::Arc;

use anyhow::{Result, ensure};
use revoq_broker::ListenerKind;
use revoq_mqtt::{Packet, ReasonCode, Version};
use revoq_tests::transports::{self, TransportStream};
use revoq_tests::{InProcessTestCluster, MqttTestClient, SessionEnd};
use rustls::ClientConfig;

/// The transports on which a client can present a certificate.
const SECURE: [ListenerKind; 3] = [ListenerKind::Tls, ListenerKind::SecureWebSocket, ListenerKind::Quic];

async fn connect(
    lab: &InProcessTestCluster,
    broker: usize,
    kind: ListenerKind,
    tls: &Arc<ClientConfig>,
    name: &str,
) -> Result<MqttTestClient<TransportStream>> {
    let id = format!("{name}-{kind:?}-{broker}");
    let attempt = transports::connect(kind, lab.address(broker, kind)?, tls, Version::V5, &id).await?;
    attempt.map_err(|refused| anyhow::anyhow!("{id} is refused: {refused:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_pass_between_every_pair_of_transports() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    let device = lab.issue("device").await?;
    let tls = lab.tls(Some(&device.leaf))?;
    let mut clients = Vec::new();
    for kind in ListenerKind::ALL {
        let mut client = connect(&lab, 0, kind, &tls, "device").await?;
        client.subscribe("news/#").await?;
        clients.push(client);
    }
    for from in 0..clients.len() {
        let topic = format!("news/{from}");
        clients[from].publish(&topic, &"x".repeat(100_000)).await?;
        for (to, client) in clients.iter_mut().enumerate() {
            // PUBACK may come before or after.
            loop {
                match client.receive().await? {
                    Packet::Publish(publish) if publish.topic.as_str() == topic => {
                        ensure!(publish.payload.len() == 100_000);
                        break;
                    }
                    Packet::PubAck(_) => {}
                    other => anyhow::bail!("{from} to {to}: {other:?}"),
                }
            }
        }
    }
    let listed = lab.revoqctl_ok(&["session", "list"]).await?;
    for name in ["TCP", "TLS 1.3", "WebSocket", "WebSocket TLS 1.3", "QUIC"] {
        ensure!(listed.contains(name), "{name} is not in\n{listed}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_cuts_every_transport_and_blocks_resumption() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 2).await?;
    let victim = lab.issue("victim").await?;
    let bystander = lab.issue("bystander").await?;
    let mut sessions = Vec::new();
    let mut others = Vec::new();
    for kind in SECURE {
        for broker in 0..2 {
            let tls = lab.tls(Some(&victim.leaf))?;
            let mut client = connect(&lab, broker, kind, &tls, "victim").await?;
            // Tickets are sent after the handshake. They have arrived once a response has been read.
            client.ping().await?;
            sessions.push((client, tls, kind, broker));
            let other = lab.tls(Some(&bystander.leaf))?;
            others.push(connect(&lab, broker, kind, &other, "bystander").await?);
        }
    }
    let fence = lab.change(0, revoq_proto::v1::Transition::Suspend, victim.selector()).await?;
    let cut: u64 = fence.nodes.iter().map(|node| node.sessions_cut).sum();
    ensure!(cut == 6, "{cut} sessions cut: {fence:#?}");
    for (client, tls, kind, broker) in sessions {
        let end = client.ended().await?;
        ensure!(end == SessionEnd::Disconnect(ReasonCode::AdministrativeAction), "{kind:?}: {end:?}");
        let address = lab.address(broker, kind)?;
        let again = transports::connect(kind, address, &tls, Version::V5, "again").await?;
        ensure!(again.is_err(), "{kind:?}: a ticket admitted a suspended certificate");
    }
    for client in &mut others {
        client.ping().await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requiring_certificates_cuts_every_transport_without_one() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.set("client_certificate", "optional").await?;
    let device = lab.issue("device").await?;
    let with = lab.tls(Some(&device.leaf))?;
    let without = lab.tls(None)?;
    let mut cut = Vec::new();
    for kind in ListenerKind::ALL {
        let mut client = connect(&lab, 0, kind, &without, "without").await?;
        client.ping().await?;
        cut.push((client, kind));
    }
    let mut unaffected = Vec::new();
    for kind in SECURE {
        unaffected.push(connect(&lab, 0, kind, &with, "with").await?);
    }
    let fence = lab.set("client_certificate", "required").await?;
    ensure!(fence.nodes.iter().map(|node| node.sessions_cut).sum::<u64>() == 5, "{fence:#?}");
    for (client, kind) in cut {
        let end = client.ended().await?;
        ensure!(end == SessionEnd::Disconnect(ReasonCode::NotAuthorized), "{kind:?}: {end:?}");
        let again = transports::connect(kind, lab.address(0, kind)?, &without, Version::V5, "again").await?;
        ensure!(again.is_err(), "{kind:?}: accepted without a certificate");
    }
    for client in &mut unaffected {
        client.ping().await?;
    }
    lab.cluster.shutdown().await;
    Ok(())
}
