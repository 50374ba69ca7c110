//! A rolling restart of all nodes, a drain, a rebalance and a crash lose no client, and no acknowledged message
//! to a persistent session.

mod libraries;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{Packet, Publish, QoS};
use revoq_tests::{DeviceWithCertificate, FleetConfig, MqttTestClient, ProcessFleet, packets, until};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{connect_persistent, is_long, text};
use libraries::LibrarySubscribers;

/// The time allowed for a node to shut down or become ready, even on a very busy machine.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// The time allowed for all acknowledged messages to arrive.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the load runs between restarts.
const RESTART_INTERVAL: Duration = Duration::from_millis(500);
/// Longer than any library waits before its first attempt to reconnect.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The pause between a publisher's batches.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// The topic of each publisher. The libraries subscribe to the one that is paced even in long runs.
const TOPICS: [&str; 3] = ["paced/0", "count/1", "count/2"];
/// The topic of the messages that show that the libraries are connected.
const ROLL_CALL: &str = "paced/roll-call";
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
    let mut node = n;
    let mut acknowledged = 0;
    let topic = TOPICS[n];
    while !*end.borrow() {
        let mut client = connect_to_any_node(&fleet, &mut node, &device).await?;
        while !*end.borrow() && publish_batch(&mut client, topic, &mut acknowledged).await.is_ok() {
            if n == 0 || !is_long() {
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
fn count(counts: &mut TopicCounts, topic: &str, payload: &str) -> Result<()> {
    let due = counts.entry(topic.to_owned()).or_default();
    let number: u64 = payload.parse()?;
    ensure!(number <= *due, "received {number} on {topic}, expected {due}");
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
    let mut node = n;
    let mut counts = TopicCounts::new();
    loop {
        let mut client = connect_to_any_node(&fleet, &mut node, &device).await?;
        loop {
            if published.borrow_and_update().as_ref().is_some_and(|all| is_complete(&counts, all)) {
                return Ok(());
            }
            tokio::select! {
                message = client.next_message() => match message {
                    Ok(message) => count(&mut counts, message.topic.as_str(), &text(&message))?,
                    Err(_) => break,
                },
                changed = published.changed() => changed.context("the final counts were never sent")?,
            }
        }
    }
}

/// Publishes a message, and waits until every library has it. It is retained for those that have yet to subscribe.
async fn roll_call(fleet: &ProcessFleet, libraries: &mut LibrarySubscribers, number: u64) -> Result<()> {
    let device = fleet.issue("roll-call").await?;
    let message =
        Publish { retain: true, ..packets::publish(ROLL_CALL, number.to_string(), QoS::AtLeastOnce)? };
    until("the roll call is acknowledged", RESTART_TIMEOUT, || async {
        let mut client = connect_to_any_node(fleet, &mut 0, &device).await?;
        let is_sent = client.send(&Packet::Publish(message.clone())).await.is_ok();
        Ok((is_sent && client.expect_puback().await.is_ok()).then_some(()))
    })
    .await?;
    libraries.expect(&TopicCounts::from([(ROLL_CALL.to_owned(), number + 1)])).await
}

async fn restart_all(fleet: &ProcessFleet) -> Result<()> {
    for n in 0..fleet.replicas() {
        sleep(RESTART_INTERVAL).await;
        fleet.replica_process(n).terminate(RESTART_TIMEOUT).await?;
        fleet.start_replica(n).await?;
        fleet.wait_ready().await?;
    }
    for n in 0..fleet.brokers() {
        sleep(RESTART_INTERVAL).await;
        fleet.broker_process(n).terminate(RESTART_TIMEOUT).await?;
        fleet.start_broker(n).await?;
        fleet.broker_ready(n, RESTART_TIMEOUT).await?;
    }
    Ok(())
}

/// Drains the libraries' node for long enough that they retry and are rejected.
async fn drain(fleet: &ProcessFleet) -> Result<()> {
    fleet.revoqctl_ok(&["node", "drain", "broker-1", "--duration", "1s", "--wait"]).await?;
    let rejected = async || fleet.metric(0, "revoq_broker_refused_total", "").await;
    let before = rejected().await?;
    sleep(RETRY_DELAY).await;
    until("clients are rejected", RESTART_TIMEOUT, || async {
        Ok((rejected().await? > before).then_some(()))
    })
    .await?;
    fleet.revoqctl_ok(&["node", "undrain", "broker-1"]).await.map(drop)
}

/// Waits until the libraries' node has disconnected a client. They are most of the cluster's clients.
async fn rebalance(fleet: &ProcessFleet) -> Result<()> {
    let moved = async || fleet.metric(0, "revoq_broker_gates_shut_total", "moved").await;
    let before = moved().await?;
    fleet.revoqctl_ok(&["node", "rebalance", "--duration", "1s"]).await?;
    sleep(RETRY_DELAY).await;
    until("clients are moved", RESTART_TIMEOUT, || async { Ok((moved().await? > before).then_some(())) })
        .await
}

/// Disrupts the libraries' node in each way, and checks that they return every time.
async fn disrupt(fleet: &ProcessFleet, libraries: &mut LibrarySubscribers) -> Result<()> {
    let rounds = if is_long() { 20 } else { 1 };
    for round in 1..=rounds {
        restart_all(fleet).await?;
        roll_call(fleet, libraries, round).await.context("after the rolling restart")?;
    }
    drain(fleet).await?;
    roll_call(fleet, libraries, rounds + 1).await.context("after the drain")?;
    rebalance(fleet).await?;
    roll_call(fleet, libraries, rounds + 2).await.context("after the rebalance")?;
    fleet.broker_process(0).kill().await?;
    fleet.start_broker(0).await?;
    roll_call(fleet, libraries, rounds + 3).await.context("after the crash")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_loses_no_acknowledged_message_and_no_client() -> Result<()> {
    let config = FleetConfig {
        settings: vec![("sessions", "replicated"), ("client_certificate", "optional")],
        other_listeners: libraries::LISTENERS.into(),
        is_on_loopback: true,
        has_transient_reason_codes: false,
        ..FleetConfig::sized(3, 3)
    };
    let fleet = Arc::new(ProcessFleet::start(config).await?);
    let (final_counts, published) = watch::channel(None);
    let mut receiving = JoinSet::new();
    for n in 0..SUBSCRIBERS {
        let device = fleet.issue(&format!("subscriber-{n}")).await?;
        connect_persistent(&fleet, n, &device, "lasting").await?.0.subscribe("+/+").await?;
        receiving.spawn(receive(fleet.clone(), n, device, published.clone()));
    }
    let mut libraries = LibrarySubscribers::start(&fleet).await?;
    roll_call(&fleet, &mut libraries, 0).await?;
    let (end, ended) = watch::channel(false);
    let mut publishing = Vec::new();
    for n in 0..TOPICS.len() {
        let device = fleet.issue(&format!("publisher-{n}")).await?;
        publishing.push(tokio::spawn(publish(fleet.clone(), n, device, ended.clone())));
    }
    disrupt(&fleet, &mut libraries).await?;
    end.send_replace(true);
    let mut all = TopicCounts::new();
    for (n, publishing) in publishing.into_iter().enumerate() {
        all.insert(TOPICS[n].to_owned(), publishing.await??);
    }
    eprintln!("acknowledged: {all:?}");
    ensure!(all.values().all(|count| *count > 0), "a publisher was never served: {all:?}");
    libraries.expect(&all).await?;
    final_counts.send_replace(Some(all));
    match timeout(DELIVERY_TIMEOUT, receiving.join_all()).await {
        Ok(results) => results.into_iter().collect(),
        Err(_) => bail!("some acknowledged messages did not arrive within {DELIVERY_TIMEOUT:?}"),
    }
}
