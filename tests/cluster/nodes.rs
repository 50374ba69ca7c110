//! Draining and undraining broker nodes, and rebalancing sessions across them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_mqtt::ReasonCode;
use revoq_tests::{
    ConnectRejection, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, is_long, until,
};
use serde_json::Value;

use crate::draining::expect_gradual_disconnects;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The duration of a drain or rebalance.
const DRAIN_DURATION: Duration = Duration::from_secs(4);

struct DrainFixture {
    fleet: ProcessFleet,
    device: DeviceWithCertificate,
}

impl DrainFixture {
    async fn start(plan: FleetConfig) -> Result<DrainFixture> {
        let fleet = ProcessFleet::start(plan).await?;
        let device = fleet.issue("device").await?;
        Ok(DrainFixture { fleet, device })
    }

    /// Connects `clients` clients to broker node `n`.
    async fn connect(&self, n: usize, clients: usize) -> Result<Vec<MqttTestClient>> {
        let mut connected = Vec::new();
        for client in 0..clients {
            connected.push(self.fleet.connect(n, &self.device, &format!("{n}-{client}")).await?);
        }
        Ok(connected)
    }

    /// Waits until broker node `n` reports that it is drained, and checks that it rejects a new client.
    async fn expect_drained(&self, n: usize) -> Result<()> {
        until("the node reports that it is drained", TIMEOUT, || async {
            let readiness = self.fleet.readiness(n).await;
            Ok(readiness.is_ok_and(|(ready, why)| !ready && why.contains("drained")).then_some(()))
        })
        .await?;
        let refused = self.fleet.try_connect(n, &self.device, "late").await?.err();
        let refused = refused.context("a drained node accepted a client")?;
        ensure!(matches!(refused, ConnectRejection::ConnAck(ReasonCode::ServerUnavailable)), "{refused:?}");
        Ok(())
    }
}

