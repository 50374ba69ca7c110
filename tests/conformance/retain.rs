//! Retained messages: storage, delivery and the RETAIN flag.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{
    Publish, PublishProperties, QoS, RetainHandling, SubscribeOptions, SubscriptionId, Version,
};
use revoq_tests::raw::RawMqttClient;

use crate::context::{QOS, STANDARD_VERSIONS, TestCaseContext, message, message_at};
use crate::timers::before_expiry;
use crate::wire::{frame, no_properties, properties, text, user_property};

crate::cases!(
    the_last_message_of_each_topic,
    the_qos_is_stored,
    a_qos_0_message_replaces_the_retained_one,
    an_empty_message_clears_the_retained_one,
    a_message_without_retain_changes_nothing,
    a_retained_message_outlives_its_publisher,
    an_established_subscription_sees_no_flag,
    retain_as_published,
    retain_handling_send,
    retain_handling_send_if_new,
    retain_handling_do_not_send,
    resubscribing_resends_retained_messages,
    shared_subscriptions_get_no_retained_messages,
    properties_are_retained_unchanged,
    a_retained_message_expires,
);

fn retained(topic: &str, payload: &str) -> Publish {
    Publish { retain: true, ..message_at(topic, payload, QoS::AtLeastOnce) }
}

async fn publisher_of(
    context: &TestCaseContext,
    version: Version,
    topic: &str,
    payload: &str,
) -> Result<RawMqttClient> {
    let mut publisher = context.client(version).await?;
    publisher.publish(retained(topic, payload)).await?;
    Ok(publisher)
}

/// Returns once the message is stored. At QoS 0, only the acknowledgement of a later retained message shows that.
async fn store(publisher: &mut RawMqttClient, topic: &str, payload: &str, qos: QoS) -> Result<()> {
    publisher.publish(Publish { retain: true, ..message_at(topic, payload, qos) }).await?;
    publisher.publish(retained(&format!("{topic}/later"), "")).await
}

fn options(retain_handling: RetainHandling) -> SubscribeOptions {
    SubscribeOptions { qos: QoS::ExactlyOnce, retain_handling, ..SubscribeOptions::default() }
}

/// Takes the next message and checks that its RETAIN flag is set.
async fn take_retained(subscriber: &mut RawMqttClient, payload: &str) -> Result<Publish> {
    let got = subscriber.take(payload).await?;
    ensure!(got.retain && !got.dup, subscriber.failed("expected RETAIN without DUP"));
    Ok(got)
}

async fn the_last_message_of_each_topic(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut publisher = context.client(version).await?;
        for (name, payload) in [("a", "old"), ("b", "1"), ("a", "new"), ("c/d", "2")] {
            publisher.publish(retained(&format!("{topic}/{name}"), payload)).await?;
        }
        let mut exact = context.subscriber(version, &format!("{topic}/a"), QoS::AtLeastOnce).await?;
        take_retained(&mut exact, "new").await?;
        exact.expect_quiet().await?;
        let mut wild = context.subscriber(version, &format!("{topic}/#"), QoS::AtLeastOnce).await?;
        let mut got = Vec::new();
        for _ in 0..3 {
            let publish = wild.delivery().await?;
            wild.acknowledge(&publish).await?;
            ensure!(publish.retain, wild.failed("RETAIN was expected"));
            got.push(publish.payload);
        }
        wild.expect_quiet().await?;
        got.sort();
        ensure!(got == ["1", "2", "new"], "{got:?}");
        let mut one_level = context.subscriber(version, &format!("{topic}/+"), QoS::AtLeastOnce).await?;
        let one = one_level.delivery().await?;
        let two = one_level.delivery().await?;
        ensure!(one.topic != two.topic, one_level.failed("a and b were expected"));
        one_level.expect_quiet().await?;
    }
    Ok(())
}

async fn the_qos_is_stored(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        for kept in QOS {
            let topic = context.topic("t");
            let mut publisher = context.client(version).await?;
            store(&mut publisher, &topic, "x", kept).await?;
            for granted in QOS {
                let mut subscriber = context.subscriber(version, &topic, granted).await?;
                let got = take_retained(&mut subscriber, "x").await?;
                ensure!(got.qos == kept.min(granted), subscriber.failed("the lower QoS was expected"));
            }
        }
    }
    Ok(())
}

