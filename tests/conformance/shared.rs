//! Shared subscriptions (MQTT 5.0 section 4.8.2).

use std::num::NonZeroU16;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Packet, PacketId, Publish, QoS, ReasonCode, SubscribeOptions, SubscriptionId, Version};
use revoq_tests::raw::RawMqttClient;

use crate::context::{QOS, TestCaseContext, message, message_at};
use crate::malformed::expect_disconnect;
use crate::wire::{frame, subscribe, text, unsubscribe};

crate::cases!(
    share_names_and_filters,
    each_message_goes_to_one_member,
    each_group_gets_its_own_copy,
    each_member_has_its_own_qos,
    a_member_gets_its_subscription_identifier,
    a_rejected_message_is_not_reassigned,
    shared_and_non_shared_subscriptions_each_deliver,
    after_unsubscribe,
    an_in_flight_qos_2_message_is_not_reassigned,
);

const V5: Version = Version::V5;

async fn share_names_and_filters(context: TestCaseContext) -> Result<()> {
    let wrong =
        ["$share/", "$share/group", "$share/group/", "$share//a", "$share/a+/b", "$share/#/b", "$share/+/b"];
    for filter in wrong {
        let result =
            expect_disconnect(&context, V5, &subscribe(V5, filter, 0), ReasonCode::TopicFilterInvalid).await;
        result.with_context(|| filter.to_owned())?;
        expect_disconnect(&context, V5, &unsubscribe(V5, filter), ReasonCode::TopicFilterInvalid).await?;
    }
    let topic = context.topic("t");
    let mut client = context.client(V5).await?;
    for filter in
        [format!("$share/g/{topic}"), format!("$share/g h/{topic}/#"), format!("$share/\u{e4}/+/{topic}")]
    {
        client.subscribe_at(&filter, QoS::AtMostOnce).await?;
    }
    Ok(())
}

/// Returns the messages that were routed to `member` before this call. Does not acknowledge them.
async fn routed(member: &mut RawMqttClient) -> Result<Vec<Publish>> {
    member.settled().await?;
    let mut messages = Vec::new();
    // A connection takes its messages before it reads its socket, so the first PINGRESP may overtake a message
    // that was routed in between. The second cannot.
    for _ in 0..2 {
        member.send([0xC0, 0]).await?;
        loop {
            match member.packet().await? {
                Packet::Publish(publish) => messages.push(publish),
                Packet::PingResp => break,
                _ => return Err(member.failed("PUBLISH or PINGRESP was expected")),
            }
        }
    }
    Ok(messages)
}

/// Returns how many messages each member received, and checks that the total is `count`.
async fn counts(members: &mut [RawMqttClient], count: usize) -> Result<Vec<usize>> {
    let mut got = Vec::new();
    for member in members.iter_mut() {
        let messages = routed(member).await?;
        for publish in &messages {
            member.acknowledge(publish).await?;
        }
        got.push(messages.len());
    }
    ensure!(got.iter().sum::<usize>() == count, "received {got:?}, expected {count} in total");
    Ok(got)
}

async fn members(context: &TestCaseContext, filter: &str, count: usize) -> Result<Vec<RawMqttClient>> {
    let mut members = Vec::new();
    for _ in 0..count {
        members.push(context.subscriber(V5, filter, QoS::AtLeastOnce).await?);
    }
    Ok(members)
}

async fn each_message_goes_to_one_member(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut group = members(&context, &format!("$share/g/{topic}"), 3).await?;
    let mut publisher = context.on_last_node().client(V5).await?;
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
        for _ in 0..30 {
            publisher.publish(message_at(&topic, "x", qos)).await?;
        }
        let got = counts(&mut group, 30).await?;
        ensure!(got.iter().all(|count| *count > 0), "a member received nothing: {got:?}");
    }
    Ok(())
}

async fn each_group_gets_its_own_copy(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut one = members(&context, &format!("$share/one/{topic}"), 2).await?;
    let mut two = members(&context, &format!("$share/two/{topic}"), 2).await?;
    let mut wild = members(&context, &format!("$share/one/{topic}/#"), 1).await?;
    let mut alone = context.subscriber(V5, &topic, QoS::AtLeastOnce).await?;
    let mut publisher = context.on_last_node().client(V5).await?;
    for _ in 0..10 {
        publisher.publish(message(&topic, "x")).await?;
        alone.take("x").await?;
    }
    for group in [&mut one, &mut two, &mut wild] {
        counts(group, 10).await?;
    }
    Ok(())
}

