//! Nothing waits for a broker node that has provably stopped. The lease is far longer than any timeout here.

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, QoS};
use revoq_tests::{FleetConfig, ProcessFleet, packets};
use tempfile::TempDir;

use super::{LEADER_TIMEOUT, connect_persistent, message_log_leader, next, persistent_connect_packet};
use crate::revoqctl::succeed;

/// Makes a persistent subscription on the first node, and checks that it receives a message from that node.
async fn subscribe(fleet: &ProcessFleet, name: &str) -> Result<()> {
    let device = fleet.issue(name).await?;
    let (mut client, _) = connect_persistent(fleet, 0, &device, name).await?;
    client.subscribe(name).await.map_err(|error| error.context(format!("subscribing to {name}")))?;
    fleet.connect(0, &device, "publisher").await?.publish_acknowledged(name, "sent").await?;
    ensure!(next(&mut client).await? == "sent");
    Ok(())
}

/// Starts the second node, and waits until it holds a lease from the message log.
async fn start_second(fleet: &ProcessFleet) -> Result<()> {
    fleet.start_broker(1).await?;
    fleet.broker_ready(1, LEADER_TIMEOUT).await?;
    fleet.wait_message_log().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_and_wills_do_not_wait_for_a_node_that_has_stopped() -> Result<()> {
    let runtime = TempDir::new()?;
    let directory: &str = runtime.path().display().to_string().leak();
    let fleet = ProcessFleet::start(FleetConfig {
        settings: vec![("sessions", "replicated"), ("lease", "5m")],
        broker_environment: vec![("REVOQ_BROKER_RUNTIME_DIRECTORY", directory)],
        is_on_loopback: true,
        ..FleetConfig::sized(3, 2)
    })
    .await?;
    fleet.wait_message_log().await?;
    fleet.broker_process(1).terminate(LEADER_TIMEOUT).await?;
    subscribe(&fleet, "stopped").await?;

    start_second(&fleet).await?;
    let device = fleet.issue("device").await?;
    let mut watcher = fleet.connect(0, &device, "watcher").await?;
    watcher.subscribe("gone").await?;
    let will = Some(packets::will("gone", "will", QoS::AtLeastOnce)?);
    let connect = Connect { will, ..persistent_connect_packet("mortal")? };
    let _mortal = fleet.connect_with(1, &device, connect).await?;
    fleet.broker_process(1).kill().await?;
    start_second(&fleet).await?;
    subscribe(&fleet, "succeeded").await?;
    ensure!(next(&mut watcher).await? == "will");

    let nodes = fleet.status(0).await?.nodes;
    let second = nodes.iter().filter(|node| node.name == "broker-2").map(|node| node.node).max();
    succeed(&fleet, &format!("cluster remove {}", second.unwrap_or_default())).await?;
    fleet.broker_process(1).wait_for_exit(LEADER_TIMEOUT).await?;
    subscribe(&fleet, "removed").await?;

    fleet.replica_process(message_log_leader(&fleet).await?).terminate(LEADER_TIMEOUT).await?;
    message_log_leader(&fleet).await?;
    fleet.wait_ready().await?;
    let (mut client, _) = connect_persistent(&fleet, 0, &device, "elected").await?;
    client.subscribe("elected").await
}
