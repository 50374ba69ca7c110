//! Credential and fence events.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rcgen::RevocationReason::KeyCompromise;
use revoq_credentials::Millis;
use revoq_mqtt::{Packet, PacketId, QoS, ReasonCode};
use revoq_proto::v1::{FenceState, Transition};
use revoq_tests::faketime::FakeClock;
use revoq_tests::hosts::SlowDisks;
use revoq_tests::wait::now_ms;
use revoq_tests::{
    ClusterAccess, DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, UnpackedRelease,
    packets, released, until,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{TIMEOUT, connect, disconnect, lab, next, prepare, prepare_acme, run, session, set_events};
use crate::lifecycle::crls::write;
use crate::lifecycle::renew::successors::Manufacturer;
use crate::released::HOLD;
use crate::rest_client::RestClient;
use crate::revoqctl::{self, fails};

const CHANGES: [&str; 2] = ["$revoq/events/credential/#", "$revoq/events/fence/#"];

async fn subscribe_to_changes(
    cluster: &ClusterAccess,
    monitor: &DeviceWithCertificate,
    is_persistent: bool,
) -> Result<MqttTestClient> {
    let mut client = connect(cluster, (0, monitor), session("m", is_persistent)?, &[]).await?;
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
    let ((monitor, pump), (stranger, _)) = (prepare(&lab).await?, prepare_acme(&lab).await?);
    let mut own = subscribe_to_changes(&lab, &monitor, false).await?;
    let mut other = subscribe_to_changes(&lab, &stranger, false).await?;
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

/// Creates a device, skips the events up to that change, and fails if the fence event of `revision` is among them.
async fn expect_no_fence(
    fleet: &ProcessFleet,
    subscriber: &mut MqttTestClient,
    revision: u64,
    device: &str,
) -> Result<()> {
    run(fleet, &format!("device create {device}")).await?;
    let mut event = Value::Null;
    while event["device"] != device {
        event = next_change(subscriber).await?;
        ensure!(!is_fence_of(&event, revision), "{event}");
    }
    Ok(())
}

fn is_fence_of(event: &Value, revision: u64) -> bool {
    event["type"] == "fence.completed" && event["revision"] == revision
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
    disconnect(subscribe_to_changes(&fleet, &monitor, true).await?).await?;
    run(&fleet, "setting set sessions node").await?;
    run(&fleet, "api-token create reader --role auditor").await?;
    run(&fleet, "setting set stale_grace 1s --wait").await?;
    fleet.broker_process(0).kill().await?;
    let revision = fleet.store_a_fence().await?;

    fleet.upgrade_replica(0).await?;
    run(&fleet, "setting set sessions replicated").await?;
    // A node that stops before it has reconnected cannot report its exit, so fences would wait for it too.
    let latest = fleet.status(0).await?.revision;
    until("the running node has reconnected", TIMEOUT, || async {
        let nodes = fleet.fence(0, latest).await?.nodes;
        Ok(nodes.iter().any(|node| node.state() == FenceState::Confirmed).then_some(()))
    })
    .await?;
    fleet.upgrade_broker(1).await?;
    let mut subscriber = connect(&fleet, (1, &monitor), session("m", true)?, &[]).await?;
    expect_no_fence(&fleet, &mut subscriber, revision, "before").await?;
    let finalized = revoqctl::json(&fleet, "cluster finalize-upgrade --yes").await?;
    // The leader's first attempt to store the fence of the migration ends likewise.
    let fence = revoqctl::run(&fleet, &format!("cluster fence {}", finalized["revision"])).await?;
    ensure!(fence.code == 7 && fence.out.contains("unconfirmed"), "{fence:?}");
    expect_no_fence(&fleet, &mut subscriber, revision, "after").await?;
    run(&fleet, "node declare-dead 0 --yes").await?;
    while !is_fence_of(&next_change(&mut subscriber).await?, revision) {}
    Ok(())
}

/// Sets the clock that all replicas share, and waits until every node follows it.
async fn set_cluster_time(fleet: &ProcessFleet, clock: &FakeClock, seconds: i64) -> Result<()> {
    clock.set(seconds)?;
    until("cluster time follows the clock", TIMEOUT, || async {
        let mut error =
            (fleet.metric(0, "revoq_broker_clock_skew_seconds", "").await? - seconds as f64).abs();
        for n in 0..fleet.replicas() {
            error += fleet.replica_metric(n, "revoq_control_clock_skew_seconds").await?.abs();
        }
        Ok((error < 60.0).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_confirms_a_denial_by_time_that_has_missed_a_certificate_with_a_future_date() -> Result<()> {
    const CAUSE: &str = "cluster time was ahead";
    let mut config = FleetConfig { settings: vec![("sessions", "replicated")], ..FleetConfig::sized(3, 1) };
    config.replica_environment.push(("REVOQ_CONTROL_WEB_LISTEN", "127.0.0.1:0"));
    let fleet = ProcessFleet::start(config).await?;
    let (clock, disks) = (FakeClock::new(&fleet, 0)?, SlowDisks::build().await?);
    let mut variables = clock.environment()?;
    variables[0].1 += &format!(":{}", disks.variable().1);
    for n in 0..fleet.replicas() {
        fleet.replica_process(n).kill().await?;
        fleet
            .start_replica_with(n, &variables.each_ref().map(|(name, value)| (*name, value.as_str())))
            .await?;
        fleet.wait_ready().await?;
    }
    let (monitor, _) = prepare(&fleet).await?;
    disconnect(subscribe_to_changes(&fleet, &monitor, true).await?).await?;
    fleet.create_authority("second").await?;
    fleet.issue_by("second", "valve").await?;
    set_cluster_time(&fleet, &clock, 1_800).await?;
    let misdated = fleet.issue_by("second", "meter").await?;
    set_cluster_time(&fleet, &clock, 0).await?;

    // A follower with a hung disk has not applied the denial when it is queried.
    let leader = fleet.leader().await?;
    let (follower, at_leader) = ((leader + 1) % 3, format!("--endpoint {}", fleet.replica(leader)));
    let pid = fleet.replica_process(follower).id().await?;
    disks.set_delay(pid, TIMEOUT)?;
    run(&fleet, &format!("{at_leader} device create first")).await?;
    let denial = format!("{at_leader} certificate suspend --authority second --issued-before now --yes");
    fails(&fleet, &denial, CAUSE).await?;
    let entries = revoqctl::json(&fleet, &format!("{at_leader} audit list --all")).await?;
    let entry = entries["items"].as_array().into_iter().flatten().find(|entry| entry["action"] == "suspend");
    let revision = entry.and_then(|entry| entry["revision"].as_u64()).context("no audit entry")?;
    let (fence, resumed) = tokio::join!(fleet.fence(follower, revision), async {
        sleep(Duration::from_secs(1)).await;
        disks.set_delay(pid, Duration::ZERO)
    });
    resumed?;
    ensure!(format!("{fence:?}").contains(CAUSE), "{fence:?}");

    let rest = RestClient::administrator(&fleet).await?;
    let selector = json!({"issued_before": {"time": Millis(now_ms()?).to_string(), "authority": "second"}});
    let request = json!({"selector": selector, "state": "suspended"});
    let first = rest.post("transitions", "key", &request).await?;
    let complete = fleet.change(0, Transition::Revoke, misdated.selector()).await?.revision;
    for response in [first, rest.post("transitions", "key", &request).await?] {
        ensure!(response["status"] == 409 && response["detail"].to_string().contains(CAUSE), "{response}");
    }
    fails(&fleet, &format!("cluster fence {revision}"), CAUSE).await?;
    let mut subscriber = connect(&fleet, (0, &monitor), session("m", true)?, &[]).await?;
    while let event = next(&mut subscriber).await?
        && !is_fence_of(&event, complete)
    {
        ensure!(!is_fence_of(&event, revision), "{event}");
    }
    run(&fleet, &format!("{denial} --wait")).await.map(drop)
}

/// Upgrades one replica and `brokers` nodes from release 0.3.0, with a hold. Returns the devices of [`prepare`].
async fn upgrade_on_hold(
    brokers: usize,
) -> Result<(ProcessFleet, DeviceWithCertificate, DeviceWithCertificate)> {
    let binaries = UnpackedRelease::find(released::THIRD)?.binaries(0..1, 0..brokers);
    let settings = vec![("stale_grace", "1h"), ("sessions", "replicated")];
    let mut config = FleetConfig { binaries, settings, ..FleetConfig::sized(1, brokers) };
    config.replica_environment.push(HOLD);
    let fleet = ProcessFleet::start(config).await?;
    fleet.wait_message_log().await?;
    let (monitor, pump) = prepare(&fleet).await?;
    fleet.upgrade_replica(0).await?;
    for n in 0..brokers {
        fleet.upgrade_broker(n).await?;
    }
    Ok((fleet, monitor, pump))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denial_that_may_miss_a_certificate_has_no_fence_event_with_releases() -> Result<()> {
    let (fleet, monitor, pump) = upgrade_on_hold(1).await?;
    run(&fleet, "renewal enable").await?;
    fleet.create_authority("second").await?;
    fleet.issue_by("second", "valve").await?;
    let mut subscriber = connect(&fleet, (0, &monitor), session("m", false)?, &CHANGES[1..]).await?;
    let by_time = "certificate suspend --authority second --issued-before now --yes";
    fails(&fleet, by_time, "is committed, but").await?;
    let complete = fleet.change(0, Transition::Revoke, pump.selector()).await?.revision;
    let mut event = Value::Null;
    while !is_fence_of(&event, complete) {
        event = next(&mut subscriber).await?;
        ensure!(event["action"] != "suspend", "{event}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crl_has_a_fence_event_during_a_hold_unless_it_misses_a_successor_with_releases() -> Result<()> {
    let (fleet, monitor, pump) = upgrade_on_hold(1).await?;
    run(&fleet, "renewal enable --accept-external").await?;
    let (sound, stolen) =
        (Manufacturer::exchanged(&fleet, "sound").await?, Manufacturer::exchanged(&fleet, "stolen").await?);
    write(&fleet, "sound.crl", sound.root.crl(1, [(99, KeyCompromise)])?)?;
    write(&fleet, "stolen.crl", stolen.root.crl(1, [(7, KeyCompromise)])?)?;
    let mut subscriber = connect(&fleet, (0, &monitor), session("m", false)?, &CHANGES[1..]).await?;
    let imported = revoqctl::json(&fleet, "crl import sound sound.crl").await?;
    fails(&fleet, "crl import stolen stolen.crl", "is committed, but").await?;
    let last = fleet.change(0, Transition::Revoke, pump.selector()).await?.revision;
    let (mut event, mut of_crls) = (Value::Null, Vec::new());
    while !is_fence_of(&event, last) {
        event = next(&mut subscriber).await?;
        if event["action"] == "crl.import" {
            of_crls.push(event["revision"].clone());
        }
    }
    ensure!(of_crls == [imported["revision"].clone()], "{of_crls:?} after {imported}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fence_event_waits_until_every_node_has_the_migration_with_releases() -> Result<()> {
    let (fleet, monitor, _) = upgrade_on_hold(2).await?;
    disconnect(subscribe_to_changes(&fleet, &monitor, true).await?).await?;
    // This pauses events.
    run(&fleet, "setting set sessions node").await?;
    let revision = fleet.store_a_fence().await?;
    fleet.broker_process(0).pause().await?;
    run(&fleet, "cluster finalize-upgrade --yes").await?;
    run(&fleet, "setting set sessions replicated").await?;
    let mut subscriber = connect(&fleet, (1, &monitor), session("m", true)?, &[]).await?;
    expect_no_fence(&fleet, &mut subscriber, revision, "marker").await?;
    fleet.broker_process(0).resume().await?;
    while !is_fence_of(&next_change(&mut subscriber).await?, revision) {}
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
