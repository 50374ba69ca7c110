//! Subscribers that pause. Their queues absorb a burst, and the node's memory limit disconnects
//! only the subscriber with the largest queue.

use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use revoq_mqtt::{Ack, Connect, Packet, Publish, QoS, ReasonCode, Version};
use revoq_tests::link::PacketConnection;
use revoq_tests::{ProcessFleet, until};

use super::{TIMEOUT, connected, fleet, limit_refusals, next, open, publish, subscribe, tcp};

const OUTBOUND_BYTES: &str = "revoq_broker_outbound_bytes";
/// PUBLISH packets in flight, below the broker's Receive Maximum.
const WINDOW: usize = 200;

async fn subscriber(
    fleet: &ProcessFleet,
    client_id: &str,
    version: Version,
    topic: &str,
) -> Result<PacketConnection> {
    let mut link = connected(&tcp(fleet), version, client_id).await?;
    subscribe(&mut link, &[topic], QoS::AtLeastOnce).await?;
    Ok(link)
}

/// Publishes numbered QoS 1 messages of `size` bytes, and waits for their acknowledgements.
async fn publish_all(
    link: &mut PacketConnection,
    topic: &str,
    numbers: Range<u32>,
    size: usize,
) -> Result<()> {
    for window in numbers.collect::<Vec<_>>().chunks(WINDOW) {
        let mut packets = Vec::new();
        for (id, number) in (1..).zip(window) {
            let mut payload = number.to_be_bytes().to_vec();
            payload.resize(size, b'.');
            packets.push(Packet::Publish(publish(topic, QoS::AtLeastOnce, id, Bytes::from(payload))?));
        }
        link.send(&packets).await?;
        for _ in window {
            let packet = next(link).await?;
            ensure!(matches!(&packet, Packet::PubAck(ack) if !ack.reason.is_error()), "{packet:?}");
        }
    }
    Ok(())
}

async fn receive_all(link: &mut PacketConnection, numbers: Range<u32>) -> Result<()> {
    for expected in numbers {
        let packet = next(link).await.with_context(|| format!("message {expected}"))?;
        let Packet::Publish(publish) = packet else { bail!("{packet:?} instead of message {expected}") };
        ensure!(publish.payload.starts_with(&expected.to_be_bytes()), "message {expected} is out of order");
        let id = publish.packet_id.context("no packet identifier")?;
        link.send(&[Packet::PubAck(Ack::new(id, ReasonCode::Success))]).await?;
    }
    Ok(())
}

