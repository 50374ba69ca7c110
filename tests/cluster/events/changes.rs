//! Credential and fence events.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use revoq_mqtt::{Packet, PacketId, QoS, ReasonCode};
use revoq_proto::v1::Transition;
use revoq_tests::faketime::FakeClock;
use revoq_tests::{
    ClusterAccess, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, packets, until,
};
use serde_json::Value;
use tokio::time::sleep;

use super::{TIMEOUT, connect, disconnect, lab, next, prepare, prepare_acme, run, session, set_events};
use crate::revoqctl;

const CHANGES: [&str; 2] = ["$revoq/events/credential/#", "$revoq/events/fence/#"];

async fn subscribe_to_changes(
    cluster: &ClusterAccess,
    monitor: &DeviceWithCertificate,
    is_persistent: bool,
) -> Result<MqttTestClient> {
    let mut client = connect(cluster, 0, monitor, session("m", is_persistent)?, &[]).await?;
    client.send(&packets::subscribe(PacketId::FIRST, CHANGES, QoS::AtLeastOnce)?).await?;
    loop {
        match client.receive().await? {
            Packet::SubAck(ack) if ack.reasons == [ReasonCode::GrantedQos1; 2] => return Ok(client),
            // The monitor's own activation can precede SUBACK (section 3.8.4).
            Packet::Publish(event)
                if serde_json::from_slice::<Value>(&event.payload)?["action"] == "activate" => {}
            other => bail!("SUBACK expected, not {other:?}"),
        }
    }
}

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
    let (monitor, pump) = prepare(&lab).await?;
    let (stranger, _) = prepare_acme(&lab).await?;
    let mut own = subscribe_to_changes(&lab, &monitor, false).await?;
    let mut other = subscribe_to_changes(&lab, &stranger, false).await?;
    run(&lab, "device create before --tenant acme").await?;
    set_events(&lab, &["on", "--tenant=acme"]).await?;

    let _cut = lab.connect(1, &pump, "pump").await?;
    let revision = lab.change(0, Transition::Suspend, pump.selector()).await?.revision;
    let change = next_change(&mut own).await?;
    let fence = next_change(&mut own).await?;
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
    let mut subscriber = connect(&lab, 0, &monitor, session("m", false)?, &CHANGES[1..]).await?;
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
    disconnect(subscribe_to_changes(&fleet, &monitor, true).await?).await?;
    fleet.broker_process(0).kill().await?;
    let mut revisions = Vec::new();
    for transition in [Transition::Suspend, Transition::Reactivate].repeat(70) {
        revisions.push(fleet.transition(0, transition, pump.selector(), false).await?.revision);
    }
    let leader = fleet.wait_messages_leader(TIMEOUT).await?;
    fleet.replica_process(leader).kill().await?;
    fleet.start_broker(0).await?;
    fleet.broker_ready(0, TIMEOUT).await?;

    let mut subscriber = connect(&fleet, 0, &monitor, session("m", true)?, &[]).await?;
    let mut changes = Vec::new();
    let mut fences = Vec::new();
    while fences.len() < revisions.len() {
        let event = next_change(&mut subscriber).await?;
        let seen = if event["type"] == "fence.completed" { &mut fences } else { &mut changes };
        seen.extend(event["revision"].as_u64());
        ensure!(fences.len() <= changes.len(), "{event} precedes its change");
    }
    ensure!(changes == revisions && fences == revisions, "{changes:?} and {fences:?}, not {revisions:?}");
    Ok(())
}

fn is_fence_of(event: &Value, revision: u64) -> bool {
    event["type"] == "fence.completed" && event["revision"] == revision
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_by_time_warns_of_a_future_date_and_has_a_fence_event() -> Result<()> {
    const CAUSE: &str = "cluster time was ahead";
    let settings = vec![("sessions", "replicated")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(3, 1) }).await?;
    let clock = FakeClock::new(&fleet, 0)?;
    for n in 0..fleet.replicas() {
        clock.restart(&fleet, n).await?;
    }
    let (monitor, _) = prepare(&fleet).await?;
    disconnect(subscribe_to_changes(&fleet, &monitor, true).await?).await?;
    fleet.create_authority("second").await?;
    fleet.issue_by("second", "valve").await?;
    clock.set_cluster_time(&fleet, 1_800).await?;
    let misdated = fleet.issue_by("second", "meter").await?;
    clock.set_cluster_time(&fleet, 0).await?;

    let denial = "certificate suspend --authority second --issued-before now --yes --wait";
    let warned = revoqctl::succeed(&fleet, denial).await?;
    ensure!(warned.err.contains(CAUSE), "{warned:?}");
    let revision = revoqctl::revision_of(&fleet, "suspend", "").await?;
    let mut subscriber = connect(&fleet, 0, &monitor, session("m", true)?, &[]).await?;
    while !is_fence_of(&next(&mut subscriber).await?, revision) {}
    fleet.change(0, Transition::Revoke, misdated.selector()).await?;
    let repeated = revoqctl::succeed(&fleet, denial).await?;
    ensure!(!repeated.err.contains(CAUSE), "{repeated:?}");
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_are_pruned_before_their_events_are_counted() -> Result<()> {
    const SKIPPED: &str = r#"revoq_control_limit_refusals_total{limit="event_backlog"}"#;
    let mut config = FleetConfig { replicas: 1, brokers: 1, ..FleetConfig::default() };
    config.settings.push(("sessions", "replicated"));
    let fleet = ProcessFleet::start(config).await?;
    let clock = FakeClock::new(&fleet, 0)?;
    clock.restart(&fleet, 0).await?;
    fleet.wait_message_log().await?;
    set_events(&fleet, &["on"]).await?;
    revoqctl::succeed(&fleet, "device create published").await?;
    ensure!(!fleet.replica_metrics(0).await?.contains(SKIPPED), "an event is skipped");
    // Events pause in this mode.
    fleet.set("sessions", "node").await?;
    revoqctl::succeed(&fleet, "device create skipped").await?;
    clock.set(250)?;
    until("the entry is pruned", TIMEOUT, || async {
        revoqctl::succeed(&fleet, "cluster accept-clock").await?;
        revoqctl::succeed(&fleet, "audit prune archive --older-than 2m").await?;
        Ok((!revoqctl::succeed(&fleet, "audit list --all").await?.out.contains("skipped")).then_some(()))
    })
    .await?;
    fleet.set("sessions", "replicated").await?;
    until("the entry is counted", TIMEOUT, || async {
        Ok(fleet.replica_metrics(0).await?.contains(SKIPPED).then_some(()))
    })
    .await
}
