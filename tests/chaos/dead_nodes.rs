//! Broker nodes that are dead without proof: fenced by expiry, declared dead, removed, or stopped with the cluster.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_credentials::records::node_fence::UNKNOWN_BROKERS;
use revoq_proto::v1::{FenceNode, FenceState};
use revoq_tests::faketime::FakeClock;
use revoq_tests::process::binary;
use revoq_tests::{FleetConfig, ProcessFleet, TestClusterHost, UnpackedRelease, released, until};

use crate::successor::{TIMEOUT, expect_waiting, has_status, only_node, suspend};

const PRUNE: [&str; 5] = ["audit", "prune", "archive", "--older-than", "1h"];

/// Starts three replicas and two broker nodes, and returns the id of the first broker node.
async fn start(stale_grace: &'static str, config: FleetConfig) -> Result<(ProcessFleet, u64)> {
    let settings = vec![("lease", "3s"), ("stale_grace", stale_grace)];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..config }).await?;
    let node = only_node(&fleet, "broker-1", 0).await?;
    Ok((fleet, node))
}

async fn restart_replicas(fleet: &ProcessFleet) -> Result<()> {
    for n in 0..fleet.replicas() {
        if fleet.replica_process(n).is_running().await? {
            fleet.replica_process(n).kill().await?;
        }
    }
    for n in 0..fleet.replicas() {
        fleet.start_replica(n).await?;
    }
    until("a change is committed", TIMEOUT, || async { Ok(fleet.issue("probe").await.ok()) }).await.map(drop)
}

/// Restarts the only replica with a binary, and with a clock that is `hours` ahead.
async fn restart_ahead(fleet: &ProcessFleet, executable: PathBuf, hours: i64) -> Result<()> {
    fleet.replica_process(0).terminate(TIMEOUT).await?;
    fleet.replica_process(0).replace_binary(executable).await;
    let clock = FakeClock::new(fleet, 0)?;
    clock.set(hours * 3_600)?;
    clock.start(fleet, 0).await?;
    until("a change is committed", TIMEOUT, || async { Ok(fleet.issue("probe").await.ok()) }).await.map(drop)
}

async fn declare_dead(fleet: &ProcessFleet, node: u64) -> Result<()> {
    until("the lease has expired", TIMEOUT, || async {
        Ok(fleet.revoqctl_ok(&["node", "declare-dead", &node.to_string(), "--yes"]).await.ok().map(drop))
    })
    .await
}

/// Returns the state in which the fence of a new suspension leaves a node.
async fn final_state(fleet: &ProcessFleet, device: &str, node: u64) -> Result<Option<FenceState>> {
    let revision = suspend(fleet, device).await?;
    // The fence may still be waiting for other nodes.
    until("the wait for the node ends", TIMEOUT, || async {
        let update = fleet.first_fence_update(0, revision).await?;
        let state = update.nodes.iter().find(|line| line.node == node).map(FenceNode::state);
        Ok((state != Some(FenceState::Waiting)).then_some(state))
    })
    .await
}

/// Returns a node's line in the first update of the fence of a new suspension.
async fn first_line(fleet: &ProcessFleet, device: &str, node: u64) -> Result<Option<FenceNode>> {
    let update = fleet.first_fence_update(0, suspend(fleet, device).await?).await?;
    Ok(update.nodes.into_iter().find(|line| line.node == node))
}

