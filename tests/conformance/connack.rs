//! CONNACK: its encoding, and the capabilities that it announces.

use std::num::NonZeroU32;

use anyhow::{Result, ensure};
use revoq_mqtt::{Packet, QoS, ReasonCode, SubAck, Text, Version};
use revoq_tests::packets;

use crate::context::{QOS, RESPONSE_INFORMATION, STANDARD_VERSIONS, TestCaseContext, VERSIONS};
use crate::wire::{connect, text};

crate::cases!(
    the_encoding_of_connack,
    no_session_is_present_with_a_clean_start,
    no_session_is_present_for_a_new_client,
    all_optional_features_are_available,
    unrequested_properties_are_omitted,
    the_announced_packet_size_limit_is_exact,
    a_reason_string_is_sent_only_if_it_fits,
    no_reason_string_without_problem_information,
);

async fn the_encoding_of_connack(context: TestCaseContext) -> Result<()> {
    for version in VERSIONS {
        let id = text(context.id().to_string());
        let mut raw = context.open_connection(version).await?;
        raw.send(connect(version, 0x02, &[&id])).await?;
        let bytes = raw.frame().await?.ok_or_else(|| raw.failed("CONNACK was expected"))?;
        if version.is_v5() {
            // Flags and reason code follow the Remaining Length.
            let fits = bytes[0] == 0x20 && bytes[1] < 0x80 && bytes.len() == usize::from(bytes[1]) + 2;
            ensure!(fits && bytes[2..4] == [0, 0], raw.failed("expected zero flags and reason code"));
            ensure!(usize::from(bytes[4]) == bytes.len() - 5, raw.failed("wrong Property Length"));
        } else {
            ensure!(bytes == [0x20, 2, 0, 0][..], raw.failed("expected success without a session"));
        }
        // Only PINGRESP follows, so there is exactly one CONNACK.
        raw.expect_quiet().await?;
    }
    Ok(())
}

async fn no_session_is_present_with_a_clean_start(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let connect = context.connect(version);
        for _ in 0..2 {
            let (_client, ack) = context.join(&connect).await?;
            ensure!(!ack.session_present && ack.reason == ReasonCode::Success, "{ack:?}");
        }
    }
    Ok(())
}

async fn no_session_is_present_for_a_new_client(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let mut connect = context.connect(version);
        connect.clean_start = false;
        let (_client, ack) = context.join(&connect).await?;
        ensure!(!ack.session_present && ack.reason == ReasonCode::Success, "{ack:?}");
    }
    Ok(())
}

async fn all_optional_features_are_available(context: TestCaseContext) -> Result<()> {
    let (_client, ack) = context.join(&context.connect(Version::V5)).await?;
    let offer = &ack.properties;
    ensure!(offer.qos_max == QoS::ExactlyOnce && offer.retain_available, "{offer:?}");
    ensure!(offer.wildcard_subscription_available && offer.subscription_id_available, "{offer:?}");
    ensure!(offer.shared_subscription_available, "{offer:?}");
    ensure!(offer.assigned_client_id.is_none() && offer.session_expiry_s.is_none(), "{offer:?}");
    Ok(())
}

async fn unrequested_properties_are_omitted(context: TestCaseContext) -> Result<()> {
    for asked in [false, true] {
        let mut connect = context.connect(Version::V5);
        connect.properties.request_response_information = asked;
        let (_client, ack) = context.join(&connect).await?;
        let information = ack.properties.response_information.as_ref().map(Text::as_str);
        ensure!(information == asked.then_some(RESPONSE_INFORMATION), "{ack:?}");
        ensure!(ack.properties.authentication.is_none(), "{ack:?}");
        ensure!(ack.properties.server_keepalive_s.is_none(), "{ack:?}");
    }
    Ok(())
}

/// The broker accepts a packet of exactly the announced maximum size. Other cases cover the other limits.
async fn the_announced_packet_size_limit_is_exact(context: TestCaseContext) -> Result<()> {
    let (mut client, ack) = context.join(&context.connect(Version::V5)).await?;
    let largest = ack.properties.packet_size_max.map_or(0, NonZeroU32::get) as usize;
    ensure!(largest > 1024, "{ack:?}");
    // Subtract the first byte, the Remaining Length (3), the topic (3) and the Property Length (1).
    let mut bytes = crate::wire::publish(Version::V5, "a", &"x".repeat(largest - 1 - 3 - 3 - 1));
    ensure!(bytes.len() == largest, "{} bytes, not {largest}", bytes.len());
    client.send(&bytes).await?;
    client.expect_quiet().await?;
    bytes = crate::wire::publish(Version::V5, "a", &"x".repeat(largest - 1 - 3 - 3));
    client.send(&bytes).await?;
    client.disconnected(ReasonCode::PacketTooLarge).await
}

/// Sends a reserved packet type, an error that has a Reason String. Returns the size of the DISCONNECT.
async fn disconnect_size(
    context: &TestCaseContext,
    problem_information: bool,
    packet_size_max: u32,
) -> Result<usize> {
    let mut connect = context.connect(Version::V5);
    connect.properties.request_problem_information = problem_information;
    connect.properties.packet_size_max = NonZeroU32::new(packet_size_max);
    let mut client = context.join(&connect).await?.0;
    client.send([0, 0]).await?;
    let bytes = client.frame().await?.ok_or_else(|| client.failed("DISCONNECT was expected"))?;
    ensure!(bytes.len() <= packet_size_max as usize, client.failed("exceeds Maximum Packet Size"));
    ensure!(bytes[0] == 0xE0 && bytes[2] == 0x81, client.failed("DISCONNECT 0x81 was expected"));
    client.ended().await?;
    Ok(bytes.len())
}

async fn a_reason_string_is_sent_only_if_it_fits(context: TestCaseContext) -> Result<()> {
    let whole = disconnect_size(&context, true, 1_000).await?;
    ensure!(whole > 10, "the Reason String is missing: {whole} bytes");
    let whole = u32::try_from(whole)?;
    ensure!(
        disconnect_size(&context, true, whole).await? == whole as usize,
        "a Reason String that fits was omitted"
    );
    ensure!(
        disconnect_size(&context, true, whole - 1).await? < 10,
        "a Reason String that does not fit was sent"
    );
    Ok(())
}

async fn no_reason_string_without_problem_information(context: TestCaseContext) -> Result<()> {
    ensure!(disconnect_size(&context, false, 1_000).await? < 10, "an unrequested Reason String was sent");
    let mut connect = context.connect(Version::V5);
    connect.properties.request_problem_information = false;
    let mut client = context.join(&connect).await?.0;
    let topic = context.topic("t");
    // The SUBACK for a rejected filter could carry a Reason String.
    let deep = vec!["x"; 200].join("/");
    let packet_id = client.next_id();
    client.send_packet(&packets::subscribe(packet_id, [&topic, &deep], QoS::AtMostOnce)?).await?;
    let reasons = vec![ReasonCode::Success, ReasonCode::TopicFilterInvalid];
    client
        .expect_packet(&Packet::SubAck(SubAck { packet_id, reasons, properties: Default::default() }))
        .await?;
    for qos in QOS {
        client.publish(crate::context::message_at("nobody", "x", qos)).await?;
    }
    Ok(())
}
