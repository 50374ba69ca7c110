//! SUBSCRIBE on one node races with PUBLISH on another. Every message sent after SUBACK must arrive.

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, bail, ensure};
use revoq_mqtt::{Packet, PacketId, QoS, Unsubscribe, UserProperties};
use revoq_tests::{MqttTestClient, is_long, packets};
use tokio::task::JoinSet;

use super::{MeshFixture, NODES, message, publish};

/// The number of concurrent subscriber and publisher pairs.
const LANES: usize = 8;

/// The filter for a round, in turn: the exact topic, a wildcard, a wildcard that other lanes also use, and a
/// shared subscription with one member.
fn filter(lane: usize, round: usize) -> String {
    match round % 4 {
        0 => format!("race/{lane}"),
        1 => format!("race/{lane}/#"),
        2 => "race/+".to_owned(),
        _ => format!("$share/alone/race/{lane}"),
    }
}

/// Publishes increasing numbers forever, each after the previous one is acknowledged. `sent` is the highest
/// number that may have been sent.
async fn count_up(mut publisher: MqttTestClient, topic: &str, sent: &AtomicUsize) -> Result<()> {
    loop {
        let number = sent.fetch_add(1, Ordering::SeqCst) + 1;
        publish(&mut publisher, &message(topic, number.to_string(), QoS::AtLeastOnce)?).await?;
    }
}

/// Sends SUBSCRIBE or UNSUBSCRIBE and waits for the acknowledgement, skipping any PUBLISH packets.
async fn send_and_await_ack(client: &mut MqttTestClient, packet: &Packet) -> Result<()> {
    client.send(packet).await?;
    loop {
        match client.receive().await? {
            Packet::SubAck(_) | Packet::UnsubAck(_) => return Ok(()),
            Packet::Publish(_) => {}
            other => bail!("expected SUBACK or UNSUBACK, got {other:?}"),
        }
    }
}

async fn subscribe(client: &mut MqttTestClient, filter: &str) -> Result<()> {
    // At QoS 0, so that nothing needs to be acknowledged.
    send_and_await_ack(client, &packets::subscribe(PacketId::FIRST, [filter], QoS::AtMostOnce)?).await
}

async fn unsubscribe(client: &mut MqttTestClient, filter: &str) -> Result<()> {
    let packet_id = PacketId::FIRST;
    let user_properties = UserProperties::default();
    let unsubscribe = Unsubscribe { packet_id, user_properties, filters: vec![filter.parse()?] };
    send_and_await_ack(client, &Packet::Unsubscribe(unsubscribe)).await
}

/// Subscribes repeatedly while the publisher counts. The first number sent after SUBACK must arrive, and no
/// higher number may arrive before it.
async fn subscribe_repeatedly(
    mut subscriber: MqttTestClient,
    lane: usize,
    topic: &str,
    sent: &AtomicUsize,
) -> Result<()> {
    for round in 0..if is_long() { 1_250 } else { 60 } {
        let filter = filter(lane, round);
        subscribe(&mut subscriber, &filter).await?;
        let due = sent.load(Ordering::SeqCst) + 1;
        loop {
            let received = subscriber.next_message().await;
            let received = received.with_context(|| format!("{filter}, round {round}: {due} is missing"))?;
            if received.topic.as_str() != topic {
                continue;
            }
            let number: usize = std::str::from_utf8(&received.payload)?.parse()?;
            ensure!(number <= due, "{filter}, round {round}: {number} arrived before {due}");
            if number == due {
                break;
            }
        }
        unsubscribe(&mut subscriber, &filter).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_published_after_suback_arrive_from_every_node() -> Result<()> {
    let fixture = MeshFixture::start().await?;
    let mut lanes = JoinSet::new();
    for lane in 0..LANES {
        let subscriber = fixture.client(lane % NODES, &format!("sub-{lane}")).await?;
        let publisher = fixture.client((lane + 1) % NODES, &format!("pub-{lane}")).await?;
        lanes.spawn(async move {
            let topic = format!("race/{lane}");
            let sent = AtomicUsize::new(0);
            tokio::select! {
                stopped = count_up(publisher, &topic, &sent) => stopped,
                caught = subscribe_repeatedly(subscriber, lane, &topic, &sent) => caught,
            }
        });
    }
    while let Some(lane) = lanes.join_next().await {
        lane??;
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
