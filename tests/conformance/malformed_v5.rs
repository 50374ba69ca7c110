//! Invalid properties and reason codes, which apply only to MQTT 5.0.

use anyhow::{Context, Result};
use revoq_mqtt::{ReasonCode, Version};

use crate::context::TestCaseContext;
use crate::malformed::{expect_disconnect, expect_rejected};
use crate::wire::{connect_as, frame, properties, text, user_property, varint};

crate::cases!(
    non_minimal_variable_byte_integers,
    properties_that_the_packet_may_not_carry,
    duplicate_properties,
    values_out_of_range,
    user_properties_that_are_not_utf8,
    string_properties_that_are_not_utf8,
    wildcards_in_a_response_topic,
    properties_that_overrun_the_packet,
    reason_codes_that_the_packet_may_not_carry,
    a_subscription_identifier_from_a_client,
    invalid_connect_properties,
);

const MALFORMED: ReasonCode = ReasonCode::MalformedPacket;
const PROTOCOL_ERROR: ReasonCode = ReasonCode::ProtocolError;

async fn publish_with(context: &TestCaseContext, list: &[&[u8]], reason: ReasonCode) -> Result<()> {
    let bytes = frame(0x30, &[&text("a"), &properties(list), b"x"]);
    expect_disconnect(context, Version::V5, &bytes, reason)
        .await
        .with_context(|| format!("properties {list:02x?}"))
}

async fn non_minimal_variable_byte_integers(context: TestCaseContext) -> Result<()> {
    // PINGREQ with a length of 0 in two bytes; PUBLISH with a Property Length of 0 in two bytes.
    expect_disconnect(&context, Version::V5, &[0xC0, 0x80, 0x00], MALFORMED).await?;
    expect_disconnect(&context, Version::V5, &frame(0x30, &[&text("a"), &[0x80, 0x00]]), MALFORMED).await?;
    // A subscription identifier of 1 in two bytes.
    let bytes = frame(0x82, &[&[0, 1], &properties(&[&[0x0B, 0x81, 0x00]]), &text("a"), &[0]]);
    expect_disconnect(&context, Version::V5, &bytes, MALFORMED).await
}

async fn properties_that_the_packet_may_not_carry(context: TestCaseContext) -> Result<()> {
    let expiry: &[u8] = &[0x11, 0, 0, 0, 1];
    // An unknown property, then a CONNECT property in a PUBLISH.
    publish_with(&context, &[&[0x7F, 0]], MALFORMED).await?;
    publish_with(&context, &[expiry], MALFORMED).await?;
    for bytes in [
        frame(0x40, &[&[0, 1, 0], &properties(&[expiry])]),
        frame(0x82, &[&[0, 1], &properties(&[expiry]), &text("a"), &[0]]),
        frame(0xA2, &[&[0, 1], &properties(&[&[0x0B, 1]]), &text("a")]),
        frame(0xE0, &[&[0], &properties(&[&[0x21, 0, 1]])]),
        frame(0xF0, &[&[0x18], &properties(&[expiry])]),
    ] {
        expect_disconnect(&context, Version::V5, &bytes, MALFORMED).await?;
    }
    Ok(())
}

async fn duplicate_properties(context: TestCaseContext) -> Result<()> {
    let twice: &[&[u8]] = &[&[0x01, 0], &[0x02, 0, 0, 0, 9], &[0x23, 0, 1]];
    for one in twice {
        publish_with(&context, &[one, one], PROTOCOL_ERROR).await?;
    }
    for one in
        [[vec![0x03], text("a")].concat(), [vec![0x08], text("a")].concat(), [vec![0x09], text("a")].concat()]
    {
        publish_with(&context, &[&one, &one], PROTOCOL_ERROR).await?;
    }
    for bytes in [
        frame(0x82, &[&[0, 1], &properties(&[&[0x0B, 1], &[0x0B, 1]]), &text("a"), &[0]]),
        frame(0xE0, &[&[0], &properties(&[&[0x11, 0, 0, 0, 0], &[0x11, 0, 0, 0, 0]])]),
    ] {
        expect_disconnect(&context, Version::V5, &bytes, PROTOCOL_ERROR).await?;
    }
    Ok(())
}

async fn values_out_of_range(context: TestCaseContext) -> Result<()> {
    // A payload format of 2; a topic alias of 0, and a topic alias above the maximum in CONNACK.
    publish_with(&context, &[&[0x01, 2]], PROTOCOL_ERROR).await?;
    publish_with(&context, &[&[0x23, 0, 0]], ReasonCode::TopicAliasInvalid).await?;
    publish_with(&context, &[&[0x23, 0xFF, 0xFF]], ReasonCode::TopicAliasInvalid).await?;
    let bytes = frame(0x82, &[&[0, 1], &properties(&[&[0x0B, 0]]), &text("a"), &[0]]);
    expect_disconnect(&context, Version::V5, &bytes, PROTOCOL_ERROR).await
}

