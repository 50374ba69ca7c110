//! Packets that are invalid in every version. The broker closes the connection, with a reason code in 5.0.

use anyhow::{Context, Result};
use revoq_mqtt::{QoS, ReasonCode, Version};

use crate::context::{STANDARD_VERSIONS, TestCaseContext};
use crate::wire::{connect, frame, no_properties, publish, subscribe, text, unsubscribe};

crate::cases!(
    reserved_packet_types,
    reserved_flags_of_the_fixed_header,
    packets_that_only_servers_send,
    a_remaining_length_of_five_bytes,
    truncated_packets_and_trailing_bytes,
    packet_identifier_zero,
    strings_that_are_not_utf8,
    strings_with_a_null_character,
    a_byte_order_mark_is_a_character,
    qos_3,
    dup_with_qos_0,
    wildcards_in_topic_names,
    empty_topic_names_and_filters,
    misplaced_wildcards,
    requests_without_a_filter,
    subscription_options_that_are_reserved,
    split_and_coalesced_packets,
    a_packet_that_is_too_large,
);

/// Sends `bytes` from a connected client and expects the session to end with `reason`.
pub(crate) async fn expect_disconnect(
    context: &TestCaseContext,
    version: Version,
    bytes: &[u8],
    reason: ReasonCode,
) -> Result<()> {
    let mut client = context.client(version).await?;
    client.send(bytes).await?;
    client.disconnected(reason).await
}

/// Runs [`expect_disconnect`] for MQTT 3.1.1 and 5.0.
async fn expect_disconnect_in_both(
    context: &TestCaseContext,
    bytes: impl Fn(Version) -> Vec<u8>,
    reason: ReasonCode,
) -> Result<()> {
    for version in STANDARD_VERSIONS {
        expect_disconnect(context, version, &bytes(version), reason).await?;
    }
    Ok(())
}

async fn reserved_packet_types(context: TestCaseContext) -> Result<()> {
    expect_disconnect_in_both(&context, |_| vec![0x00, 0x00], ReasonCode::MalformedPacket).await?;
    expect_disconnect(&context, Version::V311, &[0xF0, 0x00], ReasonCode::MalformedPacket).await
}

async fn reserved_flags_of_the_fixed_header(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let ack = [0, 1];
        let id_and_filter = [&[0, 1][..], no_properties(version), &text("a")].concat();
        let id_filter_and_options = [&id_and_filter[..], &[0]].concat();
        // The packet type, its required flags, and its body.
        let packets: &[(u8, u8, &[u8])] = &[
            (0x40, 0, &ack),
            (0x50, 0, &ack),
            (0x60, 2, &ack),
            (0x70, 0, &ack),
            (0x80, 2, &id_filter_and_options),
            (0xA0, 2, &id_and_filter),
            (0xC0, 0, &[]),
            (0xE0, 0, &[]),
        ];
        for (kind, flags, body) in packets {
            for bit in [1, 2, 4, 8] {
                let bytes = frame(kind | (flags ^ bit), &[body]);
                let result = expect_disconnect(&context, version, &bytes, ReasonCode::MalformedPacket).await;
                result.with_context(|| format!("first byte {:#04x}", bytes[0]))?;
            }
        }
        for bit in [1, 2, 4, 8] {
            let mut bytes = connect(version, 0x02, &[&text("a")]);
            bytes[0] |= bit;
            let mut raw = context.open_connection(version).await?;
            raw.send(&bytes).await?;
            expect_rejected(raw, ReasonCode::MalformedPacket).await?;
        }
    }
    expect_disconnect(&context, Version::V5, &[0xF1, 0x00], ReasonCode::MalformedPacket).await
}

/// Expects an invalid CONNECT to be rejected: by CONNACK in MQTT 5.0, or by closing the connection otherwise.
pub(crate) async fn expect_rejected(raw: revoq_tests::raw::RawMqttClient, reason: ReasonCode) -> Result<()> {
    if !raw.version().is_v5() {
        return raw.ended().await;
    }
    let ack = raw.refused().await?;
    anyhow::ensure!(ack.reason == reason, "{reason:?} expected: {ack:?}");
    Ok(())
}

async fn packets_that_only_servers_send(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let packets = [
            frame(0x20, &[&[0, 0], no_properties(version)]),
            frame(0x90, &[&[0, 1], no_properties(version), &[0]]),
            frame(0xB0, &[&[0, 1], no_properties(version), if version.is_v5() { &[0] } else { &[] }]),
            frame(0xD0, &[]),
        ];
        for bytes in packets {
            expect_disconnect(&context, version, &bytes, ReasonCode::ProtocolError).await?;
        }
    }
    Ok(())
}

