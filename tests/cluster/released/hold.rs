//! The latest feature waits for a hold and for the nodes that lack it, and excludes those nodes once it is in use.

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_credentials::Feature;
use revoq_tests::released::{BEFORE_LATEST_FEATURE, UnpackedRelease};
use revoq_tests::{FleetConfig, LeafCertificate, NodeProcess, ProcessFleet, packets, until};
use tokio::time::sleep;

use super::commands::words;
use super::{FINALIZE, HOLD, TIMEOUT, current, start_released};
use crate::backup::{NO_UNKNOWN_BROKERS, destroy_all_replicas, restore, single_replica_plan};
use crate::revoqctl::{fails, succeed};
use crate::safe_defaults::disk::is_encrypted;

/// Lets the leader try to enable the feature, which it does once a second.
const ENABLING_TIME: Duration = Duration::from_millis(2_500);

pub(super) async fn expect_postponed(fleet: &ProcessFleet, reason: &str) -> Result<()> {
    sleep(ENABLING_TIME).await;
    let status = until(reason, TIMEOUT, || async {
        Ok(Some(fleet.status(0).await?).filter(|status| status.warnings.concat().contains(reason)))
    })
    .await?;
    ensure!(status.features.iter().all(|name| name != Feature::LATEST.name()), "{status:?}");
    Ok(())
}

pub(super) async fn expect_final(fleet: &ProcessFleet) -> Result<()> {
    fleet.wait_feature(Feature::LATEST.name()).await?;
    fleet.wait_feature(Feature::Format5.name()).await?;
    let mut warnings = fleet.status(0).await?.warnings;
    // These list the earlier defaults that a final upgrade has kept.
    warnings.retain(|warning| !warning.starts_with("the upgrade has "));
    ensure!(!warnings.concat().contains("upgrade"), "{warnings:?}");
    Ok(())
}

async fn expect_exit(
    process: &NodeProcess,
    start: impl Future<Output = Result<()>>,
    reason: &str,
) -> Result<()> {
    let offset = process.log_length();
    start.await?;
    let ended = process.wait_for_exit(TIMEOUT).await?;
    let log = process.log_since(offset);
    ensure!(!ended.success() && log.contains(reason), "{ended}: {log}");
    Ok(())
}

/// Checks that the status and a finalization both name the second broker node, and no other.
async fn expect_named(fleet: &ProcessFleet) -> Result<()> {
    let refused = fleet.revoqctl(&words(FINALIZE)).await?;
    ensure!(refused.code == 4 && refused.err.contains("broker-2"), "{refused:?}");
    let nodes = fleet.status(0).await?.nodes;
    let lacking: Vec<_> =
        nodes.iter().filter(|node| !node.lacks.is_empty()).map(|node| &*node.name).collect();
    ensure!(lacking == ["broker-2"], "{nodes:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_the_latest_feature_postpone_it_and_exit_once_it_is_in_use() -> Result<()> {
    let release = UnpackedRelease::find(BEFORE_LATEST_FEATURE)?;
    let binaries = release.binaries(0..1, 1..2);
    let fleet = &ProcessFleet::start(FleetConfig { binaries, ..FleetConfig::sized(1, 2) }).await?;
    let replica = fleet.replica_process(0);
    let broker = fleet.broker_process(1);
    // The upgraded replica has never seen this node.
    broker.terminate(TIMEOUT).await?;
    fleet.upgrade_replica(0).await?;
    expect_postponed(fleet, "broker-2 stopped recently").await?;
    fleet.start_broker(1).await?;
    fleet.broker_ready(1, TIMEOUT).await?;
    expect_named(fleet).await?;

    broker.kill().await?;
    until("the node is fenced", TIMEOUT, || async {
        Ok(fleet.status(0).await?.nodes.iter().any(|node| node.status == "fenced").then_some(()))
    })
    .await?;
    expect_postponed(fleet, "broker-2 stopped recently").await?;
    succeed(fleet, FINALIZE).await?;
    expect_exit(broker, fleet.start_broker(1), "start a newer release").await?;

    // The released binary would misread the state, and cannot decrypt the keys.
    until("the keys are encrypted", TIMEOUT, || async { Ok(is_encrypted(fleet.data(0))?.then_some(())) })
        .await?;
    replica.terminate(TIMEOUT).await?;
    replica.replace_binary(release.path("revoq-control")).await;
    expect_exit(replica, fleet.start_replica(0), "key-encryption-key is damaged").await?;
    fleet.upgrade_all().await?;
    expect_final(fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_does_not_affect_a_new_cluster() -> Result<()> {
    let fleet = &ProcessFleet::start(FleetConfig { replica_environment: vec![HOLD], ..current(1) }).await?;
    expect_final(fleet).await?;
    fails(fleet, "cluster finalize-upgrade", "--yes").await?;
    fleet.revoqctl_ok(&words(FINALIZE)).await.map(drop)
}

/// Takes a backup during a hold, which every later start of the replica has too.
async fn back_up_on_hold(release: &UnpackedRelease) -> Result<ProcessFleet> {
    // The wait for unknown broker nodes after a restore must outlast the test.
    let mut config = FleetConfig { settings: vec![("stale_grace", "1h")], ..single_replica_plan() };
    config.replica_environment.push(HOLD);
    let fleet = start_released(release, config).await?;
    fleet.issue("meter").await?;
    fleet.upgrade_all().await?;
    expect_postponed(&fleet, "on hold").await?;
    succeed(&fleet, "cluster backup state.backup").await?;
    Ok(fleet)
}

/// Restores the backup and replays the audit log. Returns a certificate that is in neither.
async fn lose_certificate(fleet: &ProcessFleet) -> Result<LeafCertificate> {
    let log = succeed(fleet, "audit list --all --output json").await?.out;
    std::fs::write(fleet.directory().join("audit.json"), log)?;
    let lost = fleet.issue("meter").await?.leaf;
    destroy_all_replicas(fleet).await?;
    let context = restore(fleet, &fleet.directory().join("state.backup")).await?;
    succeed(fleet, &format!("{context} audit replay audit.json --finish")).await?;
    succeed(fleet, NO_UNKNOWN_BROKERS).await?;
    fleet.set("anonymous", "refuse").await?;
    fleet.connect_retrying(0, &lost, packets::persistent("meter", 3_600)?, TIMEOUT).await?;
    Ok(lost)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_keeps_the_hold_and_denials_reach_lost_certificates() -> Result<()> {
    let release = UnpackedRelease::find(BEFORE_LATEST_FEATURE)?;
    let fleet = &back_up_on_hold(&release).await?;
    succeed(fleet, FINALIZE).await?;
    let lost = lose_certificate(fleet).await?;
    succeed(fleet, "device revoke meter --yes --wait").await?;
    ensure!(fleet.connect_leaf(0, &lost, "").await?.is_none(), "the lost certificate is accepted");
    expect_postponed(fleet, "on hold").await
}
