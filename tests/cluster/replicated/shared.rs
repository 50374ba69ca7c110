//! Messages of shared subscriptions and retained messages survive a disconnection, like other queued
//! messages.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use anyhow::Context as _;
use futures_util::stream::{self, Stream, StreamExt as _, TryStreamExt as _};
use revoq_mqtt::{Unsubscribe, Version};
use revoq_tests::{FleetConfig, TestClusterHost};

use super::*;

const GROUP: &str = "$share/workers/jobs/+";

/// The payloads that the client receives and acknowledges.
fn payloads(client: &mut MqttTestClient) -> impl Stream<Item = Result<String>> {
    stream::unfold(client, |client| async move { Some((next(client).await, client)) })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacknowledged_messages_of_a_member_go_to_another_member() -> Result<()> {
    let lab = lab(1, 2).await?;
    let device = lab.issue("device").await?;
    let other = lab.issue("other").await?;
    let (mut first, _) = connect_persistent(&lab, 0, &device, "first").await?;
    let (mut second, _) = connect_persistent(&lab, 1, &device, "second").await?;
    let mut clean = lab.connect(0, &device, "brief").await?;
    for member in [&mut first, &mut second, &mut clean] {
        member.subscribe(GROUP).await?;
    }
    let mut publisher = lab.connect(1, &other, "publisher").await?;
    for number in 0..30 {
        publisher.publish_acknowledged("jobs/1", &number.to_string()).await?;
    }
    // This member disconnects without reading anything.
    drop(first);
    let mut share = 0;
    let both = stream::select(payloads(&mut second), payloads(&mut clean).inspect(|_| share += 1));
    let done: Vec<String> = both.take(30).try_collect().await?;
    ensure!((1..30).contains(&share), "the clean session received {share} of 30 messages");
    tokio::try_join!(expect_no_message(&mut second), expect_no_message(&mut clean))?;
    let each: BTreeSet<&String> = done.iter().collect();
    ensure!((each.len(), done.len()) == (30, 30), "expected each message once: {done:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_for_an_offline_group_go_to_the_first_member_that_reconnects() -> Result<()> {
    let lab = lab(1, 2).await?;
    let device = lab.issue("device").await?;
    let other = lab.issue("other").await?;
    for (n, id) in [(0, "first"), (1, "second")] {
        let (mut member, _) = connect_persistent(&lab, n, &device, id).await?;
        member.subscribe(GROUP).await?;
    }
    let mut publisher = lab.connect(1, &other, "publisher").await?;
    for number in 0..10 {
        publisher.publish_acknowledged("jobs/1", &number.to_string()).await?;
    }
    let (mut back, _) = connect_persistent(&lab, 0, &device, "second").await?;
    let mut found: Vec<String> = payloads(&mut back).take(10).try_collect().await?;
    expect_no_message(&mut back).await?;
    found.sort();
    ensure!(found == ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"], "{found:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undelivered_retained_messages_arrive_after_a_reconnect() -> Result<()> {
    let lab = lab(1, 2).await?;
    let device = lab.issue("device").await?;
    let other = lab.issue("other").await?;
    let mut publisher = lab.connect(1, &other, "publisher").await?;
    let topics: Vec<String> = (10..60).map(|number| format!("rooms/{number}")).collect();
    for topic in &topics {
        retain(&mut publisher, topic, topic).await?;
    }
    let (mut client, _) = connect_persistent(&lab, 0, &device, "lasting").await?;
    client.subscribe("rooms/+").await?;
    let mut found = vec![next(&mut client).await?, next(&mut client).await?];
    drop(client);
    let (mut client, present) = connect_persistent(&lab, 1, &device, "lasting").await?;
    ensure!(present, "the session is lost");
    while found.iter().collect::<BTreeSet<_>>().len() < topics.len() {
        let message = client.next_message().await?;
        ensure!(message.retain, "RETAIN is not set");
        found.push(text(&message));
    }
    let expected: BTreeSet<&String> = topics.iter().collect();
    ensure!(found.iter().collect::<BTreeSet<_>>() == expected, "{found:?}");
    lab.cluster.shutdown().await;
    Ok(())
}

async fn start_fleet(brokers: usize) -> Result<(ProcessFleet, DeviceWithCertificate)> {
    let settings = vec![("sessions", "replicated"), ("stale_grace", "10m"), ("quota_retained_bytes", "1MiB")];
    let broker_environment = vec![("REVOQ_BROKER_RETAINED_BYTES_MAX", "1048576")];
    let fleet =
        ProcessFleet::start(FleetConfig { settings, broker_environment, ..FleetConfig::sized(1, brokers) })
            .await?;
    fleet.wait_message_log().await?;
    fleet.wait_feature("complete-delivery").await?;
    let device = fleet.issue("device").await?;
    Ok((fleet, device))
}

/// Receives until each of these jobs has arrived. Others may arrive too.
async fn expect_jobs(member: &mut MqttTestClient, jobs: impl Iterator<Item = usize>) -> Result<()> {
    let mut missing: BTreeSet<String> = jobs.map(|job| job.to_string()).collect();
    while !missing.is_empty() {
        let job = next(member).await.with_context(|| format!("{missing:?} did not arrive"))?;
        missing.remove(&job);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_a_clean_member_holds_outlive_the_node_of_their_publisher() -> Result<()> {
    let (fleet, device) = start_fleet(3).await?;
    fleet.wait_linked().await?;
    let (mut persistent, _) = connect_persistent(&fleet, 2, &device, "persistent").await?;
    persistent.subscribe(GROUP).await?;
    let mut clean = fleet.connect(2, &device, "clean").await?;
    clean.subscribe(GROUP).await?;
    let mut witness = fleet.connect(2, &device, "witness").await?;
    witness.subscribe("jobs/+").await?;
    for (node, jobs) in [(0, 0..20), (1, 20..40)] {
        let mut publisher = fleet.connect(node, &device, &format!("publisher{node}")).await?;
        for job in jobs {
            publisher.publish_acknowledged("jobs/1", &job.to_string()).await?;
        }
    }
    expect_jobs(&mut witness, 0..40).await?;

    // A node that stops cannot learn later that a member has left, so it stores the messages first.
    fleet.broker_process(0).terminate(LEADER_TIMEOUT).await?;
    fleet.broker_process(1).kill().await?;
    fleet.wait_metric(2, "revoq_broker_mesh_links", "", 0.0).await?;
    let mut received = BTreeSet::new();
    while received.iter().filter(|job| **job < 20).count() < 20 {
        received.insert(next(&mut persistent).await?.parse::<usize>()?);
    }
    drop(clean);
    expect_jobs(&mut persistent, (20..40).filter(|job| !received.contains(job))).await
}

/// Publishes 20 jobs at QoS 2.
async fn publish_jobs_at_qos_2(publisher: &mut MqttTestClient) -> Result<()> {
    for job in 0..20 {
        let publish = packets::publish("jobs/1", job.to_string(), QoS::ExactlyOnce)?;
        publisher.send(&Packet::Publish(Publish { packet_id: PacketId::new(job + 1), ..publish })).await?;
        ensure!(matches!(publisher.receive().await?, Packet::PubRec(_)));
    }
    Ok(())
}

/// Receives those jobs at QoS 1, and acknowledges none.
async fn hold_jobs(member: &mut MqttTestClient) -> Result<()> {
    for _ in 0..20 {
        let packet = member.receive().await?;
        ensure!(matches!(&packet, Packet::Publish(job) if job.qos == QoS::AtLeastOnce), "{packet:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn qos_2_messages_for_a_member_at_qos_1_outlive_its_node() -> Result<()> {
    let (fleet, device) = start_fleet(2).await?;
    fleet.wait_linked().await?;
    let mut clean = fleet.connect(1, &device, "clean").await?;
    // The later subscription replaces the earlier one.
    clean.subscribe_at(GROUP, QoS::ExactlyOnce).await?;
    clean.subscribe_at(GROUP, QoS::AtLeastOnce).await?;
    // Notices are ordered, so the publisher's node knows the member's QoS once it knows this filter.
    clean.subscribe("marker").await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    while publisher_finds_no_subscriber(&mut publisher).await? {}
    clean.next_message().await?;
    publish_jobs_at_qos_2(&mut publisher).await?;
    hold_jobs(&mut clean).await?;
    let mut other = fleet.connect(0, &device, "other").await?;
    other.subscribe_at(GROUP, QoS::AtLeastOnce).await?;

    fleet.broker_process(1).kill().await?;
    let nodes = fleet.status(0).await?.nodes;
    let killed = nodes.iter().find(|node| node.name == "broker-2").context("the node is not listed")?;
    fleet.revoqctl_ok(&["cluster", "remove", &killed.node.to_string()]).await?;
    expect_jobs(&mut other, 0..20).await
}

async fn publisher_finds_no_subscriber(publisher: &mut MqttTestClient) -> Result<bool> {
    publisher.publish("marker", "marker").await?;
    let ack = publisher.receive().await?;
    Ok(matches!(ack, Packet::PubAck(ack) if ack.reason == ReasonCode::NoMatchingSubscribers))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn qos_2_messages_stay_in_the_log_until_a_member_at_qos_1_acknowledges_them() -> Result<()> {
    let (fleet, device) = start_fleet(2).await?;
    connect_persistent(&fleet, 0, &device, "persistent").await?.0.subscribe(GROUP).await?;
    publish_jobs_at_qos_2(&mut fleet.connect(0, &device, "publisher").await?).await?;
    let mut clean = fleet.connect(1, &device, "clean").await?;
    clean.send(&packets::subscribe(PacketId::FIRST, [GROUP], QoS::AtLeastOnce)?).await?;
    // The jobs may overtake the SUBACK.
    let mut held = 0;
    while held < 20 {
        held += usize::from(matches!(clean.receive().await?, Packet::Publish(_)));
    }
    fleet.broker_process(1).kill().await?;
    expect_jobs(&mut connect_persistent(&fleet, 0, &device, "persistent").await?.0, 0..20).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_unsubscribes_while_its_backlog_is_read_leaves_it_to_the_others() -> Result<()> {
    let (fleet, device) = start_fleet(1).await?;
    connect_persistent(&fleet, 0, &device, "staying").await?.0.subscribe(GROUP).await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    for round in 0..5 {
        let (mut joining, _) = connect_persistent(&fleet, 0, &device, "leaving").await?;
        joining.send(&packets::subscribe(PacketId::FIRST, [GROUP], QoS::AtLeastOnce)?).await?;
        // Messages of earlier rounds may come first.
        while !matches!(joining.receive().await?, Packet::SubAck(_)) {}
        drop(joining);
        for job in 10 * round..10 * (round + 1) {
            publisher.publish_acknowledged("jobs/1", &job.to_string()).await?;
        }
        let stream = mqtt::connect_tls(fleet.broker(0), fleet.tls(Some(&device.leaf))?).await?;
        let mut leaving = MqttTestClient::over(stream, Version::V5);
        let packet_id = PacketId::FIRST;
        let filters = vec![GROUP.parse()?];
        let unsubscribe = Unsubscribe { packet_id, user_properties: Default::default(), filters };
        let connect = Packet::Connect(Box::new(persistent_connect_packet("leaving")?));
        leaving.send_all(&[connect, Packet::Unsubscribe(unsubscribe)]).await?;
        while !matches!(leaving.receive().await?, Packet::UnsubAck(_)) {}
    }
    expect_jobs(&mut connect_persistent(&fleet, 0, &device, "staying").await?.0, 0..50).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_member_gets_the_queue_of_one_that_left_while_it_was_offline() -> Result<()> {
    let (fleet, device) = start_fleet(1).await?;
    for name in ["staying", "leaving"] {
        connect_persistent(&fleet, 0, &device, name).await?.0.subscribe_at(GROUP, QoS::ExactlyOnce).await?;
    }
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    for job in 0..250 {
        let qos = if job % 4 < 2 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        let publish = packets::publish("jobs/1", job.to_string(), qos)?;
        publisher.send(&Packet::Publish(Publish { packet_id: PacketId::new(job + 1), ..publish })).await?;
        ensure!(matches!(publisher.receive().await?, Packet::PubAck(_) | Packet::PubRec(_)));
    }
    // A clean start ends the session. The log then tries to move its queue, and finds no connected member.
    fleet.connect(0, &device, "leaving").await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    expect_jobs(&mut connect_persistent(&fleet, 0, &device, "staying").await?.0, 0..250).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_overflow_a_clean_member_go_to_another_member() -> Result<()> {
    let broker_environment = vec![("REVOQ_BROKER_QUEUE_MESSAGES_MAX", "10")];
    let fleet = ProcessFleet::start(FleetConfig { broker_environment, ..FleetConfig::sized(1, 1) }).await?;
    fleet.set("sessions", "replicated").await?;
    fleet.wait_message_log().await?;
    let device = fleet.issue("device").await?;
    let (mut persistent, _) = connect_persistent(&fleet, 0, &device, "persistent").await?;
    persistent.subscribe(GROUP).await?;
    let mut connect = Connect::new(Version::V5, "stalled".parse()?);
    connect.properties.receive_max = Some(NonZeroU16::MIN);
    let mut stalled = fleet.connect_with(0, &device, connect).await?;
    stalled.subscribe(GROUP).await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    for job in 0..60 {
        publisher.publish_acknowledged("jobs/1", &job.to_string()).await?;
    }
    stalled.disconnected(ReasonCode::QuotaExceeded).await?;
    expect_jobs(&mut persistent, 0..60).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_40_persistent_groups_receives_every_message() -> Result<()> {
    let (fleet, device) = start_fleet(1).await?;
    let mut members = Vec::new();
    for n in 0..40 {
        let (mut member, _) = connect_persistent(&fleet, 0, &device, &format!("service{n}")).await?;
        member.subscribe(&format!("$share/service{n}/telemetry/#")).await?;
        members.push(member);
    }
    // The copies of this burst need more positions than one entry has.
    let burst = (1..=150).map(|n| mqtt::message("telemetry/1", &n.to_string(), PacketId::new(n)));
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    publisher.send_all(&burst.collect::<Result<Vec<_>>>()?).await?;
    for member in &mut members {
        for n in 1..=150 {
            ensure!(next(member).await? == n.to_string(), "message {n} is missing");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_receives_the_messages_of_a_node_without_a_lease() -> Result<()> {
    let (fleet, device) = start_fleet(2).await?;
    let mut publisher = fleet.connect(0, &device, "publisher").await?;
    let mut local = fleet.connect(0, &device, "local").await?;
    local.subscribe("$share/local/jobs/+").await?;
    let (mut member, _) = connect_persistent(&fleet, 1, &device, "member").await?;
    fleet.hosts().cut(TestClusterHost::Broker(0), TestClusterHost::Replica(0)).await?;
    // SUBACK waits until the lease of node 0 has expired.
    member.subscribe(GROUP).await?;
    for n in 0..20 {
        publisher.publish("jobs/1", &n.to_string()).await?;
        ensure!(next(&mut local).await? == n.to_string());
    }
    fleet.hosts().heal().await?;
    for n in 0..20 {
        ensure!(next(&mut member).await? == n.to_string(), "message {n} is missing");
    }
    expect_marker_next(&mut member, "jobs/marker").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retained_message_over_quota_is_refused_and_the_old_one_stays() -> Result<()> {
    let (fleet, device) = start_fleet(1).await?;
    let large = "x".repeat(600_000);
    until("the quota is in force", LEADER_TIMEOUT, || async {
        retain(&mut fleet.connect(0, &device, "first").await?, "first", "1").await?;
        let listed = fleet.revoqctl_ok(&["session", "queues", "--output", "json"]).await?;
        Ok(listed.contains("1048576").then_some(()))
    })
    .await?;
    for mode in ["replicated", "node"] {
        fleet.set("sessions", mode).await?;
        let mut publisher = fleet.connect(0, &device, "publisher").await?;
        let mut live = fleet.connect(0, &device, "live").await?;
        live.subscribe("state").await?;
        let large = large.as_str();
        for (topic, payload, fits) in [
            ("other", &large[1..], true),
            ("other", large, true),
            ("state", "old", true),
            ("state", large, false),
        ] {
            publisher.send(&retained(topic, payload)?).await?;
            let ack = publisher.receive().await?;
            let is_refused = matches!(&ack, Packet::PubAck(ack) if ack.reason == ReasonCode::QuotaExceeded);
            ensure!(is_refused != fits, "{mode}, {topic}: {ack:?}");
        }
        ensure!(next(&mut live).await? == "old");
        expect_marker_next(&mut live, "state").await?;
        publisher.subscribe("state").await?;
        ensure!(next(&mut publisher).await? == "old", "{mode}: the old value is lost");
    }
    Ok(())
}
