//! Publishers stay known through faults, revocation, restore and upgrade.

use revoq_tests::released::THIRD;
use revoq_tests::{FleetConfig, ProcessFleet, UnpackedRelease, until};
use serde_json::Value;

use super::*;
use crate::backup::{destroy_all_replicas, restore};
use crate::revoqctl::{fails, json, succeed};

/// Repeats a command that may meet an election.
async fn retry(fleet: &ClusterAccess, line: &str) -> Result<Value> {
    match until(line, TIMEOUT, || async { Ok(json(fleet, line).await.ok()) }).await {
        Ok(output) => Ok(output),
        Err(_) => json(fleet, line).await,
    }
}

async fn wait_retained(fleet: &ClusterAccess, count: usize) -> Result<()> {
    until("the device's retained messages", TIMEOUT, || async {
        let list = retry(fleet, "retained list --device pump").await?;
        Ok((list["items"].as_array().map(Vec::len) == Some(count)).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publishers_survive_a_killed_node_and_leader_a_revocation_and_a_restore() -> Result<()> {
    let settings = vec![("sessions", "replicated")];
    let fleet =
        ProcessFleet::start(FleetConfig { has_static_peers: true, settings, ..FleetConfig::default() })
            .await?;
    fleet.wait_feature("complete-delivery").await?;
    let pump = fleet.issue("pump").await?;
    let backend = fleet.issue("backend").await?;
    connect(&fleet, 0, &backend, "backend").await?.subscribe("data/#").await?;
    let wills = [("data/killed", 0), ("data/delayed", 1), ("data/revoked", 3000)];
    let mut clients = Vec::new();
    for (id, delay_s) in wills {
        clients.push(fleet.connect_retrying(1, &pump.leaf, with_will(id, delay_s)?, TIMEOUT).await?);
    }
    retry(&fleet, &format!("setting set {KEY} on --tenant default --wait")).await?;

    let leader = fleet.wait_messages_leader(TIMEOUT).await?;
    fleet.replica_process(leader).kill().await?;
    fleet.broker_process(1).kill().await?;
    fleet.start_replica(leader).await?;
    fleet.start_broker(1).await?;
    wait_retained(&fleet, 2).await?;
    retry(&fleet, "device revoke pump --yes --no-wait").await?;

    let back_up = || async { Ok(succeed(&fleet, "cluster backup --messages all.backup").await.ok()) };
    until("a backup", TIMEOUT, back_up).await?;
    for n in 0..2 {
        fleet.broker_process(n).kill().await?;
    }
    destroy_all_replicas(&fleet).await?;
    let context = restore(&fleet, &fleet.directory().join("all.backup")).await?;
    succeed(&fleet, &format!("{context} audit replay --finish")).await?;
    fleet.start_broker(0).await?;
    let mut queue = connect(&fleet, 0, &backend, "backend").await?;
    // The revocation has dropped the last will.
    for (id, _) in &wills[..2] {
        expect(&mut queue, id, &identity(&pump, id)).await?;
    }
    retain(&mut connect(&fleet, 0, &backend, "later").await?, "data/later").await?;
    expect(&mut queue, "data/later", &identity(&backend, "later")).await?;
    wait_retained(&fleet, 2).await?;
    retry(&fleet, &format!("retained delete --fingerprint {}", fingerprint(&pump))).await?;
    wait_retained(&fleet, 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_setting_applies_to_one_tenant_until_its_deletion() -> Result<()> {
    let lab = start("replicated", 1).await?;
    lab.create_open_tenant("acme").await?;
    succeed(&lab, &format!("setting set {KEY} on --tenant acme --wait")).await?;
    lab.set("message_access", "allow").await?;
    let is_recorded = async |tenant: &str| {
        succeed(&lab, &format!("message publish state x --qos 1 --retain --tenant {tenant}")).await?;
        anyhow::Ok(
            json(&lab, &format!("retained list --device pump --tenant {tenant}")).await?["unrecorded"] == 0,
        )
    };
    ensure!(is_recorded("acme").await? && !is_recorded("default").await?);
    succeed(&lab, "tenant delete acme --yes --wait").await?;
    fails(&lab, "retained list --device pump --tenant acme", "acme").await?;
    fails(&lab, &format!("setting set {KEY} on --tenant acme"), "acme").await?;
    ensure!(!is_recorded("default").await?);
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn properties_forged_before_an_upgrade_are_removed_with_releases() -> Result<()> {
    let released = UnpackedRelease::find(THIRD)?;
    let binaries = released.binaries(0..1, 0..1);
    let settings = vec![("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig { settings, binaries, ..FleetConfig::sized(1, 1) }).await?;
    let pump = fleet.issue("pump").await?;
    connect(&fleet, 0, &pump, "backend").await?.subscribe("data/#").await?;
    let mut client = fleet.connect_retrying(0, &pump.leaf, with_will("data/will", 3000)?, TIMEOUT).await?;
    retain(&mut client, "data/old").await?;
    drop(client);

    fleet.upgrade_all().await?;
    retry(&fleet, &format!("setting set {KEY} on")).await?;
    fleet.wait_feature("complete-delivery").await?;
    let list = retry(&fleet, "retained list --device victim").await?;
    ensure!(list["items"][0].is_null() && list["unrecorded"] == 1, "{list}");
    let mut queue = connect(&fleet, 0, &pump, "backend").await?;
    expect(&mut queue, "data/old", OWN).await?;
    fleet.connect(0, &pump, "data/will").await?;
    expect(&mut queue, "data/will", &identity(&pump, "data/will")).await.map(drop)
}
