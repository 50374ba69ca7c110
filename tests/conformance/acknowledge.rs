//! PUBLISH to the broker: acknowledgements, their order, and exactly-once delivery at QoS 2.

use anyhow::{Result, ensure};
use revoq_mqtt::{Ack, Packet, PacketId, Publish, QoS, ReasonCode, Version};
use revoq_tests::raw::RawMqttClient;

use crate::context::{QOS, STANDARD_VERSIONS, TestCaseContext, message, message_at};
use crate::wire::{frame, no_properties, text};

crate::cases!(
    qos_0_is_not_acknowledged,
    qos_1_is_answered_by_puback,
    qos_2_is_answered_by_pubrec_and_pubcomp,
    acknowledgements_are_sent_in_order,
    a_resent_qos_2_message_is_delivered_once,
    an_identifier_is_free_after_pubcomp,
    an_identifier_is_free_after_puback,
    a_pubrel_with_an_unknown_identifier,
    dup_is_not_forwarded,
    an_acknowledged_message_reaches_every_subscriber,
    no_matching_subscribers_is_reported,
);

/// Builds a raw QoS 1 or 2 PUBLISH with packet identifier `id`.
fn publish(version: Version, dup: bool, qos: QoS, topic: &str, id: u16, payload: &str) -> Vec<u8> {
    let first = 0x30 | u8::from(dup) << 3 | (qos as u8) << 1;
    frame(first, &[&text(topic), &id.to_be_bytes(), no_properties(version), payload.as_bytes()])
}

fn ack(first: u8, id: u16) -> Vec<u8> {
    frame(first, &[&id.to_be_bytes()])
}

/// Returns a topic, a QoS 2 subscriber to it, and a publisher.
async fn pair(context: &TestCaseContext, version: Version) -> Result<(String, RawMqttClient, RawMqttClient)> {
    let topic = context.topic("t");
    let subscriber = context.subscriber(version, &topic, QoS::ExactlyOnce).await?;
    Ok((topic, subscriber, context.client(version).await?))
}