async fn each_member_has_its_own_qos(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut group = Vec::new();
    for qos in QOS {
        group.push((qos, context.subscriber(V5, &format!("$share/g/{topic}"), qos).await?));
    }
    let mut publisher = context.on_last_node().client(V5).await?;
    for _ in 0..12 {
        publisher.publish(message_at(&topic, "x", QoS::ExactlyOnce)).await?;
    }
    let mut all = 0;
    for (granted, member) in &mut group {
        for publish in routed(member).await? {
            ensure!(publish.qos == *granted, member.failed("expected the granted QoS"));
            all += 1;
        }
    }
    ensure!(all == 12, "received {all} messages, expected 12");
    Ok(())
}

async fn a_member_gets_its_subscription_identifier(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut member = context.client(V5).await?;
    let id = SubscriptionId::new(9);
    member.subscribe_as(id, &format!("$share/g/{topic}"), SubscribeOptions::default()).await?;
    context.on_last_node().client(V5).await?.publish(message(&topic, "x")).await?;
    let got = member.take("x").await?;
    ensure!(
        got.properties.subscription_ids == id.into_iter().collect::<Vec<_>>(),
        member.failed("expected the subscription identifier")
    );
    Ok(())
}

/// A rejected message is discarded, not sent to another member.
async fn a_rejected_message_is_not_reassigned(context: TestCaseContext) -> Result<()> {
    for (qos, ack) in [(QoS::AtLeastOnce, 0x40), (QoS::ExactlyOnce, 0x50)] {
        let topic = context.topic("t");
        let filter = format!("$share/g/{topic}");
        let mut connect = context.connect(V5);
        connect.properties.receive_max = NonZeroU16::new(5);
        let mut first = context.join(&connect).await?.0;
        first.subscribe_at(&filter, qos).await?;
        context.on_last_node().client(V5).await?.publish(message_at(&topic, "x", qos)).await?;
        let got = first.delivery().await?;
        // A member that joins now would be a candidate for redelivery.
        let mut second = context.subscriber(V5, &filter, qos).await?;
        let id = got.packet_id.map_or(0, PacketId::get).to_be_bytes();
        first.send(frame(ack, &[&id, &[0x80]])).await?;
        first.expect_quiet().await?;
        second.expect_quiet().await?;
    }
    Ok(())
}

/// A shared and a non-shared subscription are independent, so each delivers a copy.
async fn shared_and_non_shared_subscriptions_each_deliver(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut client = context.client(V5).await?;
    client.subscribe_at(&format!("$share/g/{topic}"), QoS::AtMostOnce).await?;
    client.subscribe_at(&topic, QoS::AtMostOnce).await?;
    context.on_last_node().client(V5).await?.publish(message(&topic, "x")).await?;
    client.take("x").await?;
    client.take("x").await?;
    client.expect_quiet().await
}

async fn after_unsubscribe(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let filter = format!("$share/g/{topic}");
    let mut group = members(&context, &filter, 2).await?;
    group[0].send(frame(0xA2, &[&[0, 1], &[0], &text(&topic), &text(&filter)])).await?;
    group[0].expect([0xB0, 5, 0, 1, 0, 0x11, 0]).await?;
    let mut publisher = context.on_last_node().client(V5).await?;
    for _ in 0..6 {
        publisher.publish(message(&topic, "x")).await?;
    }
    ensure!(counts(&mut group, 6).await? == [0, 6], "only the remaining member must get messages");
    Ok(())
}

/// A QoS 2 message in flight is not sent to another member when the receiving session ends.
async fn an_in_flight_qos_2_message_is_not_reassigned(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let filter = format!("$share/g/{topic}");
    let connect = context.connect(V5);
    let mut first = context.join(&connect).await?.0;
    first.subscribe_at(&filter, QoS::ExactlyOnce).await?;
    let mut publisher = context.on_last_node().client(V5).await?;
    publisher.publish(message_at(&topic, "x", QoS::ExactlyOnce)).await?;
    first.delivery().await?;
    let mut second = context.subscriber(V5, &filter, QoS::ExactlyOnce).await?;
    first.drop_connection().await;
    // Reconnect the same client with a clean start, so that its previous session has ended.
    context.join(&connect).await?.0.expect_quiet().await?;
    second.expect_quiet().await?;
    publisher.publish(message_at(&topic, "next", QoS::ExactlyOnce)).await?;
    second.take("next").await?;
    second.expect_quiet().await
}
