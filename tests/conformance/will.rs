//! Wills of clean sessions.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Connect, Disconnect, Packet, QoS, ReasonCode, Version, Will};
use revoq_tests::packets;
use revoq_tests::raw::RawMqttClient;

use crate::context::{QOS, STANDARD_VERSIONS, TestCaseContext, VERSIONS};
use crate::wire::{connect_as, frame, no_properties, properties, text, user_property};

crate::cases!(
    when_the_connection_is_lost,
    after_a_protocol_violation,
    after_a_disconnect_with_a_non_zero_code,
    not_after_a_normal_disconnect,
    not_without_a_will,
    not_for_a_rejected_client,
    at_each_qos,
    retained_or_not,
    with_its_properties,
    the_delay_ends_with_the_session,
);

fn will(topic: &str, qos: QoS, retain: bool) -> Result<Will> {
    Ok(Will { retain, ..packets::will(topic, "gone", qos)? })
}

/// Returns a subscriber to a will topic, and a client with that will.
async fn pair(context: &TestCaseContext, version: Version) -> Result<(RawMqttClient, RawMqttClient)> {
    let topic = context.topic("will");
    let watcher = context.subscriber(version, &topic, QoS::ExactlyOnce).await?;
    let will = Some(will(&topic, QoS::AtMostOnce, false)?);
    let client = context.on_last_node().join(&Connect { will, ..context.connect(version) }).await?.0;
    Ok((watcher, client))
}

/// Expects the will to arrive exactly once.
async fn expect_will(mut watcher: RawMqttClient) -> Result<()> {
    let got = watcher.take("gone").await?;
    ensure!(!got.retain && !got.dup, watcher.failed("expected neither RETAIN nor DUP"));
    watcher.expect_quiet().await
}

async fn when_the_connection_is_lost(context: TestCaseContext) -> Result<()> {
    for version in VERSIONS {
        let (mut watcher, mut client) = pair(&context, version).await?;
        client.expect_quiet().await?;
        // The will is not published while the client is connected.
        watcher.expect_quiet().await?;
        client.drop_connection().await;
        expect_will(watcher).await?;
    }
    Ok(())
}

async fn after_a_protocol_violation(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        for (bytes, reason) in [
            (vec![0, 0], ReasonCode::MalformedPacket),
            (vec![0xD0, 0], ReasonCode::ProtocolError),
            // A truncated packet, followed by the end of the stream.
            (vec![0x30, 9], ReasonCode::Success),
        ] {
            let (watcher, mut client) = pair(&context, version).await?;
            client.send(bytes).await?;
            if reason.is_error() {
                client.disconnected(reason).await?;
            } else {
                client.drop_connection().await;
            }
            expect_will(watcher).await?;
        }
    }
    Ok(())
}

async fn after_a_disconnect_with_a_non_zero_code(context: TestCaseContext) -> Result<()> {
    for code in [0x04, 0x80, 0x81, 0x83, 0x93, 0x97] {
        let (watcher, mut client) = pair(&context, Version::V5).await?;
        client.send([0xE0, 1, code]).await?;
        client.ended().await?;
        expect_will(watcher).await.with_context(|| format!("code {code:#04x}"))?;
    }
    Ok(())
}

async fn not_after_a_normal_disconnect(context: TestCaseContext) -> Result<()> {
    let forms: [(Version, &[u8]); 4] = [
        (Version::V311, &[0xE0, 0]),
        (Version::V5, &[0xE0, 0]),
        (Version::V5, &[0xE0, 1, 0]),
        (Version::V5, &[0xE0, 2, 0, 0]),
    ];
    for (version, bytes) in forms {
        let (mut watcher, mut client) = pair(&context, version).await?;
        client.send(bytes).await?;
        client.ended().await?;
        watcher.expect_quiet().await?;
    }
    Ok(())
}

