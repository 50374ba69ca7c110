//! Each replica in turn hangs with its connections open, and no ping ever times out.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use revoq_mqtt::{ReasonCode, Version};
use revoq_proto::context::Bundle;
use revoq_tests::mqtt::login;
use revoq_tests::process::run_with;
use revoq_tests::{DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, packets, until};
use serde_json::Value;

use crate::support::TIMEOUT;

const NO_PING_TIMEOUT: (&str, &str) = ("TEST_REVOQ_NO_PING_TIMEOUT", "1");
const NODES: usize = 3;

async fn start(lease: &'static str, nodes: usize) -> Result<ProcessFleet> {
    let config = FleetConfig {
        settings: vec![("lease", lease), ("sessions", "replicated"), ("client_certificate", "optional")],
        replica_environment: vec![NO_PING_TIMEOUT],
        broker_environment: vec![NO_PING_TIMEOUT],
        ..FleetConfig::sized(3, nodes)
    };
    let fleet = ProcessFleet::start(config).await?;
    fleet.revoqctl_ok(&["setting", "set", "message_access", "allow", "--tenant", "default"]).await?;
    fleet.wait_linked().await?;
    fleet.wait_message_log().await?;
    Ok(fleet)
}

/// Runs `revoqctl` with a context that lists replica `first` first.
async fn revoqctl(fleet: &ProcessFleet, first: usize, arguments: &[&str]) -> Result<Value> {
    let endpoints = (0..3).map(|n| fleet.replica((first + n) % 3).to_string()).collect();
    let context = fleet.directory().join("reordered.toml");
    std::fs::copy(fleet.bundle_path(), &context)?;
    std::fs::write(&context, Bundle { endpoints, ..fleet.bundle().clone() }.to_toml())?;
    let mut command = fleet.revoqctl_command(&[&["--output", "json"], arguments].concat())?;
    let done = run_with(command.env("REVOQ_CONTEXT", context).envs([NO_PING_TIMEOUT])).await?;
    ensure!(done.code == 0, "revoqctl {arguments:?}: {done:?}");
    Ok(serde_json::from_str(&done.out)?)
}

/// Checks that no lease has lapsed, and that every node has noticed its own replica.
async fn expect_uninterrupted(fleet: &ProcessFleet) -> Result<()> {
    for n in 0..NODES {
        let log = fleet.broker_process(n).log();
        ensure!(!log.contains("the lease expired"), "broker {n}: {log}");
        ensure!(
            fleet.metric(n, "revoq_broker_bypassed_replicas_total", "").await? >= 1.0,
            "broker {n}: {log}"
        );
    }
    Ok(())
}

/// The clients of one broker node, which are connected before a replica hangs.
struct NodeClients {
    node: usize,
    /// A name that no other node or round uses.
    name: String,
    publisher: MqttTestClient,
    victim: MqttTestClient,
}

impl NodeClients {
    async fn connect(
        fleet: &ProcessFleet,
        node: usize,
        bystander: &DeviceWithCertificate,
        victim: &DeviceWithCertificate,
    ) -> Result<NodeClients> {
        let name = format!("{}-on-node-{node}", victim.name);
        fleet.create_token(&format!("token-{name}"), &name).await?;
        let mut offline = fleet.connect_with(node, bystander, packets::persistent(&name, 3_600)?).await?;
        offline.subscribe(&name).await?;
        let publisher = fleet.connect(node, bystander, &format!("publisher-{name}")).await?;
        let victim = fleet.connect(node, victim, &format!("victim-{name}")).await?;
        Ok(NodeClients { node, name, publisher, victim })
    }