async fn a_qos_0_message_replaces_the_retained_one(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut publisher = publisher_of(&context, version, &topic, "old").await?;
        store(&mut publisher, &topic, "new", QoS::AtMostOnce).await?;
        let mut subscriber = context.subscriber(version, &topic, QoS::ExactlyOnce).await?;
        take_retained(&mut subscriber, "new").await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn an_empty_message_clears_the_retained_one(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut publisher = publisher_of(&context, version, &topic, "x").await?;
        let mut early = context.subscriber(version, &topic, QoS::AtLeastOnce).await?;
        take_retained(&mut early, "x").await?;
        publisher.publish(retained(&topic, "")).await?;
        // Existing subscribers receive the empty message like any other.
        let got = early.take("").await?;
        ensure!(!got.retain, early.failed("RETAIN on an established subscription"));
        let mut late = context.subscriber(version, &topic, QoS::AtLeastOnce).await?;
        late.expect_quiet().await?;
        // Without a retained message, an empty message removes nothing and is not stored.
        publisher.publish(retained(&topic, "")).await?;
        early.take("").await?;
        late.take("").await?;
        context.subscriber(version, &topic, QoS::AtLeastOnce).await?.expect_quiet().await?;
    }
    Ok(())
}

async fn a_message_without_retain_changes_nothing(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut publisher = context.client(version).await?;
        publisher.publish(message_at(&topic, "passing", QoS::AtLeastOnce)).await?;
        context.subscriber(version, &topic, QoS::AtLeastOnce).await?.expect_quiet().await?;
        publisher.publish(retained(&topic, "kept")).await?;
        publisher.publish(message_at(&topic, "passing", QoS::AtLeastOnce)).await?;
        publisher.publish(message_at(&topic, "", QoS::AtLeastOnce)).await?;
        let mut subscriber = context.subscriber(version, &topic, QoS::AtLeastOnce).await?;
        take_retained(&mut subscriber, "kept").await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn a_retained_message_outlives_its_publisher(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut publisher = publisher_of(&context, version, &topic, "x").await?;
        publisher.send([0xE0, 0]).await?;
        publisher.ended().await?;
        let mut subscriber = context.subscriber(version, &topic, QoS::AtLeastOnce).await?;
        take_retained(&mut subscriber, "x").await?;
    }
    Ok(())
}

async fn an_established_subscription_sees_no_flag(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut subscriber = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
        let mut publisher = context.client(version).await?;
        publisher.send(frame(0x31, &[&text(&topic), no_properties(version), b"x"])).await?;
        subscriber.expect(frame(0x30, &[&text(&topic), no_properties(version), b"x"])).await?;
    }
    Ok(())
}

async fn retain_as_published(context: TestCaseContext) -> Result<()> {
    for keep in [false, true] {
        let topic = context.topic("t");
        let mut subscriber = context.client(Version::V5).await?;
        let options = SubscribeOptions { retain_as_published: keep, ..SubscribeOptions::default() };
        subscriber.subscribe(&topic, options).await?;
        let mut publisher = context.client(Version::V5).await?;
        for retain in [true, false] {
            publisher.publish(Publish { retain, ..message(&topic, "x") }).await?;
            let got = subscriber.take("x").await?;
            ensure!(got.retain == (keep && retain), subscriber.failed("wrong RETAIN flag"));
        }
        // A retained message that is sent on subscribe always has the flag set.
        let mut late = context.client(Version::V5).await?;
        late.subscribe(&topic, options).await?;
        take_retained(&mut late, "x").await?;
    }
    Ok(())
}

async fn retain_handling_send(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    publisher_of(&context, Version::V5, &topic, "x").await?;
    let mut subscriber = context.client(Version::V5).await?;
    for _ in 0..3 {
        subscriber.subscribe(&topic, options(RetainHandling::Send)).await?;
        take_retained(&mut subscriber, "x").await?;
    }
    subscriber.expect_quiet().await
}

