//! SUBSCRIBE and SUBACK, and delivery to overlapping subscriptions.

use anyhow::{Result, ensure};
use revoq_mqtt::{Packet, QoS, ReasonCode, SubAck, SubscribeOptions, SubscriptionId, Version};
use revoq_tests::packets;
use revoq_tests::raw::RawMqttClient;

use crate::context::{QOS, STANDARD_VERSIONS, TestCaseContext, message, message_at};
use crate::malformed::expect_disconnect;
use crate::wire::{frame, no_properties, publish, subscribe, text};

crate::cases!(
    suback_has_the_identifier_of_subscribe,
    suback_codes_follow_the_order_of_the_filters,
    delivery_uses_the_lower_qos,
    a_rejected_filter_gets_a_failure_code,
    the_same_filter_replaces_the_subscription,
    replacing_a_subscription_loses_no_messages,
    overlapping_subscriptions_deliver_one_copy,
    subscription_identifiers,
    no_local,
    no_local_with_a_shared_subscription,
    a_long_filter,
);

async fn suback_has_the_identifier_of_subscribe(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut client = context.client(version).await?;
        for id in [1_u16, 2, 0x1234, 0xFFFF] {
            for qos in 0..=2 {
                client
                    .send(frame(0x82, &[&id.to_be_bytes(), no_properties(version), &text(&topic), &[qos]]))
                    .await?;
                client.expect(frame(0x90, &[&id.to_be_bytes(), no_properties(version), &[qos]])).await?;
            }
        }
        client.expect_quiet().await?;
    }
    Ok(())
}

async fn suback_codes_follow_the_order_of_the_filters(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let deep = vec!["x"; 200].join("/");
        let filters =
            [(format!("{topic}/a"), 2), (deep, 1), (format!("{topic}/b/+"), 0), (format!("{topic}/c/#"), 1)];
        let fields: Vec<u8> =
            filters.iter().flat_map(|(filter, qos)| [text(filter), vec![*qos]].concat()).collect();
        let mut client = context.client(version).await?;
        client.send(frame(0x82, &[&[0, 9], no_properties(version), &fields])).await?;
        let refusal = if version.is_v5() { 0x8F } else { 0x80 };
        client.expect(frame(0x90, &[&[0, 9], no_properties(version), &[2, refusal, 0, 1]])).await?;
        client.expect_quiet().await?;
        // Each accepted subscription is active.
        let mut publisher = context.on_last_node().client(version).await?;
        for (name, granted) in
            [("a", QoS::ExactlyOnce), ("b/1", QoS::AtMostOnce), ("c/1/2", QoS::AtLeastOnce)]
        {
            publisher.publish(message_at(&format!("{topic}/{name}"), name, QoS::ExactlyOnce)).await?;
            let got = client.take(name).await?;
            ensure!(got.qos == granted, client.failed("expected the granted QoS"));
        }
    }
    Ok(())
}

async fn delivery_uses_the_lower_qos(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        for granted in QOS {
            let topic = context.topic("t");
            let mut subscriber = context.subscriber(version, &topic, granted).await?;
            let mut publisher = context.on_last_node().client(version).await?;
            for published in QOS {
                publisher.publish(message_at(&topic, "x", published)).await?;
                let got = subscriber.take("x").await?;
                ensure!(got.qos == published.min(granted), subscriber.failed("expected the lower QoS"));
                subscriber.expect_quiet().await?;
            }
        }
    }
    Ok(())
}

/// A filter with too many levels is rejected in SUBACK, and the connection stays open.
async fn a_rejected_filter_gets_a_failure_code(context: TestCaseContext) -> Result<()> {
    let deep = vec!["x"; 200].join("/");
    for (version, code) in [(Version::V311, 0x80), (Version::V5, 0x8F)] {
        let mut client = context.client(version).await?;
        client.send(subscribe(version, &deep, 1)).await?;
        client.expect(frame(0x90, &[&[0, 1], no_properties(version), &[code]])).await?;
        client.expect_quiet().await?;
    }
    Ok(())
}

async fn the_same_filter_replaces_the_subscription(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut subscriber = context.client(version).await?;
        let mut publisher = context.on_last_node().client(version).await?;
        for qos in [QoS::ExactlyOnce, QoS::AtMostOnce, QoS::AtLeastOnce] {
            subscriber.subscribe_at(&topic, qos).await?;
            publisher.publish(message_at(&topic, "x", QoS::ExactlyOnce)).await?;
            ensure!(subscriber.take("x").await?.qos == qos, subscriber.failed("expected the new QoS"));
            subscriber.expect_quiet().await?;
        }
    }
    // The subscription's options and identifier are all replaced.
    let topic = context.topic("t");
    let mut client = context.client(Version::V5).await?;
    let options = SubscribeOptions { no_local: true, ..SubscribeOptions::default() };
    client.subscribe_as(SubscriptionId::new(7), &topic, options).await?;
    client.publish(message(&topic, "x")).await?;
    client.subscribe(&topic, SubscribeOptions::default()).await?;
    client.send(publish(Version::V5, &topic, "x")).await?;
    client.expect(publish(Version::V5, &topic, "x")).await
}