async fn user_properties_that_are_not_utf8(context: TestCaseContext) -> Result<()> {
    let name = [&[0x26][..], &text(b"\xFF"), &text("value")].concat();
    let value = [&[0x26][..], &text("name"), &text(b"\xED\xA0\x80")].concat();
    let null = user_property("name", "a\0b");
    for one in [name, value, null] {
        publish_with(&context, &[&one], MALFORMED).await?;
        let bytes = frame(0x82, &[&[0, 1], &properties(&[&one]), &text("a"), &[0]]);
        expect_disconnect(&context, Version::V5, &bytes, MALFORMED).await?;
    }
    Ok(())
}

async fn string_properties_that_are_not_utf8(context: TestCaseContext) -> Result<()> {
    for id in [0x03, 0x08] {
        publish_with(&context, &[&[&[id][..], &text(b"a\xFF")].concat()], MALFORMED).await?;
        publish_with(&context, &[&[&[id][..], &text(b"a\0")].concat()], MALFORMED).await?;
    }
    Ok(())
}

async fn wildcards_in_a_response_topic(context: TestCaseContext) -> Result<()> {
    for topic in ["a/#", "+/a", "a+"] {
        let response = [&[0x08][..], &text(topic)].concat();
        publish_with(&context, &[&response], ReasonCode::TopicNameInvalid).await?;
    }
    Ok(())
}

async fn properties_that_overrun_the_packet(context: TestCaseContext) -> Result<()> {
    let bytes = frame(0x30, &[&text("a"), &varint(20), &[0x01, 0]]);
    expect_disconnect(&context, Version::V5, &bytes, MALFORMED).await?;
    // A property that extends past the Property Length.
    let bytes = frame(0x30, &[&text("a"), &varint(3), &[0x02, 0, 0], b"payload"]);
    expect_disconnect(&context, Version::V5, &bytes, MALFORMED).await
}

async fn reason_codes_that_the_packet_may_not_carry(context: TestCaseContext) -> Result<()> {
    for bytes in [
        // 0x42 is not a reason code. 0x18 and 0x8F belong to other packet types.
        frame(0x40, &[&[0, 1, 0x42]]),
        frame(0x40, &[&[0, 1, 0x18]]),
        frame(0x50, &[&[0, 1, 0x8F]]),
        frame(0x62, &[&[0, 1, 0x80]]),
        frame(0x70, &[&[0, 1, 0x10]]),
        frame(0xE0, &[&[0x10]]),
        frame(0xF0, &[&[0x80], &properties(&[&[&[0x15][..], &text("x")].concat()])]),
    ] {
        expect_disconnect(&context, Version::V5, &bytes, PROTOCOL_ERROR).await?;
    }
    Ok(())
}

async fn a_subscription_identifier_from_a_client(context: TestCaseContext) -> Result<()> {
    publish_with(&context, &[&[0x0B, 1]], PROTOCOL_ERROR).await
}

async fn invalid_connect_properties(context: TestCaseContext) -> Result<()> {
    let method = [&[0x15][..], &text("x")].concat();
    let wrong: &[(&[&[u8]], ReasonCode)] = &[
        // Zero for Receive Maximum and Maximum Packet Size; 2 for the two flags.
        (&[&[0x21, 0, 0]], PROTOCOL_ERROR),
        (&[&[0x27, 0, 0, 0, 0]], PROTOCOL_ERROR),
        (&[&[0x17, 2]], PROTOCOL_ERROR),
        (&[&[0x19, 2]], PROTOCOL_ERROR),
        // Duplicate properties.
        (&[&[0x11, 0, 0, 0, 1], &[0x11, 0, 0, 0, 1]], PROTOCOL_ERROR),
        (&[&[0x22, 0, 1], &[0x22, 0, 1]], PROTOCOL_ERROR),
        (&[&method, &method], PROTOCOL_ERROR),
        // Data without a method; a property of PUBLISH.
        (&[&[0x16, 0, 1, b'x']], PROTOCOL_ERROR),
        (&[&[0x01, 0]], MALFORMED),
    ];
    for (list, reason) in wrong {
        let mut raw = context.open_connection(Version::V5).await?;
        raw.send(connect_as("MQTT", 5, 0x02, &properties(list), &[&text("id")])).await?;
        expect_rejected(raw, *reason).await.with_context(|| format!("properties {list:02x?}"))?;
    }
    Ok(())
}