async fn wait_for_empty_queues(fleet: &ProcessFleet) -> Result<()> {
    let is_empty = || async { Ok((fleet.metric(0, OUTBOUND_BYTES, "").await? < 1.0).then_some(())) };
    until("no queue holds memory", TIMEOUT, is_empty).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_that_pauses_during_20000_messages_receives_them_all() -> Result<()> {
    let fleet = fleet(Vec::new()).await?;
    let mut paused = Vec::new();
    for (client_id, version) in [("v311", Version::V311), ("v5", Version::V5)] {
        paused.push(subscriber(&fleet, client_id, version, "burst").await?);
    }
    let mut publisher = connected(&tcp(&fleet), Version::V5, "publisher").await?;
    publish_all(&mut publisher, "burst", 0..20_000, 100).await?;
    for link in &mut paused {
        receive_all(link, 0..20_000).await?;
    }
    wait_for_empty_queues(&fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_node_limit_disconnects_the_largest_queue_and_counts_shared_messages_once() -> Result<()> {
    let limits = vec![("REVOQ_BROKER_OUTBOUND_BYTES_MAX", "4194304"), ("REVOQ_BROKER_INFLIGHT_MAX", "1")];
    let fleet = fleet(limits).await?;
    let mut publisher = connected(&tcp(&fleet), Version::V5, "publisher").await?;
    // Ten queues of 1 MB fit, because they hold the same messages.
    let mut paused = Vec::new();
    for n in 0..10 {
        paused.push(subscriber(&fleet, &format!("paused-{n}"), Version::V5, "firmware").await?);
    }
    publish_all(&mut publisher, "firmware", 0..100, 10_000).await?;
    let mut stalled = subscriber(&fleet, "stalled", Version::V5, "camera").await?;
    // This is below the limit per client.
    publish_all(&mut publisher, "camera", 0..350, 10_000).await?;
    super::expect_closed(&mut stalled, Some(ReasonCode::QuotaExceeded)).await?;
    for link in &mut paused {
        receive_all(link, 0..100).await?;
    }
    ensure!(
        (limit_refusals(&fleet, "outbound").await? - 1.0).abs() < 0.5,
        "expected exactly one disconnection"
    );
    wait_for_empty_queues(&fleet).await
}

async fn persistent_subscriber(
    fleet: &ProcessFleet,
    filter: &str,
    receive_max: u16,
) -> Result<PacketConnection> {
    fleet.set("sessions", "replicated").await?;
    fleet.wait_message_log().await?;
    let mut connect = Connect::new(Version::V5, filter.parse()?);
    connect.properties.session_expiry_s = Some(3600);
    connect.properties.receive_max = Some(receive_max.try_into()?);
    let (mut link, _) = open(&tcp(fleet), connect).await?;
    subscribe(&mut link, &[filter], QoS::AtLeastOnce).await?;
    Ok(link)
}

async fn wait_for_memory(fleet: &ProcessFleet, bytes: f64) -> Result<()> {
    let is_counted = || async { Ok((fleet.metric(0, OUTBOUND_BYTES, "").await? >= bytes).then_some(())) };
    until("the memory is counted", TIMEOUT, is_counted).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_flight_messages_count_towards_the_node_limit() -> Result<()> {
    let fleet = fleet(vec![("REVOQ_BROKER_OUTBOUND_BYTES_MAX", "4000000")]).await?;
    let mut silent = persistent_subscriber(&fleet, "camera", 1000).await?;
    let mut other = persistent_subscriber(&fleet, "meter", 1000).await?;
    let mut publisher = connected(&tcp(&fleet), Version::V5, "publisher").await?;
    publish_all(&mut publisher, "camera", 0..80, 100_000).await?;
    let mut acknowledgements = Vec::new();
    let mut received = 0_u32;
    for round in 0..100 {
        publish_all(&mut publisher, "meter", round..round + 1, 100).await?;
        receive_all(&mut other, round..round + 1).await?;
        silent.send(&[Packet::PingReq]).await?;
        while let Packet::Publish(publish) = next(&mut silent).await? {
            let id = publish.packet_id.context("no packet identifier")?;
            acknowledgements.push(Packet::PubAck(Ack::new(id, ReasonCode::Success)));
            received += 1;
        }
    }
    ensure!(received <= 16, "{received} messages of 100 kB are in flight");
    wait_for_memory(&fleet, f64::from(received) * 100_000.0).await?;
    silent.send(&acknowledgements).await?;
    receive_all(&mut silent, received..80).await?;
    wait_for_empty_queues(&fleet).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_pages_count_towards_the_node_limit() -> Result<()> {
    let fleet = fleet(Vec::new()).await?;
    let mut publisher = persistent_subscriber(&fleet, "unused", 1).await?;
    for n in 0..20 {
        let message = publish(&format!("state/{n}"), QoS::AtLeastOnce, 1, vec![0; 5_000].into())?;
        publisher.send(&[Packet::Publish(Publish { retain: true, ..message })]).await?;
        next(&mut publisher).await?;
    }
    let silent = persistent_subscriber(&fleet, "state/+", 1).await?;
    wait_for_memory(&fleet, 100_000.0).await?;
    drop(silent);
    wait_for_empty_queues(&fleet).await
}
