//! A diagnosis states the cause of a problem after the fact, despite noisy devices and lost nodes.

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use revoq_mqtt::{Ack, Connect, Packet, QoS, ReasonCode, Version};
use revoq_proto::v1;
use revoq_proto::v1::policy_clients::Clients;
use revoq_proto::v1::sessions_client::SessionsClient;
use revoq_tests::wait::now_ms;
use revoq_tests::{ClusterAccess, packets};

use super::{
    diagnostics, disconnect, mosquitto, restrict_topics, start_fleet, take_over, wait_for, wait_for_diagnosis,
};
use crate::revoqctl::succeed;

/// An MQTT 5.0 PUBLISH to `data/#`.
const WILDCARD_PUBLISH: &[u8] = b"\x30\x09\x00\x06data/#\x00";

/// The count of each event of this kind in the history.
fn counts(diagnosis: &v1::Diagnosis, kind: &str) -> Vec<u64> {
    diagnosis.history.iter().filter(|event| event.kind == kind).map(|event| event.count).collect()
}

fn has_next_step(diagnosis: &v1::Diagnosis) -> bool {
    diagnosis.problems.first().is_some_and(|first| !first.cause.is_empty() && !first.next_step.is_empty())
}

/// Waits until the status of an offline device names `cause`, and its last disconnect has `reason`.
async fn expect_offline(
    cluster: &ClusterAccess,
    device: &str,
    reason: &str,
    cause: &str,
) -> Result<v1::Diagnosis> {
    wait_for_diagnosis(cluster, device, &format!("{reason} ({cause})"), |found| {
        let has_reason = found.last_disconnect.as_ref().is_some_and(|last| last.reason == reason);
        !found.is_connected && has_reason && found.status.contains(cause)
    })
    .await
}