async fn replacing_a_subscription_loses_no_messages(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut subscriber = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
        let mut publisher = context.on_last_node().client(version).await?;
        let burst = async {
            for n in 0..200 {
                publisher.publish(message_at(&topic, &n.to_string(), QoS::AtLeastOnce)).await?;
            }
            Ok::<_, anyhow::Error>(())
        };
        let read = async {
            let mut next = 0;
            let mut asked = 0_u16;
            while next < 200 {
                if asked < 50 {
                    asked += 1;
                    let id = asked.to_be_bytes();
                    subscriber.send(frame(0x82, &[&id, no_properties(version), &text(&topic), &[0]])).await?;
                }
                match subscriber.packet().await? {
                    Packet::SubAck(_) => {}
                    Packet::Publish(publish) if publish.payload == next.to_string().as_bytes() => next += 1,
                    _ => return Err(subscriber.failed(&format!("{next} was expected"))),
                }
            }
            Ok(())
        };
        let (published, got) = tokio::join!(burst, read);
        published.and(got)?;
    }
    Ok(())
}

async fn overlapping_subscriptions_deliver_one_copy(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut subscriber = context.client(version).await?;
        subscriber.subscribe_at(&format!("{topic}/#"), QoS::AtMostOnce).await?;
        subscriber.subscribe_at(&format!("{topic}/+"), QoS::ExactlyOnce).await?;
        subscriber.subscribe_at(&format!("{topic}/a"), QoS::AtLeastOnce).await?;
        let mut publisher = context.on_last_node().client(version).await?;
        for published in QOS {
            publisher.publish(message_at(&format!("{topic}/a"), "x", published)).await?;
            // The highest granted QoS applies, which is QoS 2.
            ensure!(subscriber.take("x").await?.qos == published, subscriber.failed("QoS was downgraded"));
            subscriber.expect_quiet().await?;
        }
    }
    Ok(())
}

async fn identifiers(client: &mut RawMqttClient, payload: &str) -> Result<Vec<u32>> {
    let got = client.take(payload).await?;
    let mut ids: Vec<u32> = got.properties.subscription_ids.iter().map(|id| id.get()).collect();
    ids.sort_unstable();
    Ok(ids)
}

async fn subscription_identifiers(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut client = context.client(Version::V5).await?;
    let largest = 268_435_455;
    for (id, filter) in [(1, "a"), (128, "+"), (largest, "#"), (1, "b")] {
        let filter = format!("{topic}/{filter}");
        client.subscribe_as(SubscriptionId::new(id), &filter, SubscribeOptions::default()).await?;
    }
    client.subscribe_at(&format!("{topic}/a/#"), QoS::AtMostOnce).await?;
    let mut publisher = context.on_last_node().client(Version::V5).await?;
    publisher.publish(message(&format!("{topic}/a"), "x")).await?;
    ensure!(identifiers(&mut client, "x").await? == [1, 128, largest], client.failed("expected 3 ids"));
    publisher.publish(message(&format!("{topic}/c"), "x")).await?;
    ensure!(identifiers(&mut client, "x").await? == [128, largest], client.failed("expected 2 ids"));
    publisher.publish(message(&format!("{topic}/c/d"), "x")).await?;
    ensure!(identifiers(&mut client, "x").await? == [largest], client.failed("expected 1 id"));
    client.expect_quiet().await?;
    // Subscribing again without an identifier removes the identifier.
    client.subscribe_at(&format!("{topic}/#"), QoS::AtMostOnce).await?;
    publisher.publish(message(&format!("{topic}/c/d"), "x")).await?;
    ensure!(identifiers(&mut client, "x").await?.is_empty(), client.failed("expected no ids"));
    Ok(())
}

async fn no_local(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let own = SubscribeOptions { no_local: true, qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
    let mut one = context.client(Version::V5).await?;
    let mut two = context.on_last_node().client(Version::V5).await?;
    one.subscribe(&topic, own).await?;
    two.subscribe(&topic, own).await?;
    one.publish(message_at(&topic, "of one", QoS::AtLeastOnce)).await?;
    two.take("of one").await?;
    one.expect_quiet().await?;
    two.publish(message(&topic, "of two")).await?;
    one.take("of two").await?;
    two.expect_quiet().await?;
    // Another subscription without the option still matches.
    one.subscribe_at(&format!("{topic}/#"), QoS::AtMostOnce).await?;
    one.send(publish(Version::V5, &topic, "x")).await?;
    one.expect(publish(Version::V5, &topic, "x")).await
}

async fn no_local_with_a_shared_subscription(context: TestCaseContext) -> Result<()> {
    let bytes = subscribe(Version::V5, "$share/group/a", 0x04);
    expect_disconnect(&context, Version::V5, &bytes, ReasonCode::ProtocolError).await
}

/// Filters and topics of the maximum length, 65,535 bytes, work like any other.
async fn a_long_filter(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let mut long = context.topic("t");
        long.push_str(&"x".repeat(65_535 - long.len()));
        let mut client = context.client(version).await?;
        let packet_id = client.next_id();
        client.send_packet(&packets::subscribe(packet_id, [&long], QoS::AtMostOnce)?).await?;
        let reasons = vec![ReasonCode::Success];
        client
            .expect_packet(&Packet::SubAck(SubAck { packet_id, reasons, properties: Default::default() }))
            .await?;
        client.send(publish(version, &long, "x")).await?;
        client.expect(publish(version, &long, "x")).await?;
    }
    Ok(())
}
