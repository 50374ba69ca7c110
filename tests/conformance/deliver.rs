//! PUBLISH from the broker: packet identifiers, the flow of each QoS, and ordering.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_mqtt::{PacketId, Publish, QoS, ReasonCode, Version};
use revoq_tests::raw::RawMqttClient;

use crate::context::{QOS, STANDARD_VERSIONS, TestCaseContext, message, message_at};
use crate::wire::{frame, no_properties, text};

crate::cases!(
    in_flight_identifiers_are_unique,
    puback_frees_the_identifier,
    pubrec_is_answered_by_pubrel,
    a_rejected_qos_1_message_is_not_resent,
    a_rejected_qos_2_message_is_not_resent,
    acknowledgements_with_an_unknown_identifier,
    acknowledgements_of_the_wrong_type,
    nothing_is_resent_within_a_connection,
    messages_stay_in_order,
    messages_between_versions,
    a_client_receives_its_own_message,
    a_clean_session_discards_in_flight_messages,
);

/// Returns a subscriber with this Receive Maximum, which MQTT 3.1.1 does not support.
pub(crate) async fn limited_subscriber(
    context: &TestCaseContext,
    version: Version,
    filter: &str,
    receive_max: u16,
) -> Result<RawMqttClient> {
    let mut connect = context.connect(version);
    connect.properties.receive_max = NonZeroU16::new(receive_max);
    let mut raw = context.join(&connect).await?.0;
    raw.subscribe_at(filter, QoS::ExactlyOnce).await?;
    Ok(raw)
}

async fn in_flight_identifiers_are_unique(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut subscriber = context.subscriber(version, &topic, QoS::ExactlyOnce).await?;
        let mut publisher = context.on_last_node().client(version).await?;
        let mut used = BTreeSet::new();
        for n in 0..40 {
            let qos = if n % 2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
            publisher.publish(message_at(&topic, "x", qos)).await?;
            // A packet identifier of zero would fail to decode.
            let got = subscriber.delivery().await?;
            ensure!(used.insert(got.packet_id), subscriber.failed("the identifier is already in use"));
        }
        publisher.publish(message(&topic, "x")).await?;
        ensure!(subscriber.delivery().await?.packet_id.is_none(), subscriber.failed("QoS 0 with an id"));
    }
    Ok(())
}

async fn puback_frees_the_identifier(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut subscriber = limited_subscriber(&context, Version::V5, &topic, 1).await?;
    let mut publisher = context.on_last_node().client(Version::V5).await?;
    for payload in ["1", "2", "3"] {
        publisher.publish(message_at(&topic, payload, QoS::AtLeastOnce)).await?;
    }
    for payload in ["1", "2", "3"] {
        let got = subscriber.delivery().await?;
        ensure!(got.payload == payload.as_bytes(), subscriber.failed("message out of order"));
        // Until PUBACK, this message uses the whole quota, so no other is sent.
        subscriber.expect_quiet().await?;
        subscriber.acknowledge(&got).await?;
    }
    Ok(())
}

async fn pubrec_is_answered_by_pubrel(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut subscriber = context.subscriber(version, &topic, QoS::ExactlyOnce).await?;
        let mut publisher = context.on_last_node().client(version).await?;
        publisher.publish(message_at(&topic, "x", QoS::ExactlyOnce)).await?;
        let got = subscriber.delivery().await?;
        ensure!(got.qos == QoS::ExactlyOnce && !got.dup, subscriber.failed("expected QoS 2 without DUP"));
        let id = got.packet_id.map_or(0, PacketId::get).to_be_bytes();
        subscriber.expect_quiet().await?;
        // A repeated PUBREC gets another PUBREL. The PUBLISH is not resent.
        for _ in 0..2 {
            subscriber.send(frame(0x50, &[&id])).await?;
            subscriber.expect(frame(0x62, &[&id])).await?;
        }
        subscriber.send(frame(0x70, &[&id])).await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

/// A rejection still acknowledges the message: it frees the quota, and the message is not resent.
async fn a_rejected_qos_1_message_is_not_resent(context: TestCaseContext) -> Result<()> {
    refused(&context, QoS::AtLeastOnce, 0x40).await
}

async fn a_rejected_qos_2_message_is_not_resent(context: TestCaseContext) -> Result<()> {
    refused(&context, QoS::ExactlyOnce, 0x50).await
}

async fn refused(context: &TestCaseContext, qos: QoS, ack: u8) -> Result<()> {
    let topic = context.topic("t");
    let mut subscriber = limited_subscriber(context, Version::V5, &topic, 1).await?;
    let mut publisher = context.on_last_node().client(Version::V5).await?;
    for payload in ["refused", "next"] {
        publisher.publish(message_at(&topic, payload, qos)).await?;
    }
    let got = subscriber.delivery().await?;
    ensure!(got.payload == "refused", subscriber.failed("expected the first message"));
    let id = got.packet_id.map_or(0, PacketId::get).to_be_bytes();
    subscriber.send(frame(ack, &[&id, &[0x97]])).await?;
    // No PUBREL in between.
    subscriber.take("next").await?;
    subscriber.expect_quiet().await
}

async fn acknowledgements_with_an_unknown_identifier(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let mut client = context.client(version).await?;
        client.send(frame(0x40, &[&[0, 9]])).await?;
        client.send(frame(0x70, &[&[0, 9]])).await?;
        client.expect_quiet().await?;
        client.send(frame(0x50, &[&[0, 9]])).await?;
        let not_found: &[u8] = if version.is_v5() { &[0x62, 3, 0, 9, 0x92] } else { &[0x62, 2, 0, 9] };
        client.expect(not_found).await?;
        client.expect_quiet().await?;
    }
    Ok(())
}