/// Waits until a node has this many audit entries for fencing.
async fn until_audited(fleet: &ProcessFleet, node: u64, entries: usize) -> Result<()> {
    until("the fence is committed", TIMEOUT, || async {
        let audit = fleet.revoqctl_ok(&["audit", "list"]).await?;
        let is_step = |line: &&str| line.contains("node.fence") && line.contains(&format!("node {node} "));
        Ok((audit.lines().filter(is_step).count() >= entries).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_node_stays_fenced_until_it_returns() -> Result<()> {
    let (fleet, node) = start("1s", FleetConfig::default()).await?;
    fleet.hosts().isolate(TestClusterHost::Broker(0)).await?;
    until_audited(&fleet, node, 2).await?;
    // From here on, a leader that waited for the node would wait for an hour.
    fleet.set("stale_grace", "1h").await?;
    let leader = fleet.leader().await?;
    fleet.replica_process(leader).kill().await?;
    fleet.start_replica(leader).await?;
    until("a change is committed", TIMEOUT, || async { Ok(fleet.issue("probe").await.ok()) }).await?;
    let line = first_line(&fleet, "after-election", node).await?;
    ensure!(line.as_ref().is_some_and(|line| line.state() == FenceState::Fenced), "{line:?}");
    restart_replicas(&fleet).await?;
    let line = first_line(&fleet, "after-restart", node).await?;
    ensure!(line.as_ref().is_some_and(|line| line.state() == FenceState::Fenced), "{line:?}");

    fleet.hosts().heal().await?;
    has_status(&fleet, "broker-1", "fresh").await?;
    until_audited(&fleet, node, 3).await?;
    fleet.broker_ready(0, TIMEOUT).await?;
    fleet.broker_process(0).pause().await?;
    expect_waiting(&fleet, suspend(&fleet, "after-return").await?, node).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_administrator_can_declare_a_node_dead() -> Result<()> {
    let (fleet, node) = start("1h", FleetConfig::default()).await?;
    let id = node.to_string();
    let other = only_node(&fleet, "broker-2", 0).await?.to_string();
    let running = fleet.revoqctl(&["node", "declare-dead", &other, "--yes"]).await?;
    ensure!(running.code != 0 && running.err.contains("holds a lease"), "{running:?}");
    fleet.broker_process(0).kill().await?;
    has_status(&fleet, "broker-1", "stale").await?;
    let revision = suspend(&fleet, "device").await?.to_string();
    let blocked = fleet.revoqctl(&["cluster", "fence", &revision, "--wait-timeout", "3s"]).await?;
    let named = format!("waiting for broker-1 (node {node}), for at most 60 min");
    ensure!(
        blocked.code == 7 && blocked.err.contains(&named) && blocked.err.contains("declare-dead"),
        "{blocked:?}"
    );

    let unconfirmed = fleet.revoqctl(&["node", "declare-dead", &id]).await?;
    ensure!(unconfirmed.code != 0 && unconfirmed.err.contains("--yes"), "{unconfirmed:?}");
    expect_waiting(&fleet, revision.parse()?, node).await?;
    fleet.revoqctl_ok(&["node", "declare-dead", &id, "--yes"]).await?;
    let repeated = fleet.revoqctl(&["node", "declare-dead", &id, "--yes"]).await?;
    ensure!(repeated.code == 4 && repeated.err.contains("already declared dead by"), "{repeated:?}");
    let shown = fleet.revoqctl_ok(&["cluster", "fence", &revision]).await?;
    ensure!(shown.contains("fenced (declared dead by "), "{shown}");
    ensure!(fleet.revoqctl_ok(&["audit", "list"]).await?.contains("node.declare-dead"));
    restart_replicas(&fleet).await?;
    let line = first_line(&fleet, "after-restart", node).await?.context("the node is not listed")?;
    ensure!(line.state() == FenceState::Fenced && !line.declared_dead_by.is_empty(), "{line:?}");
    Ok(())
}

/// Starts a cluster whose only broker node is unreachable, and knows a grace period that only the audit log records.
async fn start_with_a_silent_node(release: &UnpackedRelease) -> Result<(ProcessFleet, u64)> {
    let fleet = ProcessFleet::start(FleetConfig {
        binaries: release.binaries(0..1, 0..1),
        settings: vec![("lease", "3s"), ("stale_grace", "never")],
        replica_environment: vec![
            ("REVOQ_CONTROL_LIMITS_CHANGES_KEPT", "5"),
            ("REVOQ_CONTROL_LIMITS_CHANGES_IN_MEMORY", "5"),
        ],
        ..FleetConfig::sized(1, 1)
    })
    .await?;
    let node = only_node(&fleet, "broker-1", 0).await?;
    fleet.broker_process(0).kill().await?;
    fleet.set("stale_grace", "1s").await?;
    for n in 0..10 {
        fleet.issue(&format!("filler-{n}")).await?;
    }
    Ok((fleet, node))
}

async fn prune_with_the_third_release_and_upgrade(fleet: &ProcessFleet) -> Result<()> {
    restart_ahead(fleet, UnpackedRelease::find(released::THIRD)?.path("revoq-control"), 2).await?;
    // A rotation migrates the data to format 3, which pruning needs.
    for command in [&["cluster", "accept-clock"][..], &["cluster", "rotate-key"], &PRUNE] {
        fleet.revoqctl_ok(command).await?;
    }
    let audit = fleet.revoqctl_ok(&["audit", "list", "--all"]).await?;
    ensure!(!audit.contains("stale_grace"), "{audit}");
    restart_ahead(fleet, binary("revoq-control")?, 2).await
}

async fn waits_for_unknown_brokers(fleet: &ProcessFleet) -> Result<()> {
    for device in ["migrated", "after-restart"] {
        assert_eq!(final_state(fleet, device, UNKNOWN_BROKERS.0).await?, Some(FenceState::Unconfirmed));
        restart_ahead(fleet, binary("revoq-control")?, 2).await?;
    }
    ensure!(fleet.status(0).await?.warnings.iter().any(|warning| warning.contains("declare-dead 0")));
    declare_dead(fleet, UNKNOWN_BROKERS.0).await?;
    restart_ahead(fleet, binary("revoq-control")?, 2).await?;
    assert_eq!(final_state(fleet, "declared", UNKNOWN_BROKERS.0).await?, Some(FenceState::Fenced));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fences_wait_for_a_node_whose_removal_was_pruned_with_releases() -> Result<()> {
    let (fleet, node) = start_with_a_silent_node(&UnpackedRelease::find(released::SECOND)?).await?;
    fleet.revoqctl_ok(&["cluster", "remove", &node.to_string()]).await?;
    prune_with_the_third_release_and_upgrade(&fleet).await?;
    waits_for_unknown_brokers(&fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fences_wait_for_a_node_whose_grace_period_was_pruned_with_releases() -> Result<()> {
    let (fleet, _) = start_with_a_silent_node(&UnpackedRelease::find(released::THIRD)?).await?;
    prune_with_the_third_release_and_upgrade(&fleet).await?;
    waits_for_unknown_brokers(&fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pruning_hides_no_node_that_is_known_to_have_stopped_with_releases() -> Result<()> {
    let (fleet, node) = start_with_a_silent_node(&UnpackedRelease::find(released::THIRD)?).await?;
    declare_dead(&fleet, node).await?;
    prune_with_the_third_release_and_upgrade(&fleet).await?;
    assert_eq!(final_state(&fleet, "device", UNKNOWN_BROKERS.0).await?, None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_earlier_grace_period_outlives_its_event_and_the_migration_with_releases() -> Result<()> {
    let (fleet, node) = start_with_a_silent_node(&UnpackedRelease::find(released::SECOND)?).await?;
    restart_ahead(&fleet, binary("revoq-control")?, 2).await?;
    assert_eq!(final_state(&fleet, "device", node).await?, Some(FenceState::Unconfirmed));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_node_does_not_declare_it_dead() -> Result<()> {
    let (fleet, node) = start("1h", FleetConfig::default()).await?;
    fleet.hosts().isolate(TestClusterHost::Broker(0)).await?;
    fleet.revoqctl_ok(&["cluster", "remove", &node.to_string()]).await?;
    restart_replicas(&fleet).await?;
    let revision = suspend(&fleet, "device").await?;
    expect_waiting(&fleet, revision, node).await?;
    fleet.revoqctl_ok(&["node", "declare-dead", &node.to_string(), "--yes"]).await?;
    let update = fleet.fence(0, revision).await?;
    ensure!(
        update.nodes.iter().any(|line| line.node == node && !line.declared_dead_by.is_empty()),
        "{update:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_outlast_broker_nodes_that_stop_at_the_same_time() -> Result<()> {
    let config = FleetConfig {
        replica_environment: vec![("REVOQ_CONTROL_TIMINGS_BROKER_WAIT", "60s")],
        broker_environment: vec![("REVOQ_BROKER_DRAIN_DELAY", "5s")],
        ..FleetConfig::default()
    };
    let (fleet, _) = start("1h", config).await?;
    let brokers = (0..2).map(|n| fleet.broker_process(n));
    let processes = brokers.chain((0..3).map(|n| fleet.replica_process(n)));
    futures_util::future::try_join_all(processes.map(|process| process.terminate(Duration::from_secs(50))))
        .await?;
    restart_replicas(&fleet).await?;
    let update = fleet.first_fence_update(0, suspend(&fleet, "device").await?).await?;
    ensure!(update.complete && update.nodes.is_empty(), "{update:?}");
    Ok(())
}