    /// Publishes, resumes a persistent session and looks up a token, all at once, and waits for the cut.
    async fn work(mut self, fleet: &ProcessFleet, bystander: &DeviceWithCertificate) -> Result<()> {
        let resume = async {
            let mut client =
                fleet.connect_with(self.node, bystander, packets::persistent(&self.name, 3_600)?).await?;
            ensure!(client.is_session_present() && client.next_message().await?.payload == "stored");
            Ok(())
        };
        let look_up = async {
            let connect = login(Version::V5, &self.name, None)?;
            let attempt =
                MqttTestClient::connect_with(fleet.broker(self.node), fleet.tls(None)?, connect).await?;
            attempt.map(drop).map_err(|refused| anyhow::anyhow!("the token was refused: {refused:?}"))
        };
        let publish = self.publisher.publish_acknowledged(&self.name, "stored");
        tokio::try_join!(
            resume,
            look_up,
            publish,
            self.victim.disconnected(ReasonCode::AdministrativeAction)
        )?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cuts_fences_messages_and_connects_wait_for_no_frozen_replica() -> Result<()> {
    // The timeouts that derive from the lease are longer than those of this test.
    let fleet = start("60s", NODES).await?;
    let bystander = fleet.issue("bystander").await?;
    for frozen in 0..3 {
        let victim = fleet.issue(&format!("device-of-round-{frozen}")).await?;
        let clients =
            try_join_all((0..NODES).map(|node| NodeClients::connect(&fleet, node, &bystander, &victim)))
                .await?;
        fleet.replica_process(frozen).pause().await?;
        let suspend = ["device", "suspend", &victim.name, "--wait"];
        let working = try_join_all(clients.into_iter().map(|clients| clients.work(&fleet, &bystander)));
        let (suspended, _) = tokio::try_join!(revoqctl(&fleet, frozen, &suspend), working)?;
        let nodes = suspended["fence"]["nodes"].as_array().cloned().unwrap_or_default();
        let has_cut = |node: &Value| node["state"] == "confirmed" && node["sessions_cut"] == 1;
        ensure!(nodes.len() == NODES && nodes.iter().all(has_cut), "{suspended:#}");
        let shown = revoqctl(&fleet, frozen, &["device", "show", &victim.name]).await?;
        ensure!(shown.to_string().contains("suspended"), "{shown:#}");
        let listed = revoqctl(&fleet, frozen, &["session", "list"]).await?;
        ensure!(listed["missing"].as_array().is_none_or(Vec::is_empty), "{listed:#}");
        publish_through_the_others(&fleet, frozen).await?;
        fleet.replica_process(frozen).resume().await?;
        fleet.wait_ready().await?;
    }
    expect_uninterrupted(&fleet).await
}

/// A replica that serves no broker node relays the message, on a stream that it may have opened in an earlier round.
async fn publish_through_the_others(fleet: &ProcessFleet, frozen: usize) -> Result<()> {
    for replica in (0..3).filter(|replica| *replica != frozen) {
        revoqctl(fleet, replica, &["message", "publish", "commands", "on", "--qos", "1", "--retain"]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_follow_the_only_broker_node_away_from_a_frozen_replica() -> Result<()> {
    let fleet = start("5s", 1).await?;
    let device = fleet.issue("device").await?;
    let _session = fleet.connect(0, &device, "device").await?;
    let mut served = None;
    for n in 0..3 {
        // This opens the streams between the replicas.
        publish_through_the_others(&fleet, n).await?;
        if fleet.replica_metric(n, "revoq_control_watchers").await? > 0.0 {
            served = Some(n);
        }
    }
    let frozen = served.context("no replica serves the node")?;
    fleet.replica_process(frozen).pause().await?;
    // On a busy machine, the node can move too late, which is reported as a certain failure and never as unknown.
    let publish = ["message", "publish", "commands", "on", "--qos", "1", "--retain", "--timeout", "60s"];
    revoqctl(&fleet, (frozen + 1) % 3, &publish).await?;
    let listed = revoqctl(&fleet, (frozen + 2) % 3, &["session", "list"]).await?;
    ensure!(listed["total"] == 1, "{listed:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_node_renews_its_lease_without_its_frozen_replica() -> Result<()> {
    const LEASE: Duration = Duration::from_secs(15);
    let fleet = start("15s", NODES).await?;
    for frozen in 0..3 {
        fleet.replica_process(frozen).pause().await?;
        let paused = Instant::now();
        for n in 0..NODES {
            until("the lease is from a later renewal", TIMEOUT, || async {
                let elapsed = paused.elapsed();
                let left_ms = fleet.metric(n, "revoq_broker_lease_left_milliseconds", "").await?;
                let left = Duration::from_secs_f64(left_ms / 1_000.0);
                Ok((!left.is_zero() && elapsed + left > LEASE + Duration::from_millis(10)).then_some(()))
            })
            .await?;
        }
        fleet.replica_process(frozen).resume().await?;
        fleet.wait_ready().await?;
    }
    expect_uninterrupted(&fleet).await
}
