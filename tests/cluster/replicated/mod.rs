//! Sessions, queued and retained messages, and client identifiers in the message log. A client finds the same
//! state on every broker node.

mod credentials;
mod failover;
mod large;
mod outage;
mod partition;
mod qos_changes;
mod quotas;
mod resubscribe;
mod rolling;
mod shared;
mod statistics;
mod stopped_nodes;

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, Packet, PacketId, Publish, QoS, ReasonCode};
use revoq_tests::{
    ClusterAccess, DeviceWithCertificate, InProcessTestCluster, MqttTestClient, ProcessFleet, is_long, mqtt,
    packets, until,
};
use tokio::time::timeout;

/// How long to wait before concluding that no further message will arrive.
const QUIET_PERIOD: Duration = Duration::from_millis(300);

/// The time allowed for a leader election, even on a very busy machine.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn lab(replicas: usize, brokers: usize) -> Result<InProcessTestCluster> {
    let lab = InProcessTestCluster::start(replicas, brokers).await?;
    lab.set("sessions", "replicated").await?;
    lab.wait_linked().await?;
    Ok(lab)
}

fn persistent_connect_packet(client_id: &str) -> Result<Connect> {
    packets::persistent(client_id, 3600)
}

/// Connects to broker node `n` with a persistent session. Returns the client and Session Present.
async fn connect_persistent(
    cluster: &ClusterAccess,
    n: usize,
    device: &DeviceWithCertificate,
    client_id: &str,
) -> Result<(MqttTestClient, bool)> {
    let connect = persistent_connect_packet(client_id)?;
    let client = cluster.connect_with(n, device, connect).await?;
    let present = client.is_session_present();
    Ok((client, present))
}

/// Returns the replica that leads the message log.
async fn message_log_leader(fleet: &ProcessFleet) -> Result<usize> {
    until("the message log has a leader", LEADER_TIMEOUT, || async {
        for n in fleet.running_replicas().await? {
            if fleet.replica_metric(n, "revoq_control_messages_leader").await? > 0.0 {
                return Ok(Some(n));
            }
        }
        Ok(None)
    })
    .await
}

fn text(publish: &Publish) -> String {
    String::from_utf8_lossy(&publish.payload).into_owned()
}

async fn next(client: &mut MqttTestClient) -> Result<String> {
    Ok(text(&client.next_message().await?))
}

/// Checks that no message is pending: a marker that the client publishes to `topic`, to which it is
/// subscribed, must arrive first.
async fn expect_marker_next(client: &mut MqttTestClient, topic: &str) -> Result<()> {
    client.publish(topic, "marker").await?;
    let message = next(client).await?;
    ensure!(message == "marker", "unexpected message {message:?}");
    Ok(())
}

