//! The `limit` lines of policies apply to live sessions.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{Packet, ReasonCode};
use revoq_proto::v1::policy_clients::Clients;
use revoq_tests::mqtt::message;
use revoq_tests::{ClusterAccess, ConnectRejection, DeviceWithCertificate, MqttTestClient};
use tokio::time::timeout;

use super::{TIMEOUT, connect_from, disconnect, start_fleet, try_connect_from, wait_for_diagnosis};

/// Replaces the cluster's only policy, which is attached to the device `pump`.
async fn limit_pump(cluster: &ClusterAccess, text: &str) -> Result<()> {
    cluster.apply_policy("limits", text, Clients::Device("pump".into())).await.map(drop)
}

/// Publishes numbered messages of `size` bytes, without waiting for PUBACK.
async fn send(publisher: &mut MqttTestClient, count: usize, size: usize) -> Result<()> {
    for n in 0..count {
        publisher.publish("data/a", &format!("{n:size$}")).await?;
    }
    Ok(())
}

/// Expects the messages of [`send`] to be acknowledged, and delivered in order.
async fn receive(
    publisher: &mut MqttTestClient,
    subscriber: &mut MqttTestClient,
    count: usize,
) -> Result<()> {
    for n in 0..count {
        publisher.expect_puback().await?;
        let message = subscriber.next_message().await?;
        let number: usize = String::from_utf8_lossy(&message.payload).trim().parse()?;
        ensure!(number == n, "expected message {n}, not {number}");
    }
    Ok(())
}

