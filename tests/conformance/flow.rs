//! Flow control and limits: Receive Maximum, Maximum Packet Size, topic aliases and message expiry.

use std::collections::BTreeMap;
use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Packet, PacketId, Publish, PublishProperties, QoS, ReasonCode, Topic, TopicAlias, Version};

use crate::context::{TestCaseContext, expiring, message, message_at};
use crate::deliver::limited_subscriber;
use crate::malformed::expect_disconnect;
use crate::timers::before_expiry;
use crate::wire::{frame, properties, text};

crate::cases!(
    the_clients_receive_maximum,
    the_brokers_receive_maximum,
    older_versions_have_no_receive_maximum,
    the_clients_maximum_packet_size,
    inbound_topic_aliases,
    undefined_topic_aliases,
    aliases_end_with_the_connection,
    outbound_topic_aliases,
    the_expiry_interval_is_forwarded,
    the_expiry_interval_is_reduced_by_the_time_queued,
    a_message_that_expires_before_it_is_sent,
    an_in_flight_exchange_outlives_the_expiry,
);

const V5: Version = Version::V5;

async fn the_clients_receive_maximum(context: TestCaseContext) -> Result<()> {
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let topic = context.topic("t");
        let mut subscriber = limited_subscriber(&context, V5, &topic, 3).await?;
        let mut publisher = context.on_last_node().client(V5).await?;
        for payload in ["1", "2", "3", "4", "5"] {
            publisher.publish(message_at(&topic, payload, qos)).await?;
        }
        let mut held = Vec::new();
        for _ in 0..3 {
            held.push(subscriber.delivery().await?);
        }
        subscriber.expect_quiet().await?;
        // QoS 0 messages and all other packets are unaffected.
        publisher.publish(message(&topic, "0")).await?;
        subscriber.take("0").await?;
        let filter = context.topic("other");
        subscriber.subscribe_at(&filter, QoS::AtMostOnce).await?;
        subscriber.publish(message_at("nobody", "x", QoS::ExactlyOnce)).await?;
        for (got, freed) in held.iter().zip(["4", "5"]) {
            subscriber.acknowledge(got).await?;
            subscriber.take(freed).await?;
        }
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn the_brokers_receive_maximum(context: TestCaseContext) -> Result<()> {
    for qos in [1, 2] {
        let (mut client, ack) = context.join(&context.connect(V5)).await?;
        let quota = ack.properties.receive_max.map_or(u16::MAX, NonZeroU16::get);
        ensure!(quota < 4096, "Receive Maximum {quota} is too large for this test");
        let publish = |id: u16| frame(0x30 | qos << 1, &[&text("nobody"), &id.to_be_bytes(), &[0], b"x"]);
        if qos == 1 {
            // Each message is acknowledged on arrival, so any number can be sent one at a time.
            for id in 1..=quota + 10 {
                client.send(publish(id)).await?;
                client.packet().await?;
            }
            client.expect_quiet().await?;
            continue;
        }
        client.send((1..=quota).flat_map(publish).collect::<Vec<u8>>()).await?;
        for _ in 1..=quota {
            client.packet().await?;
        }
        // The quota is used up. Retransmissions and packets other than a QoS 1 or 2 PUBLISH are still
        // accepted.
        client.expect_quiet().await?;
        client.send(frame(0x3C, &[&text("nobody"), &[0, 1], &[0], b"x"])).await?;
        client.expect(frame(0x50, &[&[0, 1]])).await?;
        client.publish(message("nobody", "x")).await?;
        client.send(publish(quota + 1)).await?;
        client.disconnected(ReasonCode::ReceiveMaximumExceeded).await?;
    }
    Ok(())
}

async fn older_versions_have_no_receive_maximum(context: TestCaseContext) -> Result<()> {
    let mut client = context.client(Version::V311).await?;
    let ids = 1..=600_u16;
    let publish = |id: u16| frame(0x34, &[&text("nobody"), &id.to_be_bytes(), b"x"]);
    client.send(ids.clone().flat_map(publish).collect::<Vec<u8>>()).await?;
    for id in ids {
        client.expect(frame(0x50, &[&id.to_be_bytes()])).await?;
    }
    client.expect_quiet().await
}

async fn the_clients_maximum_packet_size(context: TestCaseContext) -> Result<()> {
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let topic = context.topic("t");
        let mut connect = context.connect(V5);
        connect.properties.packet_size_max = NonZeroU32::new(200);
        connect.properties.receive_max = NonZeroU16::new(1);
        let mut subscriber = context.join(&connect).await?.0;
        subscriber.subscribe_at(&topic, qos).await?;
        let mut publisher = context.on_last_node().client(V5).await?;
        // Fixed header, topic, identifier, properties.
        let others = 3 + 2 + topic.len() + if qos == QoS::AtMostOnce { 0 } else { 2 } + 1;
        let fits = "x".repeat(200 - others);
        for payload in [format!("{fits}y"), fits.clone(), "x".repeat(10_000), "last".to_owned()] {
            publisher.publish(message_at(&topic, &payload, qos)).await?;
        }
        // An oversized message is discarded as if it had been delivered, and uses no quota.
        subscriber.take(&fits).await?;
        subscriber.take("last").await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

fn aliased(topic: &str, payload: &str, alias: u16) -> Publish {
    let properties =
        PublishProperties { topic_alias: TopicAlias::new(alias), ..PublishProperties::default() };
    let topic = if topic.is_empty() { Topic::unnamed() } else { topic.parse().expect("a topic") };
    Publish { topic, properties, ..message("unused", payload) }
}

async fn inbound_topic_aliases(context: TestCaseContext) -> Result<()> {
    let (mut publisher, ack) = context.on_last_node().join(&context.connect(V5)).await?;
    let maximum = ack.properties.topic_alias_max;
    ensure!(maximum > 0, "the broker accepts no aliases: {ack:?}");
    let one = context.topic("one");
    let two = context.topic("two");
    let mut subscriber = context.subscriber(V5, &one, QoS::ExactlyOnce).await?;
    subscriber.subscribe_at(&two, QoS::ExactlyOnce).await?;
    for alias in 1..=maximum {
        publisher.publish(aliased(&one, "named", alias)).await?;
        let got = subscriber.take("named").await?;
        ensure!(
            got.topic.as_str() == one && got.properties.topic_alias.is_none(),
            subscriber.failed("expected the topic without an alias")
        );
        publisher.publish(aliased("", "by alias", alias)).await?;
        ensure!(subscriber.take("by alias").await?.topic.as_str() == one, subscriber.failed("wrong topic"));
    }
    // Remap the alias to another topic. The mapping applies at every QoS.
    publisher.publish(Publish { qos: QoS::AtLeastOnce, ..aliased(&two, "moved", 1) }).await?;
    subscriber.take("moved").await?;
    publisher.publish(Publish { qos: QoS::ExactlyOnce, ..aliased("", "there", 1) }).await?;
    ensure!(subscriber.take("there").await?.topic.as_str() == two, subscriber.failed("not remapped"));
    publisher.publish(aliased("", "here", maximum)).await?;
    ensure!(subscriber.take("here").await?.topic.as_str() == one, subscriber.failed("wrong topic"));
    let beyond = aliased(&one, "x", maximum + 1);
    publisher.send_packet(&Packet::Publish(beyond)).await?;
    publisher.disconnected(ReasonCode::TopicAliasInvalid).await
}

async fn undefined_topic_aliases(context: TestCaseContext) -> Result<()> {
    let nameless = |alias: u8| frame(0x30, &[&text(""), &properties(&[&[0x23, 0, alias]]), b"x"]);
    expect_disconnect(&context, V5, &nameless(1), ReasonCode::ProtocolError).await?;
    expect_disconnect(&context, V5, &nameless(0), ReasonCode::TopicAliasInvalid).await
}

async fn aliases_end_with_the_connection(context: TestCaseContext) -> Result<()> {
    let connect = context.connect(V5);
    let mut first = context.join(&connect).await?.0;
    first.publish(aliased(&context.topic("t"), "x", 1)).await?;
    let mut second = context.join(&connect).await?.0;
    second.send_packet(&Packet::Publish(aliased("", "x", 1))).await?;
    second.disconnected(ReasonCode::ProtocolError).await
}

/// The broker uses no alias above the client's maximum, and no alias at all if the client sets no maximum.
/// Each alias maps to the topic that it was first sent with.
async fn outbound_topic_aliases(context: TestCaseContext) -> Result<()> {
    for maximum in [0, 1, 3, 10] {
        let topic = context.topic("t");
        let mut connect = context.connect(V5);
        connect.properties.topic_alias_max = maximum;
        let mut subscriber = context.join(&connect).await?.0;
        subscriber.subscribe_at(&format!("{topic}/#"), QoS::AtLeastOnce).await?;
        let mut publisher = context.on_last_node().client(V5).await?;
        let mut known = BTreeMap::new();
        for n in (0..5).chain(0..5) {
            let name = format!("{topic}/{n}");
            publisher.publish(message_at(&name, "x", QoS::AtLeastOnce)).await?;
            let got = subscriber.take("x").await?;
            let alias = got.properties.topic_alias.map_or(0, TopicAlias::get);
            ensure!(alias <= maximum, subscriber.failed("an alias above the client's maximum"));
            if alias > 0 && !got.topic.is_empty() {
                known.insert(alias, got.topic.clone());
            }
            let meant = if got.topic.is_empty() { known.get(&alias) } else { Some(&got.topic) };
            ensure!(meant.is_some_and(|meant| meant.as_str() == name), subscriber.failed("wrong topic"));
        }
    }
    Ok(())
}

async fn the_expiry_interval_is_forwarded(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut subscriber = context.subscriber(V5, &topic, QoS::ExactlyOnce).await?;
    let mut publisher = context.on_last_node().client(V5).await?;
    for expiry_s in [1000, u32::MAX] {
        publisher.publish(expiring(&topic, "x", QoS::AtLeastOnce, expiry_s)).await?;
        let left = subscriber.take("x").await?.properties.expiry_s.context("no expiry")?;
        ensure!((expiry_s - 60..=expiry_s).contains(&left), subscriber.failed("wrong remaining expiry"));
    }
    publisher.publish(message(&topic, "y")).await?;
    ensure!(
        subscriber.take("y").await?.properties.expiry_s.is_none(),
        subscriber.failed("unexpected Message Expiry Interval")
    );
    Ok(())
}

async fn the_expiry_interval_is_reduced_by_the_time_queued(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut subscriber = limited_subscriber(&context, V5, &topic, 1).await?;
    let mut publisher = context.on_last_node().client(V5).await?;
    publisher.publish(message_at(&topic, "first", QoS::AtLeastOnce)).await?;
    publisher.publish(expiring(&topic, "second", QoS::AtLeastOnce, 100)).await?;
    let first = subscriber.delivery().await?;
    subscriber.settled().await?;
    tokio::time::sleep(Duration::from_millis(2_200)).await;
    subscriber.acknowledge(&first).await?;
    let left = subscriber.take("second").await?.properties.expiry_s.context("no expiry")?;
    ensure!((1..=98).contains(&left), subscriber.failed("expected the expiry to be reduced by 2 s"));
    Ok(())
}

async fn a_message_that_expires_before_it_is_sent(context: TestCaseContext) -> Result<()> {
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let topic = context.topic("t");
        let mut subscriber = limited_subscriber(&context, V5, &topic, 1).await?;
        let mut publisher = context.on_last_node().client(V5).await?;
        publisher.publish(message_at(&topic, "first", qos)).await?;
        publisher.publish(expiring(&topic, "late", qos, 1)).await?;
        publisher.publish(expiring(&topic, "last", qos, 100)).await?;
        let first = subscriber.delivery().await?;
        subscriber.settled().await?;
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        subscriber.acknowledge(&first).await?;
        subscriber.take("last").await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

/// Once PUBLISH has been sent, expiry does not abort the exchange in either direction.
async fn an_in_flight_exchange_outlives_the_expiry(context: TestCaseContext) -> Result<()> {
    let context = &context;
    let ((mut publisher, mut subscriber, got), interval) = before_expiry(|interval_s| async move {
        let topic = context.topic("t");
        let mut subscriber = context.subscriber(V5, &topic, QoS::ExactlyOnce).await?;
        let mut publisher = context.on_last_node().client(V5).await?;
        let id = PacketId::new(5);
        let publish = Publish { packet_id: id, ..expiring(&topic, "x", QoS::ExactlyOnce, interval_s.into()) };
        publisher.send_packet(&Packet::Publish(publish)).await?;
        publisher.expect([0x50, 2, 0, 5]).await?;
        let got = subscriber.delivery().await?;
        Ok((publisher, subscriber, got))
    })
    .await?;
    tokio::time::sleep(interval + Duration::from_millis(1_500)).await;
    publisher.send([0x62, 2, 0, 5]).await?;
    publisher.expect([0x70, 2, 0, 5]).await?;
    subscriber.acknowledge(&got).await?;
    subscriber.expect_quiet().await
}
