//! UNSUBSCRIBE and UNSUBACK, and PINGREQ.

use anyhow::{Result, ensure};
use revoq_mqtt::{QoS, Version};

use crate::context::{STANDARD_VERSIONS, TestCaseContext, message_at};
use crate::wire::{frame, no_properties, text};

crate::cases!(
    unsuback_has_the_identifier_of_unsubscribe,
    unsuback_codes_follow_the_order_of_the_filters,
    an_unknown_filter_is_acknowledged,
    filters_are_compared_literally,
    no_new_message_after_unsuback,
    an_in_flight_delivery_is_completed,
    pingreq_is_answered,
);

/// Builds an UNSUBACK. The code is 0x00 if the subscription existed and 0x11 if not. MQTT 3.1.1 has no codes.
fn unsuback(version: Version, id: u16, codes: &[u8]) -> Vec<u8> {
    let codes = if version.is_v5() { codes } else { &[] };
    frame(0xB0, &[&id.to_be_bytes(), no_properties(version), codes])
}

async fn unsuback_has_the_identifier_of_unsubscribe(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut client = context.client(version).await?;
        for id in [1_u16, 0x1234, 0xFFFF] {
            client.subscribe_at(&topic, QoS::AtMostOnce).await?;
            client.send(frame(0xA2, &[&id.to_be_bytes(), no_properties(version), &text(&topic)])).await?;
            client.expect(unsuback(version, id, &[0])).await?;
        }
        client.expect_quiet().await?;
    }
    Ok(())
}

async fn unsuback_codes_follow_the_order_of_the_filters(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut client = context.client(version).await?;
        for filter in ["a", "b/+", "c/#"] {
            client.subscribe_at(&format!("{topic}/{filter}"), QoS::AtLeastOnce).await?;
        }
        let filters = ["c/#", "none", "a", "a"].map(|filter| text(format!("{topic}/{filter}"))).concat();
        client.send(frame(0xA2, &[&[0, 5], no_properties(version), &filters])).await?;
        client.expect(unsuback(version, 5, &[0, 0x11, 0, 0x11])).await?;
        let mut publisher = context.client(version).await?;
        for name in ["a", "b/1", "c/1"] {
            publisher.publish(message_at(&format!("{topic}/{name}"), name, QoS::AtLeastOnce)).await?;
        }
        client.take("b/1").await?;
        client.expect_quiet().await?;
    }
    Ok(())
}

async fn an_unknown_filter_is_acknowledged(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let mut client = context.client(version).await?;
        client.send(frame(0xA2, &[&[0, 1], no_properties(version), &text("nothing")])).await?;
        client.expect(unsuback(version, 1, &[0x11])).await?;
        client.expect_quiet().await?;
    }
    Ok(())
}

async fn filters_are_compared_literally(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut client = context.client(version).await?;
        client.subscribe_at(&format!("{topic}/+"), QoS::AtMostOnce).await?;
        // Filters that merely overlap with the subscribed filter do not remove it.
        let others = ["/#", "/a", "", "/+/", "/+/#"].map(|rest| text(format!("{topic}{rest}"))).concat();
        client.send(frame(0xA2, &[&[0, 1], no_properties(version), &others])).await?;
        client.expect(unsuback(version, 1, &[0x11; 5])).await?;
        let mut publisher = context.client(version).await?;
        publisher.publish(message_at(&format!("{topic}/a"), "still", QoS::AtMostOnce)).await?;
        client.take("still").await?;
        client.send(frame(0xA2, &[&[0, 2], no_properties(version), &text(format!("{topic}/+"))])).await?;
        client.expect(unsuback(version, 2, &[0])).await?;
        publisher.publish(message_at(&format!("{topic}/a"), "over", QoS::AtMostOnce)).await?;
        client.expect_quiet().await?;
    }
    Ok(())
}

async fn no_new_message_after_unsuback(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut subscriber = context.subscriber(version, &topic, QoS::ExactlyOnce).await?;
        let mut publisher = context.client(version).await?;
        publisher.publish(message_at(&topic, "before", QoS::AtLeastOnce)).await?;
        subscriber.take("before").await?;
        subscriber.send(frame(0xA2, &[&[0, 1], no_properties(version), &text(&topic)])).await?;
        subscriber.expect(unsuback(version, 1, &[0])).await?;
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            publisher.publish(message_at(&topic, "after", qos)).await?;
        }
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn an_in_flight_delivery_is_completed(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut subscriber = context.subscriber(version, &topic, QoS::ExactlyOnce).await?;
        let mut publisher = context.client(version).await?;
        publisher.publish(message_at(&topic, "x", QoS::ExactlyOnce)).await?;
        let got = subscriber.delivery().await?;
        subscriber.send(frame(0xA2, &[&[0, 1], no_properties(version), &text(&topic)])).await?;
        subscriber.expect(unsuback(version, 1, &[0])).await?;
        ensure!(got.qos == QoS::ExactlyOnce, subscriber.failed("expected QoS 2"));
        subscriber.acknowledge(&got).await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn pingreq_is_answered(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let mut client = context.client(version).await?;
        client.send([0xC0, 0, 0xC0, 0, 0xC0, 0]).await?;
        for _ in 0..3 {
            client.expect([0xD0, 0]).await?;
        }
        client.expect_quiet().await?;
    }
    Ok(())
}
