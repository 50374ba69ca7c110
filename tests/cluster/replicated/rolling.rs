//! A rolling restart of the broker nodes loses no acknowledged message to a persistent session.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{Packet, Publish};
use revoq_tests::{DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, until};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{connect_persistent, is_long, text};

/// The time allowed for a node to shut down or become ready, even on a very busy machine.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// The time allowed for all acknowledged messages to arrive.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the load runs between restarts.
const RESTART_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between a publisher's batches.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
const PUBLISHERS: usize = 3;
const SUBSCRIBERS: usize = 3;
/// The number of messages that each publisher has in flight.
const BATCH: u64 = 16;

/// Connects to the next node that accepts the device.
async fn connect_to_any_node(
    fleet: &ProcessFleet,
    node: &mut usize,
    device: &DeviceWithCertificate,
) -> Result<MqttTestClient> {
    until("a node accepts the client", RESTART_TIMEOUT, || {
        *node = (*node + 1) % fleet.brokers();
        let node = *node;
        async move { Ok(connect_persistent(fleet, node, device, "lasting").await.ok().map(|(client, _)| client)) }
    })
    .await
}

/// Publishes consecutive numbers until `end` is set, resending unacknowledged ones. Returns the number of
/// acknowledged messages.
async fn publish(
    fleet: Arc<ProcessFleet>,
    n: usize,
    device: DeviceWithCertificate,
    end: watch::Receiver<bool>,
) -> Result<u64> {
    let (mut node, mut acknowledged, topic) = (n, 0, format!("count/{n}"));
    while !*end.borrow() {
        let mut client = connect_to_any_node(&fleet, &mut node, &device).await?;
        while !*end.borrow() && publish_batch(&mut client, &topic, &mut acknowledged).await.is_ok() {
            if !is_long() {
                sleep(BATCH_INTERVAL).await;
            }
        }
    }
    Ok(acknowledged)
}

async fn publish_batch(client: &mut MqttTestClient, topic: &str, acknowledged: &mut u64) -> Result<()> {
    for number in *acknowledged..*acknowledged + BATCH {
        client.publish(topic, &number.to_string()).await?;
    }
    for _ in 0..BATCH {
        match client.receive().await? {
            Packet::PubAck(ack) if !ack.reason.is_error() => *acknowledged += 1,
            other => bail!("expected PUBACK, received {other:?}"),
        }
    }
    Ok(())
}

/// For each topic, a number below which all messages have been received or acknowledged.
type TopicCounts = BTreeMap<String, u64>;

/// Records a message. Duplicates are allowed. A gap is a loss, because each publisher's messages are stored
/// in order.
fn count(counts: &mut TopicCounts, publish: &Publish) -> Result<()> {
    let due = counts.entry(publish.topic.to_string()).or_default();
    let number: u64 = text(publish).parse()?;
    ensure!(number <= *due, "received {number} on {}, expected {due}", publish.topic);
    *due = (*due).max(number + 1);
    Ok(())
}

/// Returns whether every acknowledged message has arrived. Unacknowledged ones may have arrived too.
fn is_complete(counts: &TopicCounts, published: &TopicCounts) -> bool {
    published.iter().all(|(topic, published)| counts.get(topic) >= Some(published))
}

/// Receives until `published` holds the final counts and all of those messages have arrived.
async fn receive(
    fleet: Arc<ProcessFleet>,
    n: usize,
    device: DeviceWithCertificate,
    mut published: watch::Receiver<Option<TopicCounts>>,
) -> Result<()> {
    let (mut node, mut counts) = (n, TopicCounts::new());
    loop {
        let mut client = connect_to_any_node(&fleet, &mut node, &device).await?;
        loop {
            if published.borrow_and_update().as_ref().is_some_and(|all| is_complete(&counts, all)) {
                return Ok(());
            }
            tokio::select! {
                message = client.next_message() => match message {
                    Ok(message) => count(&mut counts, &message)?,
                    Err(_) => break,
                },
                changed = published.changed() => changed.context("the final counts were never sent")?,
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_loses_no_acknowledged_message() -> Result<()> {
    let settings = vec![("sessions", "replicated")];
    let fleet = Arc::new(ProcessFleet::start(FleetConfig { settings, ..FleetConfig::sized(3, 3) }).await?);
    let (final_counts, published) = watch::channel(None);
    let mut receiving = JoinSet::new();
    for n in 0..SUBSCRIBERS {
        let device = fleet.issue(&format!("subscriber-{n}")).await?;
        connect_persistent(&fleet, n, &device, "lasting").await?.0.subscribe("count/+").await?;
        receiving.spawn(receive(fleet.clone(), n, device, published.clone()));
    }
    let (end, ended) = watch::channel(false);
    let mut publishing = Vec::new();
    for n in 0..PUBLISHERS {
        let device = fleet.issue(&format!("publisher-{n}")).await?;
        publishing.push(tokio::spawn(publish(fleet.clone(), n, device, ended.clone())));
    }
    for n in (0..if is_long() { 20 } else { 1 }).flat_map(|_| 0..fleet.brokers()) {
        sleep(RESTART_INTERVAL).await;
        fleet.broker_process(n).terminate(RESTART_TIMEOUT).await?;
        fleet.start_broker(n).await?;
        fleet.broker_ready(n, RESTART_TIMEOUT).await?;
    }
    sleep(RESTART_INTERVAL).await;
    end.send_replace(true);
    let mut all = TopicCounts::new();
    for (n, publishing) in publishing.into_iter().enumerate() {
        all.insert(format!("count/{n}"), publishing.await??);
    }
    eprintln!("acknowledged: {all:?}");
    ensure!(all.values().all(|count| *count > 0), "a publisher was never served: {all:?}");
    final_counts.send_replace(Some(all));
    match timeout(DELIVERY_TIMEOUT, receiving.join_all()).await {
        Ok(results) => results.into_iter().collect(),
        Err(_) => bail!("some acknowledged messages did not arrive within {DELIVERY_TIMEOUT:?}"),
    }
}