fn expect_refusal(attempt: Result<MqttTestClient, ConnectRejection>, expected: ReasonCode) -> Result<()> {
    match attempt.map(drop) {
        Err(ConnectRejection::ConnAck(reason)) if reason == expected => Ok(()),
        other => bail!("expected {expected:?}, not {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rate_slows_a_live_session_and_loses_no_message() -> Result<()> {
    let fleet = start_fleet().await?;
    let mut publisher = fleet.connect(0, &fleet.issue("pump").await?, "pump").await?;
    let mut subscriber = fleet.connect(1, &fleet.issue("backend").await?, "backend").await?;
    for line in ["limit messages 10/s", "limit bytes 10KiB/s"] {
        limit_pump(&fleet, line).await?;
        // No statement allows this, but a policy with only limits denies nothing.
        subscriber.subscribe("data/#").await?;
        let started = Instant::now();
        send(&mut publisher, 40, 1024).await?;
        receive(&mut publisher, &mut subscriber, 40).await.context(line)?;
        // After a burst of ten messages, the rest take about three seconds.
        let elapsed = started.elapsed();
        ensure!(elapsed >= Duration::from_secs(2), "{line}: 40 messages took {elapsed:?}");
        wait_for_diagnosis(&fleet, "pump", &format!("throttling by `{line}`"), |found| {
            found.history.iter().any(|event| event.kind == "throttled")
                && found.limits.iter().any(|limit| limit.contains(line))
        })
        .await?;
    }

    // At this rate, the backlog would outlast the timeout.
    limit_pump(&fleet, "limit messages 1/s").await?;
    send(&mut publisher, 200, 3).await?;
    limit_pump(&fleet, "limit messages none").await?;
    timeout(TIMEOUT, receive(&mut publisher, &mut subscriber, 200))
        .await
        .context("the limit still applies")??;
    check_reconnects(&fleet, &mut subscriber).await?;
    check_delayed_pings(&fleet).await
}

/// Like paho, the client replaces its connection while its PINGREQ waits behind messages at QoS 0.
async fn check_delayed_pings(cluster: &ClusterAccess) -> Result<()> {
    let chatty = cluster.issue("chatty").await?;
    let limit = |text: &'static str| cluster.apply_policy("chatty", text, Clients::Device("chatty".into()));
    limit("limit messages 10/s").await?;
    let mut backlog = vec![message("chat", "x", None)?; 2_000];
    backlog.push(Packet::PingReq);
    let mut client = cluster.connect(0, &chatty, "chatty").await?;
    for n in 1..=3 {
        client.send_all(&backlog).await?;
        wait_for_diagnosis(cluster, "chatty", "a throttled connection", |found| {
            let address = found.connections.first().and_then(|one| Some(&one.session.as_ref()?.address));
            found.history.iter().any(|event| event.kind == "throttled" && Some(&event.address) == address)
        })
        .await?;
        let next = cluster.connect(n % 3, &chatty, "chatty").await?;
        std::mem::replace(&mut client, next).ended().await?;
    }
    let found = wait_for_diagnosis(cluster, "chatty", "three takeovers that name the limit", |found| {
        let mut ends = found.history.iter().filter(|event| event.reason == "taken_over");
        ends.any(|event| event.count == 3 && event.detail == "throttled by limit messages 10/s")
    })
    .await?;
    let causes: Vec<_> = found.problems.iter().map(|problem| &problem.cause).collect();
    ensure!(causes.len() == 1 && causes[0].contains("limit messages 10/s"), "{found:#?}");
    ensure!(found.total.as_ref().is_some_and(|total| total.takeovers == 0), "{found:#?}");
    limit("limit messages 100/s").await?;
    wait_for_diagnosis(cluster, "chatty", "no advice to raise the limit", |found| found.problems.is_empty())
        .await
        .map(drop)
}

/// Each message costs more than three minutes of the budget, so only the first of ten connections publishes.
async fn check_reconnects(cluster: &ClusterAccess, subscriber: &mut MqttTestClient) -> Result<()> {
    let camera = cluster.issue("camera").await?;
    cluster.apply_policy("camera", "limit bytes 1KiB/s", Clients::Device("camera".into())).await?;
    let mut first = cluster.connect(0, &camera, "camera").await?;
    first.publish_acknowledged("data/a", &"x".repeat(200_000)).await?;
    disconnect(first).await?;
    ensure!(subscriber.next_message().await?.payload.len() == 200_000);
    for n in 1..10 {
        let mut next = cluster.connect(0, &camera, &format!("camera-{n}")).await?;
        next.ping().await.context("only a PUBLISH waits for the budget")?;
        next.publish("data/a", "over budget").await?;
        wait_for_diagnosis(cluster, "camera", &format!("throttling of connection {n}"), |found| {
            // Each waiting connection repeats its event once a second.
            found.history.iter().any(|event| event.kind == "throttled" && event.count >= n)
        })
        .await?;
    }
    let marker = cluster.issue("marker").await?;
    cluster.connect(0, &marker, "marker").await?.publish_acknowledged("data/a", "marker").await?;
    ensure!(subscriber.next_message().await?.payload == "marker", "a reconnect refilled the budget");
    wait_for_diagnosis(cluster, "camera", "the end of the abandoned connections", |found| {
        !found.is_connected && found.total.as_ref().is_some_and(|total| total.published == 1)
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_and_addresses_are_limited_across_nodes() -> Result<()> {
    let fleet = start_fleet().await?;
    let pump = fleet.issue("pump").await?;
    for line in ["limit addresses 10.0.0.0/33", "limit messages fast", "limit bytes -1/s"] {
        let outcome = limit_pump(&fleet, &format!("limit connections 2\n{line}")).await;
        ensure!(format!("{outcome:?}").contains("line 2"), "{line}: {outcome:?}");
    }
    check_connections(&fleet, &pump).await?;
    limit_pump(&fleet, "limit connections none").await?;
    check_addresses(&fleet, &pump).await
}

async fn check_connections(cluster: &ClusterAccess, pump: &DeviceWithCertificate) -> Result<()> {
    let mut oldest = cluster.connect(0, pump, "oldest").await?;
    let mut second = cluster.connect(0, pump, "second").await?;
    limit_pump(cluster, "limit connections 2").await?;
    expect_refusal(cluster.try_connect(0, pump, "third").await?, ReasonCode::QuotaExceeded)?;
    for n in [0, 1] {
        let next = cluster.connect(n, pump, "second").await.context("a takeover at the limit")?;
        second.disconnected(ReasonCode::SessionTakenOver).await?;
        second = next;
    }
    wait_for_diagnosis(cluster, "pump", "connections older than the error of the nodes' clocks", |found| {
        found
            .connections
            .iter()
            .flat_map(|one| &one.session)
            .all(|one| one.connected_ms + 500 < found.time_ms)
    })
    .await?;
    for n in 0..3 {
        expect_refusal(cluster.try_connect(n, pump, "third").await?, ReasonCode::QuotaExceeded)?;
    }
    second.ping().await.context("a connection within the limit")?;

    limit_pump(cluster, "limit connections 1").await?;
    second.ended().await.context("an idle connection above a lowered limit")?;
    for n in 0..3 {
        expect_refusal(cluster.try_connect(n, pump, "brief").await?, ReasonCode::QuotaExceeded)?;
    }
    oldest.ping().await.context("the oldest connection")
}

async fn check_addresses(cluster: &ClusterAccess, pump: &DeviceWithCertificate) -> Result<()> {
    let allowed = "127.0.1.2";
    let excepted = "127.0.1.200";
    let outside = "127.0.2.2";
    let mut inside = connect_from(cluster, allowed, 0, pump, "inside").await?;
    let excluded = [
        (excepted, 1, connect_from(cluster, excepted, 1, pump, "excepted").await?),
        (outside, 2, connect_from(cluster, outside, 2, pump, "outside").await?),
    ];
    limit_pump(cluster, "limit addresses 127.0.1.0/24, 2001:db8::/32 except 127.0.1.128/25").await?;
    for (source, n, client) in excluded {
        client.ended().await.context(source)?;
        expect_refusal(
            try_connect_from(cluster, source, n, pump, "again").await?,
            ReasonCode::NotAuthorized,
        )?;
    }
    inside.ping().await?;
    connect_from(cluster, allowed, 0, pump, "again").await?.subscribe("data/#").await?;
    connect_from(cluster, outside, 2, &cluster.issue("valve").await?, "valve")
        .await?
        .subscribe("data/#")
        .await
}