async fn a_remaining_length_of_five_bytes(context: TestCaseContext) -> Result<()> {
    let bytes = |_| vec![0x30, 0xFF, 0xFF, 0xFF, 0xFF, 0x01];
    expect_disconnect_in_both(&context, bytes, ReasonCode::MalformedPacket).await
}

async fn truncated_packets_and_trailing_bytes(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        for bytes in [
            // Fields that extend past the end of the packet: a topic, an identifier, a filter.
            frame(0x30, &[&[0, 9], b"a"]),
            frame(0x32, &[&text("a"), &[1]]),
            frame(0x40, &[&[1]]),
            frame(0x82, &[&[0, 1], no_properties(version), &[0, 9], b"a"]),
            // A filter without its options.
            frame(0x82, &[&[0, 1], no_properties(version), &text("a")]),
            // Trailing bytes.
            frame(0xC0, &[&[0]]),
            frame(0xA2, &[&[0, 1], no_properties(version), &text("a"), &[0]]),
        ] {
            expect_disconnect(&context, version, &bytes, ReasonCode::MalformedPacket).await?;
        }
    }
    for bytes in [&[0x40, 3, 0, 1, 0][..], &[0x62, 3, 0, 1, 0], &[0xE0, 1, 0]] {
        expect_disconnect(&context, Version::V311, bytes, ReasonCode::MalformedPacket).await?;
    }
    Ok(())
}

async fn packet_identifier_zero(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let zero = [0, 0];
        let publish = [&text("a")[..], &zero, no_properties(version)].concat();
        for bytes in [
            frame(0x32, &[&publish]),
            frame(0x34, &[&publish]),
            frame(0x40, &[&zero]),
            frame(0x62, &[&zero]),
            frame(0x82, &[&zero, no_properties(version), &text("a"), &[0]]),
            frame(0xA2, &[&zero, no_properties(version), &text("a")]),
        ] {
            expect_disconnect(&context, version, &bytes, ReasonCode::MalformedPacket).await?;
        }
    }
    Ok(())
}

/// Expects `content` to be rejected in every string field that both versions have.
async fn every_string(context: &TestCaseContext, content: &[u8]) -> Result<()> {
    let content = &text(content)[..];
    for version in STANDARD_VERSIONS {
        for bytes in [
            frame(0x30, &[content, no_properties(version), b"x"]),
            frame(0x82, &[&[0, 1], no_properties(version), content, &[0]]),
            frame(0xA2, &[&[0, 1], no_properties(version), content]),
        ] {
            expect_disconnect(context, version, &bytes, ReasonCode::MalformedPacket).await?;
        }
        let will = if version.is_v5() { vec![0] } else { Vec::new() };
        for bytes in [
            connect(version, 0x02, &[content]),
            connect(version, 0x06, &[&text("id"), &will, content, &text("gone")]),
            connect(version, 0x82, &[&text("id"), content]),
        ] {
            let mut raw = context.open_connection(version).await?;
            raw.send(&bytes).await?;
            expect_rejected(raw, ReasonCode::MalformedPacket).await?;
        }
    }
    Ok(())
}

async fn strings_that_are_not_utf8(context: TestCaseContext) -> Result<()> {
    // A stray byte, a surrogate, an overlong encoding, a truncated sequence, a code point above U+10FFFF.
    let contents: &[&[u8]] = &[b"a\xFF", b"a\xED\xA0\x80", b"a\xC1\xA1", b"a\xE2\x82", b"a\xF4\x90\x80\x80"];
    for content in contents {
        every_string(&context, content).await?;
    }
    Ok(())
}

async fn strings_with_a_null_character(context: TestCaseContext) -> Result<()> {
    every_string(&context, b"a\0b").await
}

async fn a_byte_order_mark_is_a_character(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let plain = context.topic("t");
        let marked = format!("\u{FEFF}{plain}");
        let mut subscriber = context.subscriber(version, &marked, QoS::AtMostOnce).await?;
        let mut publisher = context.client(version).await?;
        publisher.send(publish(version, &plain, "without")).await?;
        publisher.send(publish(version, &marked, "with")).await?;
        publisher.expect_quiet().await?;
        subscriber.expect(publish(version, &marked, "with")).await?;
        subscriber.expect_quiet().await?;
    }
    Ok(())
}

async fn qos_3(context: TestCaseContext) -> Result<()> {
    let bytes = |version| frame(0x36, &[&text("a"), &[0, 1], no_properties(version)]);
    expect_disconnect_in_both(&context, bytes, ReasonCode::MalformedPacket).await
}

