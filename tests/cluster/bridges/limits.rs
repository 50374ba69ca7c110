//! The peer's Receive Maximum, packet size limit and lack of RETAIN.

use anyhow::{Result, ensure};
use revoq_mqtt::Version;
use revoq_tests::ProcessFleet;

use super::clients::numbered;
use super::peer::{Login, Peer, PeerKind, Server};
use super::{create, start, wait_for_set_aside, wait_for_status, wait_until_drained};

const MOSQUITTO_LIMITS: &str = "max_inflight_messages 2\nmax_packet_size 1000\nretain_available false";
const REVOQ_LIMITS: [(&str, &str); 3] = [
    ("REVOQ_BROKER_RECEIVE_MAX", "2"),
    ("REVOQ_BROKER_PACKET_SIZE_MAX", "1000"),
    ("REVOQ_BROKER_RETAIN_AVAILABLE", "false"),
];

fn large() -> String {
    format!("up/large {}", "x".repeat(1_000))
}

with_every_peer!(the_limits_of_the_peer_are_respected);
async fn the_limits_of_the_peer_are_respected(mut peer: Peer) -> Result<()> {
    let (fleet, local) = start(1, 1).await?;
    let mut there = peer.endpoint.subscribe("up/#").await?;
    create(&fleet, "plant", &peer, "--out up/#").await?;
    peer.stop().await?;
    local.publish(&[numbered("up/a", 0..50), vec![large()], numbered("up/a", 50..100)].concat()).await?;
    peer.restart_with(MOSQUITTO_LIMITS, &REVOQ_LIMITS).await?;

    // With MQTT 3.1.1, a peer cannot announce its limits, and only closes the connection.
    let is_announced = peer.version.is_v5();
    there.expect(&numbered("up/a", 0..100)).await?;
    ensure!(wait_for_set_aside(&fleet, "plant", 1).await?[0]["topic"] == "up/large");

    local.retain(&["up/state on"]).await?;
    local.publish(&["up/a last"]).await?;
    if !is_announced && matches!(peer.server, Server::Mosquitto(_)) {
        ensure!(wait_for_set_aside(&fleet, "plant", 2).await?[1]["topic"] == "up/state");
    } else {
        there.expect(&["up/state on"]).await?;
    }
    there.expect(&["up/a last"]).await?;
    wait_until_drained(&fleet, "plant").await?;
    if is_announced {
        wait_for_status(&fleet, "plant", |now| now["last_error"].to_string().contains("RETAIN")).await?;
        let has_violation = match &peer.server {
            Server::Mosquitto(mosquitto) => mosquitto.log().contains("disconnected due to"),
            Server::Revoq(other) => other.metric(0, "revoq_broker_session_faults_total", "").await? > 0.0,
        };
        ensure!(!has_violation, "the peer disconnected the bridge");
    }
    Ok(())
}

async fn expect_large_skipped(fleet: &ProcessFleet) -> Result<()> {
    let status = wait_for_status(fleet, "plant", |now| now["skipped"] == 1).await?;
    ensure!(status["last_error"].to_string().contains("up/large"), "{status}");
    Ok(())
}

/// mosquitto does not announce this limit, and reports it with a reason code that PUBACK may not have.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_above_the_message_size_limit_of_mosquitto_is_reported() -> Result<()> {
    let mut peer = Peer::start(PeerKind::Mosquitto, Version::V5, Login::Password).await?;
    peer.stop().await?;
    peer.restart_with("message_size_limit 500", &[]).await?;
    let (fleet, local) = start(1, 1).await?;
    let mut there = peer.endpoint.subscribe("up/#").await?;
    create(&fleet, "plant", &peer, "--out up/#").await?;
    local.publish(&["up/a first", &large(), "up/a last"]).await?;
    expect_large_skipped(&fleet).await?;
    there.expect(&["up/a first", "up/a last"]).await
}