async fn not_without_a_will(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut watcher = context.subscriber(version, &format!("{topic}/#"), QoS::AtMostOnce).await?;
        let connect = Connect { client_id: topic.parse()?, ..context.connect(version) };
        context.on_last_node().join(&connect).await?.0.drop_connection().await;
        // The next client with the same identifier does not trigger a will either.
        context.on_last_node().join(&connect).await?.0.expect_quiet().await?;
        watcher.expect_quiet().await?;
    }
    Ok(())
}

async fn not_for_a_rejected_client(context: TestCaseContext) -> Result<()> {
    for (version, flags, id, list) in [
        (Version::V311, 0x04, "", vec![]),
        (Version::V5, 0x06, "id", [&[0x15][..], &text("method")].concat()),
    ] {
        let topic = context.topic("will");
        let mut watcher = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
        let list = if version.is_v5() { properties(&[&list]) } else { vec![] };
        let payload: &[&[u8]] = &[&text(id), no_properties(version), &text(&topic), &text("gone")];
        let mut raw = context.on_last_node().open_connection(version).await?;
        raw.send(connect_as("MQTT", version.level(), flags, &list, payload)).await?;
        raw.refused().await?;
        watcher.expect_quiet().await?;
    }
    Ok(())
}

async fn at_each_qos(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        for qos in QOS {
            let topic = context.topic("will");
            let mut watcher = context.subscriber(version, &topic, QoS::ExactlyOnce).await?;
            let will = Some(will(&topic, qos, false)?);
            let client = context.on_last_node().join(&Connect { will, ..context.connect(version) }).await?.0;
            client.drop_connection().await;
            ensure!(watcher.take("gone").await?.qos == qos, watcher.failed("expected the will's QoS"));
        }
    }
    Ok(())
}

async fn retained_or_not(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        for retain in [false, true] {
            let topic = context.topic("will");
            let mut watcher = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
            let will = Some(will(&topic, QoS::AtLeastOnce, retain)?);
            context.join(&Connect { will, ..context.connect(version) }).await?.0.drop_connection().await;
            ensure!(!watcher.take("gone").await?.retain, watcher.failed("unexpected RETAIN flag"));
            let mut late = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
            if retain {
                ensure!(late.take("gone").await?.retain, late.failed("RETAIN was expected"));
            }
            late.expect_quiet().await?;
        }
    }
    Ok(())
}

async fn with_its_properties(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("will");
    let id = text(context.id().to_string());
    let mut watcher = context.subscriber(Version::V5, &topic, QoS::AtMostOnce).await?;
    let list = properties(&[
        &[0x01, 1],
        &user_property("b", "1"),
        &user_property("a", "2"),
        &user_property("b", "1"),
        &[&[0x03][..], &text("text/plain")].concat(),
        &[&[0x08][..], &text("answers")].concat(),
        &[&[0x09][..], &text([1, 2, 0xFF])].concat(),
    ]);
    let mut client = context.on_last_node().open_connection(Version::V5).await?;
    client.send(connect_as("MQTT", 5, 0x06, &[0], &[&id, &list, &text(&topic), &text("gone")])).await?;
    client.packet().await?;
    client.drop_connection().await;
    watcher.expect(frame(0x30, &[&text(&topic), &list, b"gone"])).await
}

/// The session ends with the connection, so the will is published regardless of the Will Delay Interval.
async fn the_delay_ends_with_the_session(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("will");
    let mut watcher = context.subscriber(Version::V5, &topic, QoS::AtMostOnce).await?;
    let will = Some(Will { delay_s: 1000, ..will(&topic, QoS::AtMostOnce, false)? });
    let mut client = context.on_last_node().join(&Connect { will, ..context.connect(Version::V5) }).await?.0;
    client.send_packet(&Packet::Disconnect(Disconnect::new(ReasonCode::DisconnectWithWill))).await?;
    client.ended().await?;
    watcher.take("gone").await?;
    watcher.expect_quiet().await
}