/// An acknowledgement of the wrong type for the QoS or stage of the PUBLISH is a protocol error.
async fn acknowledgements_of_the_wrong_type(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        for (qos, answers) in [(QoS::AtLeastOnce, [0x50, 0x70]), (QoS::ExactlyOnce, [0x40, 0x70])] {
            for answer in answers {
                let topic = context.topic("t");
                let mut subscriber = context.subscriber(version, &topic, qos).await?;
                context.on_last_node().client(version).await?.publish(message_at(&topic, "x", qos)).await?;
                let got = subscriber.delivery().await?;
                let id = got.packet_id.map_or(0, PacketId::get).to_be_bytes();
                subscriber.send(frame(answer, &[&id])).await?;
                subscriber.disconnected(ReasonCode::ProtocolError).await?;
            }
        }
    }
    Ok(())
}

async fn nothing_is_resent_within_a_connection(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut subscriber = context.subscriber(version, &topic, QoS::ExactlyOnce).await?;
        let mut publisher = context.on_last_node().client(version).await?;
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce, QoS::ExactlyOnce] {
            publisher.publish(message_at(&topic, "x", qos)).await?;
        }
        // The client leaves one PUBACK, one PUBREC and one PUBCOMP outstanding.
        let _ = subscriber.delivery().await?;
        let _ = subscriber.delivery().await?;
        let third = subscriber.delivery().await?;
        let id = third.packet_id.map_or(0, PacketId::get).to_be_bytes();
        subscriber.send(frame(0x50, &[&id])).await?;
        subscriber.expect(frame(0x62, &[&id])).await?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn messages_stay_in_order(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        for qos in QOS {
            let mut consumers = Vec::new();
            for _ in 0..2 {
                consumers.push(context.subscriber(version, &format!("{topic}/{}", qos as u8), qos).await?);
            }
            let mut publisher = context.on_last_node().client(version).await?;
            let name = format!("{topic}/{}", qos as u8);
            let first = 0x30 | (qos as u8) << 1;
            let all: Vec<u8> = (1..=100_u16)
                .flat_map(|n| {
                    let id = n.to_be_bytes();
                    let id: &[u8] = if qos == QoS::AtMostOnce { &[] } else { &id };
                    frame(first, &[&text(&name), id, no_properties(version), n.to_string().as_bytes()])
                })
                .collect();
            publisher.send(all).await?;
            for consumer in &mut consumers {
                for n in 1..=100 {
                    let got = consumer.delivery().await?;
                    ensure!(
                        got.payload == n.to_string().as_bytes(),
                        consumer.failed(&format!("{n} was expected"))
                    );
                }
            }
        }
    }
    Ok(())
}

async fn messages_between_versions(context: TestCaseContext) -> Result<()> {
    for (from, to) in
        [(Version::V5, Version::V311), (Version::V311, Version::V5), (Version::V31, Version::V5)]
    {
        let topic = context.topic("t");
        let mut subscriber = context.subscriber(to, &topic, QoS::AtMostOnce).await?;
        let mut publisher = context.on_last_node().client(from).await?;
        let properties: &[u8] = if from.is_v5() { &[2, 0x01, 1] } else { &[] };
        publisher.send(frame(0x30, &[&text(&topic), properties, b"x"])).await?;
        subscriber.expect(crate::wire::publish(to, &topic, "x")).await?;
    }
    Ok(())
}

async fn a_client_receives_its_own_message(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut client = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
        let bytes = crate::wire::publish(version, &topic, "x");
        client.send(&bytes).await?;
        client.expect(&bytes).await?;
    }
    Ok(())
}

/// The unacknowledged messages of a disconnected client do not affect other clients. After a clean session,
/// they are not redelivered on the next connection.
async fn a_clean_session_discards_in_flight_messages(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let connect = context.connect(version);
        let mut subscriber = context.join(&connect).await?.0;
        subscriber.subscribe_at(&topic, QoS::ExactlyOnce).await?;
        let mut publisher = context.on_last_node().client(version).await?;
        let halfway =
            Publish { packet_id: Some(publisher.next_id()), ..message_at(&topic, "x", QoS::ExactlyOnce) };
        publisher.send_packet(&revoq_mqtt::Packet::Publish(halfway)).await?;
        publisher.packet().await?;
        subscriber.delivery().await?;
        subscriber.drop_connection().await;
        publisher.expect_quiet().await?;
        let (mut again, ack) = context.join(&connect).await?;
        ensure!(!ack.session_present, again.failed("a clean session was resumed"));
        publisher.publish(message(&topic, "later")).await?;
        again.expect_quiet().await?;
    }
    Ok(())
}