async fn qos_0_is_not_acknowledged(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let (topic, mut subscriber, mut publisher) = pair(&context, version).await?;
        let bytes = crate::wire::publish(version, &topic, "x");
        publisher.send(&bytes).await?;
        publisher.expect_quiet().await?;
        // QoS 0, DUP 0, no packet identifier.
        subscriber.expect(&bytes).await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn qos_1_is_answered_by_puback(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let (topic, mut subscriber, mut publisher) = pair(&context, version).await?;
        for id in [1, 2, 0xFFFF] {
            publisher.send(publish(version, false, QoS::AtLeastOnce, &topic, id, "x")).await?;
            publisher.expect(ack(0x40, id)).await?;
            let got = subscriber.take("x").await?;
            ensure!(got.qos == QoS::AtLeastOnce && !got.dup, subscriber.failed("expected QoS 1, no DUP"));
        }
        publisher.expect_quiet().await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn qos_2_is_answered_by_pubrec_and_pubcomp(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let (topic, mut subscriber, mut publisher) = pair(&context, version).await?;
        for id in [1, 0xFFFF] {
            publisher.send(publish(version, false, QoS::ExactlyOnce, &topic, id, "x")).await?;
            publisher.expect(ack(0x50, id)).await?;
            publisher.expect_quiet().await?;
            publisher.send(ack(0x62, id)).await?;
            publisher.expect(ack(0x70, id)).await?;
            let got = subscriber.take("x").await?;
            ensure!(got.qos == QoS::ExactlyOnce && !got.dup, subscriber.failed("expected QoS 2, no DUP"));
        }
        publisher.expect_quiet().await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn acknowledgements_are_sent_in_order(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let (topic, mut subscriber, mut publisher) = pair(&context, version).await?;
        let qos = |id: u16| if id.is_multiple_of(3) { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        let ids = || (1..=60).rev();
        let all: Vec<u8> =
            ids().flat_map(|id| publish(version, false, qos(id), &topic, id, &id.to_string())).collect();
        publisher.send(all).await?;
        for id in ids() {
            publisher.expect(ack(if qos(id) == QoS::AtLeastOnce { 0x40 } else { 0x50 }, id)).await?;
        }
        for id in ids() {
            let got = subscriber.delivery().await?;
            ensure!(got.payload == id.to_string().as_bytes(), subscriber.failed("message out of order"));
        }
        let second: Vec<u16> = ids().filter(|id| qos(*id) == QoS::ExactlyOnce).collect();
        publisher.send(second.iter().flat_map(|id| ack(0x62, *id)).collect::<Vec<u8>>()).await?;
        for id in second {
            publisher.expect(ack(0x70, id)).await?;
        }
    }
    Ok(())
}

async fn a_resent_qos_2_message_is_delivered_once(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let (topic, mut subscriber, mut publisher) = pair(&context, version).await?;
        publisher.send(publish(version, false, QoS::ExactlyOnce, &topic, 7, "once")).await?;
        publisher.expect(ack(0x50, 7)).await?;
        for _ in 0..2 {
            publisher.send(publish(version, true, QoS::ExactlyOnce, &topic, 7, "once")).await?;
            publisher.expect(ack(0x50, 7)).await?;
        }
        publisher.send(ack(0x62, 7)).await?;
        publisher.expect(ack(0x70, 7)).await?;
        publisher.expect_quiet().await?;
        subscriber.take("once").await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn an_identifier_is_free_after_pubcomp(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let (topic, mut subscriber, mut publisher) = pair(&context, version).await?;
        for (dup, payload) in [(false, "one"), (true, "two")] {
            publisher.send(publish(version, dup, QoS::ExactlyOnce, &topic, 7, payload)).await?;
            publisher.expect(ack(0x50, 7)).await?;
            publisher.send(ack(0x62, 7)).await?;
            publisher.expect(ack(0x70, 7)).await?;
            subscriber.take(payload).await?;
        }
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn an_identifier_is_free_after_puback(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let (topic, mut subscriber, mut publisher) = pair(&context, version).await?;
        for (dup, payload) in [(false, "one"), (true, "two"), (false, "three")] {
            publisher.send(publish(version, dup, QoS::AtLeastOnce, &topic, 7, payload)).await?;
            publisher.expect(ack(0x40, 7)).await?;
            subscriber.take(payload).await?;
        }
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn a_pubrel_with_an_unknown_identifier(context: TestCaseContext) -> Result<()> {
    let mut old = context.client(Version::V311).await?;
    old.send(ack(0x62, 9)).await?;
    old.expect(ack(0x70, 9)).await?;
    let mut new = context.client(Version::V5).await?;
    new.send(ack(0x62, 9)).await?;
    new.expect([0x70, 3, 0, 9, 0x92]).await?;
    new.expect_quiet().await
}

async fn dup_is_not_forwarded(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let (topic, mut subscriber, mut publisher) = pair(&context, version).await?;
            publisher.publish(Publish { dup: true, ..message_at(&topic, "x", qos) }).await?;
            let got = subscriber.take("x").await?;
            ensure!(!got.dup && got.qos == qos, subscriber.failed("expected the same QoS without DUP"));
        }
    }
    Ok(())
}

/// Ownership: an acknowledged message is in every subscriber's session, even if the subscriber reads later.
async fn an_acknowledged_message_reaches_every_subscriber(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut subscribers = Vec::new();
    for version in STANDARD_VERSIONS {
        for qos in QOS {
            subscribers.push((qos, context.subscriber(version, &topic, qos).await?));
        }
    }
    let mut publisher = context.client(Version::V5).await?;
    for qos in QOS {
        publisher.publish(message_at(&topic, "x", qos)).await?;
        for (granted, subscriber) in &mut subscribers {
            let got = subscriber.take("x").await?;
            ensure!(got.qos == qos.min(*granted), subscriber.failed("the lower QoS was expected"));
            subscriber.expect_quiet().await?;
        }
    }
    Ok(())
}

async fn no_matching_subscribers_is_reported(context: TestCaseContext) -> Result<()> {
    // The `$` prefix keeps the topic from matching `#`, to which a concurrent case subscribes.
    let topic = format!("$x/{}", context.topic("t"));
    let mut publisher = context.client(Version::V5).await?;
    for (qos, first) in [(QoS::AtLeastOnce, 0x40), (QoS::ExactlyOnce, 0x50)] {
        let packet_id = PacketId::new(3);
        publisher
            .send_packet(&Packet::Publish(Publish { packet_id, ..message_at(&topic, "x", qos) }))
            .await?;
        publisher.expect([first, 3, 0, 3, 0x10]).await?;
    }
    publisher
        .send_packet(&Packet::PubRel(Ack::new(PacketId::new(3).expect("not zero"), ReasonCode::Success)))
        .await?;
    publisher.expect([0x70, 2, 0, 3]).await?;
    publisher.publish(message(&topic, "x")).await
}
