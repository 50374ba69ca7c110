//! Messages that mosquitto denies, or on which NATS disconnects, are set aside and can be resent.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::Version;
use revoq_tests::hosts::proxies::reserve_port;
use revoq_tests::process::OutputFollower;
use revoq_tests::until;
use serde_json::Value;
use tokio::process::Command;

use super::clients::numbered;
use super::peer::{Login, Peer, PeerKind};
use super::{
    TIMEOUT, create, fleet_config, json, start, start_with, succeed, wait_for_error, wait_for_set_aside,
    wait_until_drained,
};
use crate::rest_client::RestClient;
use crate::revoqctl::fails;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_outside_the_acl_is_set_aside_and_can_be_resent() -> Result<()> {
    let mut config = fleet_config(1, 1);
    config.replica_environment.push(("REVOQ_CONTROL_WEB_LISTEN", "127.0.0.1:0"));
    let (fleet, local) = start_with(config).await?;
    let mut peer = Peer::start(PeerKind::Mosquitto, Version::V5, Login::Password).await?;
    let mut there = peer.endpoint.subscribe("#").await?;
    create(&fleet, "plant", &peer, "--out up/# --out denied/#").await?;
    local.publish(&["denied/lamp on", "denied/lamp off"]).await?;
    let status = wait_for_error(&fleet, "plant", "not authorized").await?;
    ensure!(status["backlog"] == 2 && status["set_aside"] == 0, "everything is refused so far: {status}");
    local.publish(&numbered("up/a", 0..50)).await?;
    there.expect(&numbered("up/a", 0..50)).await?;
    let listed = wait_for_set_aside(&fleet, "plant", 2).await?;
    ensure!(listed[0]["payload"] == "b24=" && listed[0]["reason"].to_string().contains("0x87"), "{listed:?}");
    let first = listed[0]["id"].as_str().context("an ID")?;
    let rest = json(&fleet, &format!("bridge set-aside plant --after {first}")).await?;
    ensure!(rest["items"][0] == listed[1], "{rest}");
    fails(&fleet, "bridge delete plant", "set aside").await?;
    until("the metric", TIMEOUT, || async {
        Ok((fleet.replica_metric(0, "revoq_control_bridge_set_aside_bytes").await? > 0.0).then_some(()))
    })
    .await?;
    let client = RestClient::administrator(&fleet).await?;
    ensure!(client.call("GET", "set-aside?bridge=plant").await?["items"] == Value::from(listed.clone()));

    peer.stop().await?;
    std::fs::write(peer.directory().join("acl"), "pattern readwrite #\n")?;
    peer.restart().await?;
    ensure!(client.call("POST", &format!("set-aside/resend?bridge=plant&id={first}")).await?["count"] == 1);
    succeed(&fleet, "bridge resend plant --all").await?;
    there.expect(&["denied/lamp on", "denied/lamp off"]).await?;
    let status = wait_until_drained(&fleet, "plant").await?;
    ensure!(status["set_aside"] == 0 && status["delivered"] == 52 && status["dropped"] == 0, "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_with_a_space_do_not_stop_a_bridge_to_nats() -> Result<()> {
    let (fleet, local) = start(1, 1).await?;
    let (address, _reservation) = reserve_port().await?;
    let config = format!(
        "server_name: peer, listen: '127.0.0.1:-1', jetstream {{ store_dir: nats }}, mqtt {{ listen: '{address}' }}"
    );
    std::fs::write(fleet.directory().join("nats.conf"), config)?;
    let mut server = Command::new("sh");
    server.args(["-c", "exec nats-server -c nats.conf 2>&1"]).current_dir(fleet.directory());
    let mut nats = OutputFollower::start(&mut server)?;
    nats.wait_for_line("Server is ready", TIMEOUT).await?;
    let mut subscribe = Command::new("mosquitto_sub");
    subscribe.args(["-h", "127.0.0.1", "-p", &address.port().to_string(), "-t", "up/#", "-q", "1", "-v"]);
    let mut there = OutputFollower::start(&mut subscribe)?;
    succeed(&fleet, &format!("bridge create nats --url mqtt://{address} --protocol 3.1.1 --out up/#"))
        .await?;
    local.retain(&["up/ready yes"]).await?;
    there.wait_for_line("up/ready yes", TIMEOUT).await?;

    let mut lamp = fleet.connect(0, &fleet.issue("lamp").await?, "lamp").await?;
    let rooms: Vec<_> = (0..20).map(|room| format!("up/Room {room}/lamp")).collect();
    for (n, room) in rooms.iter().enumerate() {
        lamp.publish_acknowledged(room, "on").await?;
        local.publish(&numbered("up/a", 5 * n..5 * n + 5)).await?;
    }
    for message in numbered("up/a", 0..100) {
        there.wait_for_line(&message, TIMEOUT).await?;
    }
    let listed = wait_for_set_aside(&fleet, "nats", rooms.len()).await?;
    ensure!(listed.iter().zip(&rooms).all(|(message, room)| message["topic"] == *room), "{listed:?}");
    wait_until_drained(&fleet, "nats").await.map(drop)
}