/// Waits until all clients are gradually redirected to another node, by a command issued after `start`.
async fn expect_redirected(clients: Vec<MqttTestClient>, start: Instant) -> Result<()> {
    expect_gradual_disconnects(clients, ReasonCode::UseAnotherServer, start, DRAIN_DURATION).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_rejects_clients_until_it_is_undrained() -> Result<()> {
    let fixture = DrainFixture::start(FleetConfig::default()).await?;
    let fleet = &fixture.fleet;
    let clients = if is_long() { 5_000 } else { 60 };
    let leaving = fixture.connect(0, clients).await?;
    let mut others = fixture.connect(1, 20).await?;
    let drain = fleet.revoqctl_ok(&["node", "drain", "broker-1", "--duration", "4s", "--wait"]);
    let meanwhile = async {
        fixture.expect_drained(0).await?;
        let nodes = fleet.revoqctl_ok(&["cluster", "nodes"]).await?;
        ensure!(nodes.contains("fresh, drain"), "{nodes}");
        Ok(())
    };
    let (output, (), ()) = tokio::try_join!(drain, expect_redirected(leaving, Instant::now()), meanwhile)?;
    ensure!(output.contains("no sessions left"), "{output}");
    for other in &mut others {
        other.ping().await?;
    }

    // The node keeps its lease and links across a leader change, and stays drained after a restart.
    let leader = fleet.leader().await?;
    fleet.replica_process(leader).kill().await?;
    fleet.leader().await?;
    fixture.expect_drained(0).await?;
    fleet.wait_linked().await?;
    fleet.broker_process(0).terminate(TIMEOUT).await?;
    let status = fleet.revoqctl_ok(&["cluster", "status"]).await?;
    ensure!(status.contains("`revoqctl node undrain broker-1`"), "{status}");
    fleet.start_broker(0).await?;
    fixture.expect_drained(0).await?;
    fleet.revoqctl_ok(&["node", "undrain", "broker-1"]).await?;
    fleet.broker_ready(0, TIMEOUT).await?;
    fleet.connect(0, &fixture.device, "back").await?.ping().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_predecessor_blocks_neither_a_rebalance_nor_a_drain() -> Result<()> {
    let settings = vec![("stale_grace", "1h")];
    let fixture = DrainFixture::start(FleetConfig { settings, ..FleetConfig::sized(1, 1) }).await?;
    let fleet = &fixture.fleet;
    fleet.broker_process(0).kill().await?;
    let until_stale =
        || async { Ok(fleet.revoqctl_ok(&["cluster", "nodes"]).await?.contains("stale").then_some(())) };
    until("the node's lease has expired", TIMEOUT, until_stale).await?;
    let refused = fleet.revoqctl(&["node", "rebalance"]).await?;
    ensure!(refused.err.contains("no response from broker-1"), "it has no successor yet: {refused:?}");

    fleet.start_broker(0).await?;
    fleet.broker_ready(0, TIMEOUT).await?;
    let clients = fixture.connect(0, 3).await?;
    let rebalance = fleet.revoqctl_json(&["node", "rebalance"]).await?;
    ensure!(rebalance["share"] == 3, "{rebalance}");
    let output = fleet.revoqctl_ok(&["node", "drain", "broker-1", "--duration", "1s", "--wait"]).await?;
    ensure!(output.contains("no sessions left"), "{output}");
    for client in clients {
        client.disconnected(ReasonCode::UseAnotherServer).await?;
    }
    let nodes = fleet.revoqctl_ok(&["cluster", "nodes"]).await?;
    ensure!(nodes.contains("stale"), "the predecessor is no longer listed: {nodes}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebalance_moves_only_the_surplus_clients() -> Result<()> {
    let fixture = DrainFixture::start(FleetConfig::sized(1, 3)).await?;
    let scale = if is_long() { 50 } else { 1 };
    let mut full = fixture.connect(0, 90 * scale).await?;
    let mut half = fixture.connect(1, 30 * scale).await?;
    // Keyed by name, because nodes are listed in the order in which they joined, which varies.
    let surplus = |rebalance: &Value| -> Result<BTreeMap<String, u64>> {
        let nodes = rebalance["nodes"].as_array().context("a list")?;
        let of = |node: &Value| Some((node["name"].as_str()?.to_owned(), node["surplus"].as_u64()?));
        nodes.iter().map(|node| of(node).context("a name and a number")).collect()
    };
    let expected = |of_each: [usize; 3]| -> BTreeMap<String, u64> {
        of_each.iter().zip(1..).map(|(surplus, n)| (format!("broker-{n}"), *surplus as u64)).collect()
    };
    let moving = 50 * scale;
    let dry = fixture.fleet.revoqctl_json(&["node", "rebalance", "--dry-run"]).await?;
    ensure!(surplus(&dry)? == expected([moving, 0, 0]), "{dry}");
    for client in full.iter_mut().chain(&mut half) {
        client.ping().await?;
    }

    let staying = full.split_off(moving);
    let start = Instant::now();
    let wet = fixture.fleet.revoqctl_json(&["node", "rebalance", "--duration", "4s"]).await?;
    ensure!(surplus(&wet)? == expected([moving, 0, 0]), "{wet}");
    expect_redirected(full, start).await?;
    // Reconnect as a round-robin load balancer would, so that some clients return to the same node.
    let mut moved = Vec::new();
    for client in 0..moving {
        moved.push(fixture.fleet.connect(client % 3, &fixture.device, &format!("moved-{client}")).await?);
    }
    let arrived = |node: usize| (moving - node).div_ceil(3);
    let again = fixture.fleet.revoqctl_json(&["node", "rebalance", "--dry-run"]).await?;
    ensure!(
        surplus(&again)? == expected([arrived(0), arrived(1) - 10 * scale, 0]),
        "unexpected surplus after reconnecting: {again}"
    );
    for mut client in staying.into_iter().chain(half).chain(moved) {
        client.ping().await.context("a client that should stay was disconnected")?;
    }
    Ok(())
}