/// Waits until `device` is first by the counter `by`.
async fn expect_top(
    cluster: &ClusterAccess,
    by: &str,
    device: &str,
    is_expected: fn(&v1::ClientCounters) -> bool,
) -> Result<v1::ListTopClientsResponse> {
    let request = v1::ListTopClientsRequest { by: by.into(), ..Default::default() };
    let fetch = || async { anyhow::Ok(diagnostics(cluster)?.list_top(request.clone()).await?.into_inner()) };
    wait_for(&format!("{device} is first by {by}"), fetch, |top: &v1::ListTopClientsResponse| {
        top.clients.first().is_some_and(|first| {
            first.client.as_ref().is_some_and(|name| name.device == device)
                && first.counters.as_ref().is_some_and(is_expected)
        })
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denials_disconnects_and_takeovers_are_explained() -> Result<()> {
    let fleet = start_fleet().await?;
    tokio::try_join!(check_disconnects(&fleet), check_stall(&fleet), check_expiry(&fleet))?;
    check_denials(&fleet).await?;
    check_will(&fleet).await?;

    let _last = take_over(&fleet, &fleet.issue("twin").await?, 30).await?;
    let found = wait_for_diagnosis(&fleet, "twin", "30 takeovers and a next step", |found| {
        found.total.as_ref().is_some_and(|total| total.takeovers == 30) && has_next_step(found)
    })
    .await?;
    ensure!(found.status.starts_with("Connected to broker-1") && found.connections_count == 1, "{found:#?}");
    ensure!(
        found.history.iter().any(|event| event.reason == "taken_over" && event.count == 30),
        "{found:#?}"
    );
    expect_top(&fleet, "reconnects", "twin", |counters| counters.connects == 31).await.map(drop)
}

async fn check_disconnects(cluster: &ClusterAccess) -> Result<()> {
    let connect = Connect::new(Version::V5, "client".parse()?);
    let impatient = Connect { keepalive_s: 1, ..connect.clone() };
    let _silent = cluster.connect_with(0, &cluster.issue("silent").await?, impatient).await?;
    let mut large = cluster.connect(1, &cluster.issue("large").await?, "client").await?;
    ensure!(large.publish_acknowledged("data/a", &"x".repeat(1024 * 1024)).await.is_err());
    let mut wildcard = cluster.open_raw(2, Some(&cluster.issue("wildcard").await?.leaf), Version::V5).await?;
    wildcard.connect_accepted(connect).await?;
    wildcard.send(WILDCARD_PUBLISH).await?;
    for (device, reason, cause) in [
        ("silent", "keep_alive_timeout", "missed its keep-alive (nothing received for"),
        ("large", "protocol_error", "(the packet exceeds the maximum packet size)"),
        ("wildcard", "protocol_error", "(a wildcard in a topic name)"),
    ] {
        let found = expect_offline(cluster, device, reason, cause).await?;
        ensure!(has_next_step(&found), "{found:#?}");
    }
    Ok(())
}

async fn expect_problem(cluster: &ClusterAccess, device: &str, cause: &str) -> Result<()> {
    let has_cause =
        |found: &v1::Diagnosis| found.problems.iter().any(|problem| problem.cause.contains(cause));
    wait_for_diagnosis(cluster, device, cause, has_cause).await.map(drop)
}

async fn expect_no_problem(cluster: &ClusterAccess, device: &str) -> Result<()> {
    wait_for_diagnosis(cluster, device, "no problem", |found| found.problems.is_empty()).await.map(drop)
}

async fn check_stall(cluster: &ClusterAccess) -> Result<()> {
    let mut stuck = cluster.connect(0, &cluster.issue("stuck").await?, "stuck").await?;
    stuck.subscribe("data/stuck").await?;
    let mut sender = cluster.connect(0, &cluster.issue("sender").await?, "sender").await?;
    sender.publish_acknowledged("data/stuck", "x").await?;
    let Packet::Publish(message) = stuck.receive().await? else { bail!("PUBLISH expected") };
    expect_problem(cluster, "stuck", "`stuck` has acknowledged nothing for").await?;
    let packet_id = message.packet_id.context("QoS 1 expected")?;
    stuck.send(&Packet::PubAck(Ack::new(packet_id, ReasonCode::Success))).await?;
    expect_no_problem(cluster, "stuck").await
}

async fn check_expiry(cluster: &ClusterAccess) -> Result<()> {
    let sleeper = cluster.issue("sleeper").await?;
    let mut client = cluster.connect_with(1, &sleeper, packets::persistent("sleeper", 1)?).await?;
    client.subscribe("data/sleeper").await?;
    // The message stays queued, because the client does not acknowledge it.
    let mut waker = cluster.connect(1, &cluster.issue("waker").await?, "waker").await?;
    waker.publish_acknowledged("data/sleeper", "x").await?;
    disconnect(client).await?;
    expect_problem(cluster, "sleeper", "and lost 1 queued message").await?;
    let _client = cluster.connect_with(1, &sleeper, packets::persistent("sleeper", 3_600)?).await?;
    expect_no_problem(cluster, "sleeper").await
}

/// Needs the policy of [`restrict_topics`].
async fn check_will(cluster: &ClusterAccess) -> Result<()> {
    let will = Some(packets::will("secret/will", "gone", QoS::AtMostOnce)?);
    let connect = Connect { will, ..Connect::new(Version::V5, "client".parse()?) };
    let mut client = cluster.connect_with(0, &cluster.issue("valve").await?, connect).await?;
    client.publish_acknowledged("elsewhere", "x").await?;
    expect_problem(cluster, "valve", "Its will on `secret/will` was denied").await?;
    expect_problem(cluster, "valve", "`publish elsewhere` was denied").await?;
    cluster.apply_policy("valve", "allow publish #", Clients::Device("valve".into())).await?;
    expect_no_problem(cluster, "valve").await
}

async fn check_denials(cluster: &ClusterAccess) -> Result<()> {
    restrict_topics(cluster).await?;
    let pump = cluster.issue("pump").await?;
    for n in 0..3 {
        mosquitto(cluster, n, &pump, "mosquitto_pub -q 1 -t secret/a -m x").await?;
    }
    mosquitto(cluster, 1, &pump, "mosquitto_sub -E -t secret/+").await?;
    mosquitto(cluster, 2, &pump, "mosquitto_pub -t elsewhere -m x").await?;
    for expected in [
        ("publish", "secret/a", "policy site: `deny publish secret/#`", 3),
        ("subscribe", "secret/+", "policy site: `deny subscribe secret/#`", 1),
        ("publish", "elsewhere", "no statement allows it", 1),
    ] {
        let found = wait_for_diagnosis(cluster, "pump", &format!("{expected:?}"), |found| {
            let mut denials = found.history.iter().filter(|event| event.kind == "denied");
            denials.any(|event| (&*event.reason, &*event.topic, &*event.detail, event.count) == expected)
        })
        .await?;
        ensure!(has_next_step(&found), "{found:#?}");
    }
    expect_top(cluster, "denials", "pump", |counters| counters.denials == 5).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn noisy_devices_are_counted_and_displace_no_other() -> Result<()> {
    let fleet = start_fleet().await?;
    let quiet = fleet.issue("quiet").await?;
    let noisy = fleet.issue("noisy").await?;
    mosquitto(&fleet, 1, &quiet, "mosquitto_pub -q 1 -t data/a -m x").await?;
    for n in 0..3 {
        mosquitto(&fleet, n, &noisy, "mosquitto_pub -t data/a -m x --repeat 18000").await?;
    }
    wait_for_diagnosis(&fleet, "noisy", "54,000 messages", |found| {
        found.total.as_ref().is_some_and(|total| total.published == 54_000)
    })
    .await?;
    expect_top(&fleet, "messages", "noisy", |counters| counters.published == 54_000).await?;
    expect_top(&fleet, "bytes", "noisy", |counters| counters.bytes >= 54_000 * 12).await?;

    succeed(&fleet, "device suspend quiet --wait").await?;
    succeed(&fleet, "device suspend noisy --wait").await?;
    mosquitto(&fleet, 0, &quiet, "mosquitto_pub -t data/a -m x").await?;
    for _ in 0..110 {
        let attempts = try_join_all((0..10).map(|_| fleet.try_connect(0, &noisy, "noisy"))).await?;
        ensure!(attempts.iter().all(Result::is_err), "a suspended device was accepted");
    }
    for (device, count) in [("noisy", 1_100_u64), ("quiet", 1)] {
        let what = format!("one refusal with the count {count}");
        let found =
            wait_for_diagnosis(&fleet, device, &what, |found| counts(found, "refused") == [count]).await?;
        ensure!(
            found.status == "Not connected: the device is suspended." && has_next_step(&found),
            "{found:#?}"
        );
    }
    let mut sessions = SessionsClient::new(fleet.channel(0)?);
    let refused = sessions.refused(v1::ListRefusalsRequest::default()).await?.into_inner();
    ensure!(refused.refusals.iter().map(|one| &one.device).eq(["noisy", "quiet"]), "{refused:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_is_named_and_its_last_disconnects_survive() -> Result<()> {
    let fleet = start_fleet().await?;
    let mut survivor = fleet.connect(0, &fleet.issue("survivor").await?, "survivor").await?;
    survivor.publish_acknowledged("data/a", "x").await?;
    let started_ms = now_ms()?;
    let clean = Connect::new(Version::V5, "client".parse()?);
    for (name, connect) in [("clean", clean), ("persistent", packets::persistent("client", 3_600)?)] {
        let connect = Connect { keepalive_s: 1, ..connect };
        fleet.connect_with(1, &fleet.issue(name).await?, connect).await?.ended().await?;
    }
    // The message log applies a node's commands in order, so it then has both disconnects.
    wait_for_diagnosis(&fleet, "persistent", "an offline session", |found| {
        found.persistent_sessions.iter().any(|session| session.node == 0)
    })
    .await?;
    let period = started_ms..=now_ms()? + 1_000;

    fleet.broker_process(1).pause().await?;
    let is_named = |missing: &[String]| missing.iter().any(|name| name.contains("broker-2"));
    let (found, top) = tokio::try_join!(
        wait_for_diagnosis(&fleet, "survivor", "a connection", |found| found.is_connected),
        expect_top(&fleet, "messages", "survivor", |counters| counters.published == 1),
    )?;
    ensure!(is_named(&found.missing) && is_named(&top.missing), "{found:#?}\n{top:#?}");

    fleet.broker_process(1).kill().await?;
    for device in ["clean", "persistent"] {
        let found = expect_offline(&fleet, device, "keep_alive_timeout", "missed its keep-alive").await?;
        let has_time = found.last_disconnect.as_ref().is_some_and(|last| period.contains(&last.time_ms));
        ensure!(has_time, "expected a time in {period:?}: {found:#?}");
    }
    Ok(())
}
