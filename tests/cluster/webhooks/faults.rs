//! Webhooks in a cluster of real processes that are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use revoq_mqtt::Packet;
use revoq_proto::v1;
use revoq_tests::{DeviceWithCertificate, FleetConfig, ProcessFleet, TestClusterHost, mqtt, until};
use tokio::time::sleep;

use super::{Receiver, TIMEOUT, allow, create, payload, succeed, wait_for_error, wait_for_status};
use crate::backup::{destroy_all_replicas, restore, single_replica_plan};
use crate::lifecycle::crls::restore::lose_and_restore;
use crate::revoqctl::revision_of;

const PUBLISH_INTERVAL: Duration = Duration::from_millis(10);

/// Creates the webhook, and returns the address at which to start its receiver.
async fn create_without_receiver(fleet: &ProcessFleet) -> Result<String> {
    let address = fleet.hosts().listener(TestClusterHost::Test, 8080).await?;
    allow(fleet, &address.reached.ip().to_string()).await?;
    create(fleet, "data/#", &format!("http://{}", address.reached)).await?;
    Ok(address.listen.to_string())
}

/// Publishes numbers without end, through the next broker node after each failure.
async fn publish(fleet: &ProcessFleet, device: &DeviceWithCertificate, acknowledged: &Mutex<Vec<String>>) {
    let mut number = 0;
    for node in (0..fleet.brokers()).cycle() {
        sleep(PUBLISH_INTERVAL).await;
        let Ok(mut client) = fleet.connect(node, device, "sensor").await else { continue };
        loop {
            number += 1;
            let payload = format!("<{number}>");
            _ = client.publish("data/a", &payload).await;
            match client.receive().await {
                Ok(Packet::PubAck(ack)) if (ack.reason as u8) < 0x80 => acknowledged.lock().push(payload),
                _ => break,
            }
            sleep(PUBLISH_INTERVAL).await;
        }
    }
}