/// For cases in which no marker can follow the same path, such as an unavailable or full message log.
async fn expect_no_message(client: &mut MqttTestClient) -> Result<()> {
    match timeout(QUIET_PERIOD, client.next_message()).await {
        Err(_) => Ok(()),
        Ok(message) => anyhow::bail!("unexpected message {:?}", text(&message?)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_resumes_on_any_node() -> Result<()> {
    let lab = lab(1, 2).await?;
    let device = lab.issue("device").await?;
    let other = lab.issue("other").await?;
    let (mut client, present) = connect_persistent(&lab, 0, &device, "lasting").await?;
    ensure!(!present, "Session Present is set for a new session");
    client.subscribe_at("commands/+", QoS::ExactlyOnce).await?;
    let mut publisher = lab.connect(1, &other, "publisher").await?;
    publisher.publish_acknowledged("commands/1", "while it is there").await?;
    ensure!(next(&mut client).await? == "while it is there");
    drop(client);
    for number in 0..20 {
        publisher.publish_acknowledged("commands/2", &number.to_string()).await?;
    }
    let (mut client, present) = connect_persistent(&lab, 1, &device, "lasting").await?;
    ensure!(present, "the session is lost");
    for number in 0..20 {
        let message = next(&mut client).await?;
        ensure!(message == number.to_string(), "expected {number}, received {message}");
    }
    publisher.publish_acknowledged("commands/3", "after that").await?;
    ensure!(next(&mut client).await? == "after that");
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_client_id_of_a_device_has_one_connection() -> Result<()> {
    let lab = lab(1, 2).await?;
    let device = lab.issue("device").await?;
    let other = lab.issue("other").await?;
    let (first, _) = connect_persistent(&lab, 0, &device, "same").await?;
    let (mut undisturbed, _) = connect_persistent(&lab, 0, &other, "same").await?;
    let (mut second, present) = connect_persistent(&lab, 1, &device, "same").await?;
    ensure!(present, "the session is lost");
    first.disconnected(ReasonCode::SessionTakenOver).await?;
    second.ping().await?;
    undisturbed.ping().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_restart_preserves_sessions_and_retained_messages() -> Result<()> {
    let lab = lab(1, 1).await?;
    let device = lab.issue("device").await?;
    let other = lab.issue("other").await?;
    let (mut client, _) = connect_persistent(&lab, 0, &device, "lasting").await?;
    client.subscribe("news").await?;
    drop(client);
    let mut publisher = lab.connect(0, &other, "publisher").await?;
    publisher.publish_acknowledged("news", "it is there").await?;
    retain(&mut publisher, "state", "on").await?;
    drop(publisher);
    let lab = lab.restart().await?;
    let (mut client, present) = connect_persistent(&lab, 0, &device, "lasting").await?;
    ensure!(present && next(&mut client).await? == "it is there", "the queued message is lost");
    client.subscribe("state").await?;
    ensure!(next(&mut client).await? == "on", "the retained message is lost");
    lab.cluster.shutdown().await;
    Ok(())
}

/// PUBLISH with RETAIN and QoS 1.
fn retained(topic: &str, payload: &str) -> Result<Packet> {
    match mqtt::message(topic, payload, PacketId::new(60_000))? {
        Packet::Publish(publish) => Ok(Packet::Publish(Publish { retain: true, ..publish })),
        other => anyhow::bail!("{other:?} is not a PUBLISH"),
    }
}

async fn retain(client: &mut MqttTestClient, topic: &str, payload: &str) -> Result<()> {
    client.send(&retained(topic, payload)?).await?;
    let answer = client.receive().await?;
    ensure!(matches!(answer, Packet::PubAck(_)), "{answer:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_messages_are_shared_by_all_nodes() -> Result<()> {
    let lab = lab(1, 2).await?;
    let device = lab.issue("device").await?;
    let mut publisher = lab.connect(0, &device, "publisher").await?;
    for (topic, payload) in
        [("rooms/1", "cold"), ("rooms/2", "warm"), ("rooms/1", "mild"), ("halls/1", "dark")]
    {
        retain(&mut publisher, topic, payload).await?;
    }
    let mut subscriber = lab.connect(1, &device, "subscriber").await?;
    subscriber.subscribe("rooms/+").await?;
    let mut found = [next(&mut subscriber).await?, next(&mut subscriber).await?];
    found.sort();
    ensure!(found == ["mild", "warm"], "{found:?}");
    retain(&mut publisher, "rooms/2", "").await?;
    ensure!(next(&mut subscriber).await?.is_empty(), "expected the empty message to be delivered");
    let mut late = lab.connect(1, &device, "late").await?;
    late.subscribe("rooms/#").await?;
    ensure!(next(&mut late).await? == "mild");
    expect_marker_next(&mut late, "rooms/marker").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_will_reaches_every_kind_of_subscriber_once() -> Result<()> {
    let lab = lab(1, 2).await?;
    let device = lab.issue("device").await?;
    let other = lab.issue("other").await?;
    let (mut persistent, _) = connect_persistent(&lab, 1, &other, "kept").await?;
    persistent.subscribe("gone").await?;
    let mut clean = lab.connect(1, &other, "transient").await?;
    clean.subscribe("gone").await?;
    let will = packets::will("gone", "it went without a word", QoS::AtLeastOnce)?;
    let connect = Connect { will: Some(will), ..persistent_connect_packet("mortal")? };
    drop(lab.connect_with(0, &device, connect).await?);
    for client in [&mut persistent, &mut clean] {
        ensure!(next(client).await? == "it went without a word");
    }
    expect_marker_next(&mut persistent, "gone").await?;
    ensure!(next(&mut clean).await? == "marker", "the will arrived twice");
    lab.cluster.shutdown().await;
    Ok(())
}