async fn dup_with_qos_0(context: TestCaseContext) -> Result<()> {
    let bytes = |version| frame(0x38, &[&text("a"), no_properties(version)]);
    expect_disconnect_in_both(&context, bytes, ReasonCode::MalformedPacket).await
}

async fn wildcards_in_topic_names(context: TestCaseContext) -> Result<()> {
    for topic in ["#", "+", "a/#", "a/+/b", "a+b", "a#"] {
        expect_disconnect_in_both(
            &context,
            |version| publish(version, topic, "x"),
            ReasonCode::TopicNameInvalid,
        )
        .await?;
    }
    for version in STANDARD_VERSIONS {
        let will = if version.is_v5() { vec![0] } else { Vec::new() };
        let mut raw = context.open_connection(version).await?;
        raw.send(connect(version, 0x06, &[&text("id"), &will, &text("a/#"), &text("gone")])).await?;
        expect_rejected(raw, ReasonCode::TopicNameInvalid).await?;
    }
    Ok(())
}

async fn empty_topic_names_and_filters(context: TestCaseContext) -> Result<()> {
    expect_disconnect_in_both(&context, |version| publish(version, "", "x"), ReasonCode::ProtocolError)
        .await?;
    expect_disconnect_in_both(&context, |version| subscribe(version, "", 0), ReasonCode::TopicFilterInvalid)
        .await?;
    expect_disconnect_in_both(&context, |version| unsubscribe(version, ""), ReasonCode::TopicFilterInvalid)
        .await
}

async fn misplaced_wildcards(context: TestCaseContext) -> Result<()> {
    for filter in ["#/a", "a/#/b", "a#", "a/b#", "+a", "a/b+/c", "a+/b", "##", "++", "a/+#"] {
        expect_disconnect_in_both(
            &context,
            |version| subscribe(version, filter, 0),
            ReasonCode::TopicFilterInvalid,
        )
        .await
        .with_context(|| filter.to_owned())?;
        expect_disconnect_in_both(
            &context,
            |version| unsubscribe(version, filter),
            ReasonCode::TopicFilterInvalid,
        )
        .await?;
    }
    Ok(())
}

async fn requests_without_a_filter(context: TestCaseContext) -> Result<()> {
    for first in [0x82, 0xA2] {
        let bytes = |version| frame(first, &[&[0, 1], no_properties(version)]);
        expect_disconnect_in_both(&context, bytes, ReasonCode::ProtocolError).await?;
    }
    Ok(())
}

async fn subscription_options_that_are_reserved(context: TestCaseContext) -> Result<()> {
    let malformed = ReasonCode::MalformedPacket;
    for options in [0x03, 0x40, 0x80, 0xC0] {
        expect_disconnect_in_both(&context, |version| subscribe(version, "a", options), malformed).await?;
    }
    for options in [0x04, 0x08, 0x10, 0x20] {
        expect_disconnect(&context, Version::V311, &subscribe(Version::V311, "a", options), malformed)
            .await?;
    }
    // Retain Handling 3.
    expect_disconnect(&context, Version::V5, &subscribe(Version::V5, "a", 0x30), ReasonCode::ProtocolError)
        .await
}

/// The transport is a byte stream, so only the length fields determine packet boundaries.
async fn split_and_coalesced_packets(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let id = context.id().to_string();
        let hello = connect(version, 0x02, &[&text(&id)]);
        let mut raw = context.open_connection(version).await?;
        for byte in hello.iter().chain(&subscribe(version, &topic, 0)) {
            raw.send([*byte]).await?;
        }
        raw.packet().await?;
        raw.expect(frame(0x90, &[&[0, 1], no_properties(version), &[0]])).await?;
        let all = ["1", "2", "3"].map(|payload| publish(version, &topic, payload));
        let bytes = all.concat();
        let (one, two) = bytes.split_at(bytes.len() / 2);
        raw.send(one).await?;
        raw.send([two, &[0xC0, 0]].concat()).await?;
        let [one, two, three] = all;
        raw.expect_all(&[one, two, three, vec![0xD0, 0]]).await?;
    }
    Ok(())
}

async fn a_packet_that_is_too_large(context: TestCaseContext) -> Result<()> {
    // The limit is one megabyte, as announced in CONNACK. The length alone is enough to reject the packet.
    let bytes = |_| vec![0x30, 0xFF, 0xFF, 0xFF, 0x7F];
    expect_disconnect_in_both(&context, bytes, ReasonCode::PacketTooLarge).await
}