async fn kill_leader(fleet: &ProcessFleet) -> Result<usize> {
    let leader = fleet.wait_messages_leader(TIMEOUT).await?;
    fleet.replica_process(leader).kill().await?;
    Ok(leader)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_while_the_receiver_is_down_and_nodes_are_killed() -> Result<()> {
    let fleet = ProcessFleet::start(FleetConfig { brokers: 2, ..FleetConfig::default() }).await?;
    let device = fleet.issue("sensor").await?;
    let acknowledged = Mutex::new(Vec::new());
    let address = create_without_receiver(&fleet).await?;
    let more = async || {
        let goal = acknowledged.lock().len() + 30;
        until("acknowledgements", TIMEOUT, || async { Ok((acknowledged.lock().len() > goal).then_some(())) })
            .await
    };
    let faults = async {
        for node in 0..2 {
            more().await?;
            fleet.broker_process(node).kill().await?;
            fleet.start_broker(node).await?;
        }
        fleet.wait_ready().await?;
        let killed = kill_leader(&fleet).await?;
        more().await?;
        fleet.start_replica(killed).await?;
        fleet.wait_ready().await?;
        wait_for_status(&fleet, |now| now["state"] == "failing" && now["backlog"].as_u64() > Some(90))
            .await?;
        let receiver = Receiver::start(&fleet, &[&address]).await?;
        succeed(&fleet, "webhook update hook --batch-size 5").await?;
        receiver.messages_until("<").await?;
        kill_leader(&fleet).await?;
        more().await?;
        anyhow::Ok(receiver)
    };
    let receiver = tokio::select! {
        receiver = faults => receiver?,
        () = publish(&fleet, &device, &acknowledged) => unreachable!("it never ends"),
    };
    let acknowledged = acknowledged.into_inner();
    let messages = receiver.messages_until(&acknowledged[acknowledged.len() - 1]).await?;
    let mut ids = BTreeMap::new();
    let mut first_deliveries = Vec::new();
    for message in &messages {
        match ids.insert(payload(message), message["id"].to_string()) {
            None => first_deliveries.push(payload(message).to_owned()),
            Some(id) => ensure!(id == ids[payload(message)], "a repeated message has another ID: {message}"),
        }
    }
    ensure!(ids.values().collect::<BTreeSet<_>>().len() == ids.len(), "two messages share an ID");
    first_deliveries.retain(|payload| acknowledged.contains(payload));
    ensure!(first_deliveries == acknowledged, "received {first_deliveries:?} of {acknowledged:?}");
    wait_for_status(&fleet, |now| now["backlog"] == 0 && now["dropped"] == 0 && now["skipped"] == 0)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_subscribes_again_after_a_restore_without_messages() -> Result<()> {
    let config = FleetConfig { has_static_peers: true, ..FleetConfig::sized(1, 1) };
    let fleet = ProcessFleet::start(config).await?;
    let device = fleet.issue("sensor").await?;
    let receiver = Receiver::start(&fleet, &[&create_without_receiver(&fleet).await?]).await?;
    succeed(&fleet, "cluster backup old.backup").await?;
    lose_and_restore(&fleet).await?;
    wait_for_status(&fleet, |now| now["state"] == "active").await?;
    let connect = || async { Ok(fleet.try_connect(0, &device, "sensor").await?.ok()) };
    until("a connection", TIMEOUT, connect).await?.publish_acknowledged("data/a", "restored").await?;
    receiver.expect(&["restored"]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn qos_0_is_dropped_and_counted_while_the_log_is_stalled() -> Result<()> {
    let settings = vec![("stale_grace", "10m")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(1, 1) }).await?;
    let mut publisher = fleet.connect(0, &fleet.issue("sensor").await?, "sensor").await?;
    let receiver = Receiver::start(&fleet, &[&create_without_receiver(&fleet).await?]).await?;
    fleet.replica_process(0).pause().await?;
    publisher.send_all(&vec![mqtt::message("data/a", &"x".repeat(100_000), None)?; 120]).await?;
    publisher.ping().await?;
    let dropped = fleet.metric(0, "revoq_broker_limit_refusals_total", "webhook_qos_0").await?;
    fleet.replica_process(0).resume().await?;
    publisher.publish_acknowledged("data/a", "end").await?;
    let received = receiver.messages_until("end").await?.len() - 1;
    ensure!(dropped > 0.0 && received as f64 + dropped == 120.0, "{received} received, {dropped} dropped");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_cluster_sends_no_backlog() -> Result<()> {
    let fleet = ProcessFleet::start(single_replica_plan()).await?;
    let address = fleet.hosts().listener(TestClusterHost::Test, 8080).await?;
    allow(&fleet, &address.reached.ip().to_string()).await?;
    let url = format!("http://{}", address.reached);
    succeed(&fleet, &format!("webhook create deleted --filter data/# --url {url}/deleted")).await?;
    create(&fleet, "data/#", &format!("{url}/kept")).await?;
    let mut sensor = fleet.connect(0, &fleet.issue("sensor").await?, "sensor").await?;
    sensor.publish_acknowledged("data/a", "backlog").await?;
    succeed(&fleet, "cluster backup --messages state.backup").await?;
    succeed(&fleet, "webhook delete deleted --yes").await?;
    super::write(&fleet, "audit.json", succeed(&fleet, "audit list --all --output json").await?.out)?;
    destroy_all_replicas(&fleet).await?;

    let receiver = Receiver::start(&fleet, &[&address.listen.to_string()]).await?;
    let context = restore(&fleet, &fleet.directory().join("state.backup")).await?;
    succeed(&fleet, &format!("{context} webhook show deleted")).await?;
    // Lets the leader's timer for starting senders expire.
    sleep(Duration::from_secs(2)).await;
    ensure!(receiver.requests().unwrap_or_default().is_empty(), "the closed cluster sent a request");
    succeed(&fleet, &format!("{context} audit replay audit.json --finish")).await?;
    receiver.expect(&["backlog"]).await?;
    ensure!(
        receiver.requests()?.iter().all(|request| request["path"] == "/kept"),
        "a deleted webhook was called"
    );
    Ok(())
}

/// Starts a cluster whose webhook has a backlog. Also returns the address at which to start the receiver.
async fn start_with_backlog(payloads: &[&str]) -> Result<(ProcessFleet, String)> {
    let fleet = ProcessFleet::start(FleetConfig { settings: Vec::new(), ..FleetConfig::sized(1, 1) }).await?;
    let address = create_without_receiver(&fleet).await?;
    let mut sensor = fleet.connect(0, &fleet.issue("sensor").await?, "sensor").await?;
    for payload in payloads {
        sensor.publish_acknowledged("data/a", payload).await?;
    }
    Ok((fleet, address))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_that_rejects_every_message_keeps_its_backlog() -> Result<()> {
    let payloads: Vec<_> = (0..100).map(|number| format!("<{number}>")).collect();
    let payloads: Vec<_> = payloads.iter().map(String::as_str).collect();
    let (fleet, address) = start_with_backlog(&payloads).await?;
    super::write(&fleet, "webhook.broken", "")?;
    let receiver = Receiver::start(&fleet, &[&address]).await?;
    let status = wait_for_error(&fleet, "in a row").await?;
    ensure!(status["backlog"] == 100 && status["skipped"] == 0, "{status}");
    std::fs::remove_file(fleet.directory().join("webhook.broken"))?;
    receiver.expect(&payloads).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_fail_the_receiver_are_set_aside_and_can_be_resent() -> Result<()> {
    let (fleet, address) = start_with_backlog(&["a", "crash", "b", "close", "poison", "c"]).await?;
    fleet.wait_feature("format-5").await?;
    let receiver = Receiver::start(&fleet, &[&address]).await?;
    wait_for_status(&fleet, |now| now["state"] == "active" && now["set_aside"] == 3 && now["backlog"] == 0)
        .await?;
    until("the metric", TIMEOUT, || async {
        Ok((fleet.replica_metric(0, "revoq_control_webhook_set_aside_bytes").await? > 0.0).then_some(()))
    })
    .await?;
    let listed = crate::revoqctl::json(&fleet, "webhook set-aside hook").await?;
    for (n, reason) in ["500", "closed connection", "422"].into_iter().enumerate() {
        ensure!(listed["items"][n]["reason"].to_string().contains(reason), "{listed}");
    }
    let discard =
        format!("webhook discard hook --id {}", listed["items"][1]["id"].as_str().context("an ID")?);
    ensure!(succeed(&fleet, &discard).await?.out == "messages discarded: 1\n");
    ensure!(succeed(&fleet, &discard).await.is_err(), "a repeated request discarded another message");
    super::write(&fleet, "webhook.fixed", "")?;
    ensure!(succeed(&fleet, "webhook resend hook --all").await?.out == "messages queued again: 2\n");
    receiver.expect(&["a", "b", "c", "crash", "poison"]).await?;
    let status = wait_for_status(&fleet, |now| now["delivered"] == 5).await?;
    ensure!(status["set_aside"] == 0 && status["dropped"] == 0, "{status}");
    ensure!(succeed(&fleet, "audit list --all").await?.out.contains("set-aside.resend"));
    fleet.set("message_access", "refuse").await?;
    ensure!(succeed(&fleet, "webhook set-aside hook").await.is_err(), "message_access is ignored");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_blocks_a_webhook_can_be_seen_and_skipped() -> Result<()> {
    let (fleet, address) = start_with_backlog(&["a", "b", "end", "crash"]).await?;
    let receiver = Receiver::start(&fleet, &[&address]).await?;
    wait_for_status(&fleet, |now| now["delivered"] == 3).await?;
    let listed = crate::revoqctl::json(&fleet, "webhook backlog hook").await?;
    ensure!(listed["items"][0]["payload"] == "Y3Jhc2g=" && listed["has_more"] == false, "{listed}");
    let id = listed["items"][0]["id"].as_str().context("an ID")?;
    wait_for_error(&fleet, id).await?;
    let skip = format!("webhook skip hook --through {id}");
    ensure!(succeed(&fleet, &skip).await?.out == "messages discarded: 1\n");
    ensure!(succeed(&fleet, &skip).await.is_err(), "a repeated request discarded another message");
    wait_for_status(&fleet, |now| now["state"] == "active" && now["dropped"] == 1 && now["backlog"] == 0)
        .await?;
    ensure!(succeed(&fleet, "audit list --all").await?.out.contains("webhook.skip"));
    fleet.set("message_access", "refuse").await?;
    ensure!(succeed(&fleet, "webhook backlog hook").await.is_err(), "message_access is ignored");
    receiver.expect(&["a", "b", "end"]).await
}

/// A paused broker node cannot confirm the subscription, so the request tries to delete the webhook again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losing_the_quorum_after_a_commit_is_reported_as_an_unknown_outcome() -> Result<()> {
    let settings = vec![("lease", "15s")];
    let fleet = ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(3, 1) }).await?;
    let address = fleet.hosts().listener(TestClusterHost::Test, 8080).await?.reached;
    allow(&fleet, &address.ip().to_string()).await?;
    fleet.wait_message_log().await?;
    fleet.broker_process(0).pause().await?;
    let [tenant, name, filter] = ["default", "hook", "data/#"].map(str::to_owned);
    let request = v1::CreateWebhookRequest {
        tenant,
        name,
        filter,
        url: format!("http://{address}"),
        ..Default::default()
    };
    let mut client = v1::webhooks_client::WebhooksClient::new(fleet.channel(0)?);
    let lose_quorum = async {
        let is_committed = || async { Ok(revision_of(&fleet, "webhook.create", "hook").await.ok()) };
        let revision = until("the webhook is committed", TIMEOUT, is_committed).await?;
        // The replica must have learned of the commit.
        let is_known = || async { Ok((fleet.status(0).await?.revision >= revision).then_some(())) };
        until("the replica has applied it", TIMEOUT, is_known).await?;
        fleet.replica_process(1).kill().await?;
        fleet.replica_process(2).kill().await
    };
    let (created, lost) = tokio::join!(client.create(request), lose_quorum);
    lost?;
    let status = created.err().context("the webhook was created without a quorum")?;
    ensure!(status.code() == tonic::Code::Unknown && status.message().contains("is committed"), "{status:?}");
    Ok(())
}
