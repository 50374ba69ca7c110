//! Credential and fence events.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use revoq_proto::v1::Transition;
use revoq_tests::{FleetConfig, MqttTestClient, ProcessFleet, UnpackedRelease, released, until};
use serde_json::Value;
use tokio::time::sleep;

use super::{TIMEOUT, connect, disconnect, lab, next, prepare, prepare_acme, run, session, set_events};

const CHANGES: [&str; 2] = ["$revoq/events/credential/#", "$revoq/events/fence/#"];

/// Skips activations, which follow a first connection at any time.
async fn next_change(subscriber: &mut MqttTestClient) -> Result<Value> {
    loop {
        let event = next(subscriber).await?;
        if event["action"] != "activate" {
            return Ok(event);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_and_its_fence_reach_only_their_tenant() -> Result<()> {
    let lab = lab(1, 2).await?;
    let ((monitor, pump), (stranger, _)) = (prepare(&lab).await?, prepare_acme(&lab).await?);
    let mut own = connect(&lab, (0, &monitor), session("m", false)?, &CHANGES).await?;
    let mut other = connect(&lab, (0, &stranger), session("m", false)?, &CHANGES).await?;
    run(&lab, "device create before --tenant acme").await?;
    set_events(&lab, &["on", "--tenant=acme"]).await?;

    let _cut = lab.connect(1, &pump, "pump").await?;
    let revision = lab.change(0, Transition::Suspend, pump.selector()).await?.revision;
    let (change, fence) = (next_change(&mut own).await?, next_change(&mut own).await?);
    ensure!(change["type"] == "credential.changed" && change["revision"] == revision, "{change}");
    ensure!(change["device"] == "pump" && change["after"] == "suspended", "{change}");
    ensure!(fence["type"] == "fence.completed" && fence["revision"] == revision, "{fence}");
    ensure!(fence["sessions_cut"] == 1, "{fence}");
    run(&lab, "policy attach reader --device pump").await?;
    let fence = next_change(&mut own).await?;
    ensure!(fence["type"] == "fence.completed" && fence["action"] == "policy.attach", "{fence}");

    ensure!(run(&lab, "device create before --tenant acme").await.is_err(), "a refusal has no event");
    run(&lab, "device create after --tenant acme").await?;
    let first = next_change(&mut other).await?;
    ensure!(first["subject"] == "device acme/after", "{first}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_steady_flow_of_changes_does_not_hold_back_fence_events() -> Result<()> {
    let lab = lab(1, 1).await?;
    let (monitor, pump) = prepare(&lab).await?;
    let mut subscriber = connect(&lab, (0, &monitor), session("m", false)?, &CHANGES[1..]).await?;
    // These are too few to fill a batch of stored fences.
    let changes = async {
        for transition in [Transition::Suspend, Transition::Reactivate].repeat(400) {
            lab.change(0, transition, pump.selector()).await?;
            sleep(Duration::from_millis(10)).await;
        }
        bail!("no fence event arrived before the last change")
    };
    let fence = async {
        while next(&mut subscriber).await?["action"] != "suspend" {}
        Ok(())
    };
    let result: Result<()> = tokio::select! { failure = changes => failure, result = fence => result };
    lab.cluster.shutdown().await;
    result
}

/// Without a broker node, the first event stays unconfirmed, so the others are left to the next leader. They
/// need several batches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_do_not_wait_for_their_events_which_survive_a_leader_change() -> Result<()> {
    let mut config = FleetConfig { brokers: 1, ..FleetConfig::default() };
    config.settings.push(("sessions", "replicated"));
    let fleet = ProcessFleet::start(config).await?;
    fleet.wait_message_log().await?;
    let (monitor, pump) = prepare(&fleet).await?;
    disconnect(connect(&fleet, (0, &monitor), session("m", true)?, &CHANGES).await?).await?;
    fleet.broker_process(0).kill().await?;
    let mut revisions = Vec::new();
    for transition in [Transition::Suspend, Transition::Reactivate].repeat(70) {
        revisions.push(fleet.transition(0, transition, pump.selector(), false).await?.revision);
    }
    let leader = fleet.wait_messages_leader(TIMEOUT).await?;
    fleet.replica_process(leader).kill().await?;
    fleet.start_broker(0).await?;
    fleet.broker_ready(0, TIMEOUT).await?;

    let mut subscriber = connect(&fleet, (0, &monitor), session("m", true)?, &[]).await?;
    let (mut changes, mut fences) = (Vec::new(), Vec::new());
    while fences.len() < revisions.len() {
        let event = next_change(&mut subscriber).await?;
        let seen = if event["type"] == "fence.completed" { &mut fences } else { &mut changes };
        seen.extend(event["revision"].as_u64());
        ensure!(fences.len() <= changes.len(), "{event} precedes its change");
    }
    ensure!(changes == revisions && fences == revisions, "{changes:?} and {fences:?}, not {revisions:?}");
    Ok(())
}

/// Release 0.3.0 stores a fence while events are paused. The audit log does not show that the expired node had received
/// the shorter grace period.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fence_event_waits_for_a_node_that_an_older_leader_overlooked_with_releases() -> Result<()> {
    let binaries = UnpackedRelease::find(released::THIRD)?.binaries(0..1, 0..2);
    let settings = vec![("lease", "3s"), ("stale_grace", "never"), ("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig { binaries, settings, ..FleetConfig::sized(1, 2) }).await?;
    fleet.wait_message_log().await?;
    let (monitor, _) = prepare(&fleet).await?;
    disconnect(connect(&fleet, (0, &monitor), session("m", true)?, &CHANGES).await?).await?;
    run(&fleet, "setting set sessions node").await?;
    run(&fleet, "api-token create reader --role auditor").await?;
    run(&fleet, "setting set stale_grace 1s --wait").await?;
    fleet.broker_process(0).kill().await?;
    let revision = fleet.store_a_fence().await?;

    fleet.upgrade_replica(0).await?;
    run(&fleet, "setting set sessions replicated").await?;
    fleet.upgrade_broker(1).await?;
    let mut subscriber = connect(&fleet, (1, &monitor), session("m", true)?, &[]).await?;
    run(&fleet, "device create marker").await?;
    let is_fence = |event: &Value| event["type"] == "fence.completed" && event["revision"] == revision;
    let mut event = Value::Null;
    while event["device"] != "marker" {
        event = next_change(&mut subscriber).await?;
        ensure!(!is_fence(&event), "{event}");
    }
    run(&fleet, "cluster finalize-upgrade --yes").await?;
    let declare = || async { Ok(run(&fleet, "node declare-dead 0 --yes").await.ok()) };
    until("the unknown nodes are declared dead", TIMEOUT, declare).await?;
    while !is_fence(&next_change(&mut subscriber).await?) {}
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_setting_is_inherited_and_needs_the_message_log() -> Result<()> {
    let lab = lab(1, 1).await?;
    let value = async || {
        let shown = run(&lab, "setting get events --tenant default --output=json").await?;
        anyhow::Ok(serde_json::from_str::<Value>(&shown)?["value"].clone())
    };
    ensure!(value().await? == "off");
    for (arguments, expected) in
        [("on", "on"), ("off --tenant=default", "off"), ("--default --tenant=default", "on")]
    {
        run(&lab, &format!("setting set events {arguments}")).await?;
        ensure!(value().await? == expected, "{arguments}");
    }
    let warned = run(&lab, "setting set sessions node --output=json").await?;
    ensure!(warned.contains("none are published"), "{warned}");
    for (value, remedy) in [("on", "sessions replicated"), ("yes", "on or off")] {
        let refused = format!("{:?}", run(&lab, &format!("setting set events {value}")).await);
        ensure!(refused.starts_with("Err") && refused.contains(remedy), "{refused}");
    }
    lab.cluster.shutdown().await;
    Ok(())
}