async fn retain_handling_send_if_new(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    publisher_of(&context, Version::V5, &topic, "x").await?;
    let mut subscriber = context.client(Version::V5).await?;
    subscriber.subscribe(&topic, options(RetainHandling::SendIfNew)).await?;
    take_retained(&mut subscriber, "x").await?;
    subscriber.subscribe(&topic, options(RetainHandling::SendIfNew)).await?;
    subscriber.expect_quiet().await?;
    // A different filter that matches the topic is a new subscription.
    let wild = format!("{topic}/#");
    subscriber.subscribe(&wild, options(RetainHandling::SendIfNew)).await?;
    take_retained(&mut subscriber, "x").await?;
    subscriber.expect_quiet().await
}

async fn retain_handling_do_not_send(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut publisher = publisher_of(&context, Version::V5, &topic, "kept").await?;
    let mut subscriber = context.client(Version::V5).await?;
    for _ in 0..2 {
        subscriber.subscribe(&topic, options(RetainHandling::DoNotSend)).await?;
        subscriber.expect_quiet().await?;
    }
    publisher.publish(retained(&topic, "new")).await?;
    ensure!(!subscriber.take("new").await?.retain, subscriber.failed("unexpected RETAIN flag"));
    Ok(())
}

async fn resubscribing_resends_retained_messages(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut publisher = publisher_of(&context, version, &topic, "x").await?;
        let mut subscriber = context.client(version).await?;
        for qos in QOS {
            subscriber.subscribe_at(&topic, qos).await?;
            let got = take_retained(&mut subscriber, "x").await?;
            ensure!(got.qos == qos.min(QoS::AtLeastOnce), subscriber.failed("expected the new QoS"));
        }
        // Each subscription replaced the previous one, so a message is delivered once.
        publisher.publish(message_at(&topic, "once", QoS::ExactlyOnce)).await?;
        subscriber.take("once").await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn shared_subscriptions_get_no_retained_messages(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    publisher_of(&context, Version::V5, &topic, "x").await?;
    let mut subscriber = context.client(Version::V5).await?;
    subscriber.subscribe(&format!("$share/group/{topic}"), options(RetainHandling::Send)).await?;
    subscriber.expect_quiet().await
}

async fn properties_are_retained_unchanged(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let list = properties(&[
        &[0x01, 1],
        &user_property("b", "1"),
        &user_property("a", "2"),
        &user_property("b", "1"),
    ]);
    let mut publisher = context.client(Version::V5).await?;
    let bytes = frame(0x31, &[&text(&topic), &list, b"x"]);
    publisher.send(&bytes).await?;
    publisher.expect_quiet().await?;
    let mut subscriber = context.subscriber(Version::V5, &topic, QoS::AtMostOnce).await?;
    subscriber.expect(&bytes).await?;
    // A retained message carries the subscription identifier.
    let mut identified = context.client(Version::V5).await?;
    let id = SubscriptionId::new(300);
    identified.subscribe_as(id, &topic, SubscribeOptions::default()).await?;
    let got = take_retained(&mut identified, "x").await?;
    ensure!(
        got.properties.subscription_ids == id.into_iter().collect::<Vec<_>>(),
        identified.failed("expected the subscription identifier")
    );
    Ok(())
}

async fn a_retained_message_expires(context: TestCaseContext) -> Result<()> {
    let context = &context;
    let ((mut subscriber, short, long), interval) = before_expiry(|interval_s| async move {
        let short = context.topic("short");
        let long = context.topic("long");
        let mut publisher = context.client(Version::V5).await?;
        for (topic, expiry_s) in [(&short, interval_s.into()), (&long, 100)] {
            let properties = PublishProperties { expiry_s: Some(expiry_s), ..PublishProperties::default() };
            publisher.publish(Publish { properties, ..retained(topic, "x") }).await?;
        }
        let mut subscriber = context.subscriber(Version::V5, &short, QoS::AtMostOnce).await?;
        take_retained(&mut subscriber, "x").await?;
        Ok((subscriber, short, long))
    })
    .await?;
    tokio::time::sleep(interval + Duration::from_millis(1_500)).await;
    subscriber.subscribe_at(&short, QoS::AtMostOnce).await?;
    subscriber.expect_quiet().await?;
    subscriber.subscribe_at(&long, QoS::AtMostOnce).await?;
    let left = take_retained(&mut subscriber, "x").await?.properties.expiry_s.context("no expiry")?;
    ensure!((1..=96).contains(&left), subscriber.failed("expected the expiry to be reduced by 4 s"));
    Ok(())
}
