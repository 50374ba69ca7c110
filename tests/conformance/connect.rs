//! CONNECT: its required contents, and how the broker handles it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Auth, Authentication, ClientId, Connect, Packet, QoS, ReasonCode, Version, Will};
use revoq_tests::packets;
use revoq_tests::raw::RawMqttClient;

use crate::context::{STANDARD_VERSIONS, TestCaseContext, VERSIONS, message_at};
use crate::malformed::{expect_disconnect, expect_rejected};
use crate::timers::before_expiry;
use crate::wire::{connect, connect_as, frame, no_properties, properties, publish, subscribe, text};

crate::cases!(
    the_first_packet_is_connect,
    a_second_connect,
    protocol_names,
    protocol_levels,
    the_reserved_flag,
    will_flags,
    will_fields_must_match_the_flags,
    credentials_must_match_the_flags,
    a_password_without_a_user_name,
    the_order_of_the_payload,
    client_identifiers,
    a_client_identifier_that_is_too_long,
    an_empty_client_identifier,
    an_assigned_client_identifier_identifies_the_session,
    packets_after_a_rejected_connect_are_ignored,
    packets_before_connack,
    a_client_identifier_is_taken_over,
    an_unsupported_authentication_method,
    authentication_without_a_method,
    an_idle_client_exceeds_the_keepalive,
    no_keepalive,
);

async fn open_and_send(context: &TestCaseContext, version: Version, bytes: &[u8]) -> Result<RawMqttClient> {
    let mut raw = context.open_connection(version).await?;
    raw.send(bytes).await?;
    Ok(raw)
}

async fn the_first_packet_is_connect(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        for bytes in [
            publish(version, "a", "x"),
            subscribe(version, "a", 0),
            frame(0xC0, &[]),
            frame(0xE0, &[]),
            frame(0x40, &[&[0, 1]]),
            frame(0x20, &[&[0, 0], no_properties(version)]),
        ] {
            open_and_send(&context, version, &bytes).await?.ended().await?;
        }
    }
    open_and_send(&context, Version::V5, &[0xF0, 0]).await?.ended().await
}

async fn a_second_connect(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let bytes = connect(version, 0x02, &[&text("another")]);
        expect_disconnect(&context, version, &bytes, ReasonCode::ProtocolError).await?;
    }
    Ok(())
}

async fn protocol_names(context: TestCaseContext) -> Result<()> {
    for name in ["MQTX", "mqtt", "MQTT5", "MQIsd", ""] {
        for level in [4, 5] {
            let empty: &[u8] = if level == 5 { &[0] } else { &[] };
            let bytes = connect_as(name, level, 0x02, empty, &[&text("id")]);
            let raw = open_and_send(&context, Version::V311, &bytes).await?;
            raw.ended().await.with_context(|| format!("protocol name {name:?}"))?;
        }
    }
    Ok(())
}

async fn protocol_levels(context: TestCaseContext) -> Result<()> {
    for level in [0, 2, 6, 0x83, 0x85, 0xFF] {
        let bytes = connect_as("MQTT", level, 0x02, &[], &[&text("id")]);
        let mut raw = open_and_send(&context, Version::V311, &bytes).await?;
        raw.expect([0x20, 2, 0, 1]).await?;
        raw.ended().await?;
    }
    Ok(())
}

async fn the_reserved_flag(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let raw = open_and_send(&context, version, &connect(version, 0x03, &[&text("id")])).await?;
        expect_rejected(raw, ReasonCode::MalformedPacket).await?;
    }
    Ok(())
}

async fn will_flags(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        // Without a will: Will QoS 1, 2 and 3, and Will Retain. With a will: Will QoS 3.
        let fields = [no_properties(version), &text("w"), &text("gone")].concat();
        let wrong: [(u8, &[u8]); 5] = [(0x0A, &[]), (0x12, &[]), (0x1A, &[]), (0x22, &[]), (0x1E, &fields)];
        for (flags, fields) in wrong {
            let raw =
                open_and_send(&context, version, &connect(version, flags, &[&text("id"), fields])).await?;
            let result = expect_rejected(raw, ReasonCode::MalformedPacket).await;
            result.with_context(|| format!("flags {flags:#04x}"))?;
        }
    }
    Ok(())
}

async fn will_fields_must_match_the_flags(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = text("w");
        let payload = text("gone");
        let properties = no_properties(version);
        // No will fields; no will payload; will fields without the Will Flag.
        for (flags, fields) in
            [(0x06, vec![]), (0x06, vec![properties, &topic]), (0x02, vec![properties, &topic, &payload])]
        {
            let bytes = connect(version, flags, &[&text("id"), &fields.concat()]);
            expect_rejected(open_and_send(&context, version, &bytes).await?, ReasonCode::MalformedPacket)
                .await?;
        }
    }
    Ok(())
}

async fn credentials_must_match_the_flags(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let name = text("name");
        let password = text("password");
        let malformed: &[(u8, &[&[u8]])] =
            &[(0x82, &[]), (0xC2, &[&name]), (0x02, &[&name]), (0x82, &[&name, &password])];
        for (flags, fields) in malformed {
            let bytes = connect(version, *flags, &[&text("id"), &fields.concat()]);
            let result =
                expect_rejected(open_and_send(&context, version, &bytes).await?, ReasonCode::MalformedPacket)
                    .await;
            result.with_context(|| format!("flags {flags:#04x}, {} fields", fields.len()))?;
        }
        let id = text(context.id().to_string());
        let accepted: &[(u8, &[&[u8]])] = &[(0x02, &[]), (0x82, &[&name]), (0xC2, &[&name, &password])];
        for (flags, fields) in accepted {
            let mut raw =
                open_and_send(&context, version, &connect(version, *flags, &[&id, &fields.concat()])).await?;
            expect_accepted(&mut raw).await?;
        }
    }
    Ok(())
}

async fn expect_accepted(raw: &mut RawMqttClient) -> Result<()> {
    match raw.packet().await? {
        Packet::ConnAck(ack) if ack.reason == ReasonCode::Success => raw.expect_quiet().await,
        _ => Err(raw.failed("CONNACK with success was expected")),
    }
}

async fn a_password_without_a_user_name(context: TestCaseContext) -> Result<()> {
    let old = connect(Version::V311, 0x42, &[&text("id"), &text("password")]);
    open_and_send(&context, Version::V311, &old).await?.ended().await?;
    let id = text(context.id().to_string());
    let new = connect(Version::V5, 0x42, &[&id, &text("password")]);
    expect_accepted(&mut open_and_send(&context, Version::V5, &new).await?).await
}

/// The order is client identifier, will, user name, password. Any other order would yield a different will.
async fn the_order_of_the_payload(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("will");
        let id = context.id().to_string();
        let mut watcher = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
        let payload: &[&[u8]] = &[
            &text(&id),
            no_properties(version),
            &text(&topic),
            &text("gone"),
            &text("name"),
            &text("password"),
        ];
        let mut raw = open_and_send(&context, version, &connect(version, 0xC6, payload)).await?;
        expect_accepted(&mut raw).await?;
        raw.drop_connection().await;
        watcher.take("gone").await?;
        watcher.expect_quiet().await?;
    }
    Ok(())
}

async fn client_identifiers(context: TestCaseContext) -> Result<()> {
    let alphabet = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let mut ids: Vec<String> =
        alphabet.as_bytes().chunks(23).map(|id| String::from_utf8_lossy(id).into()).collect();
    ids.extend(["7".to_owned(), "x".repeat(24), "y".repeat(200), "gerät/+#$ 中".to_owned()]);
    for version in VERSIONS {
        for id in &ids {
            let connect = Connect::new(version, id.parse::<ClientId>()?);
            context.join(&connect).await?.0.expect_quiet().await?;
        }
    }
    Ok(())
}

async fn a_client_identifier_that_is_too_long(context: TestCaseContext) -> Result<()> {
    let id = text("x".repeat(1025));
    for version in [Version::V31, Version::V311] {
        let mut raw = open_and_send(&context, version, &connect(version, 0x02, &[&id])).await?;
        raw.expect([0x20, 2, 0, 2]).await?;
        raw.ended().await?;
    }
    let raw = open_and_send(&context, Version::V5, &connect(Version::V5, 0x02, &[&id])).await?;
    expect_rejected(raw, ReasonCode::ClientIdentifierNotValid).await
}

async fn an_empty_client_identifier(context: TestCaseContext) -> Result<()> {
    let empty = text("");
    // MQTT 3.1 requires a client identifier. MQTT 3.1.1 requires one only with Clean Session 0.
    for (version, flags) in [(Version::V31, 0x02), (Version::V31, 0x00), (Version::V311, 0x00)] {
        let mut raw = open_and_send(&context, version, &connect(version, flags, &[&empty])).await?;
        raw.expect([0x20, 2, 0, 2]).await?;
        raw.ended().await?;
    }
    let mut one = open_and_send(&context, Version::V311, &connect(Version::V311, 0x02, &[&empty])).await?;
    one.expect([0x20, 2, 0, 0]).await?;
    // A second client with an empty identifier is distinct, so it does not take over the first client's
    // session.
    let mut two = open_and_send(&context, Version::V311, &connect(Version::V311, 0x02, &[&empty])).await?;
    two.expect([0x20, 2, 0, 0]).await?;
    one.expect_quiet().await?;
    two.expect_quiet().await?;
    let mut assigned = Vec::new();
    for flags in [0x00, 0x02] {
        let mut raw = open_and_send(&context, Version::V5, &connect(Version::V5, flags, &[&empty])).await?;
        let Packet::ConnAck(ack) = raw.packet().await? else { return Err(raw.failed("CONNACK expected")) };
        let id = ack.properties.assigned_client_id.context("no assigned client identifier")?;
        ensure!(!id.is_empty() && !assigned.contains(&id), "{id:?} is empty or already in {assigned:?}");
        assigned.push(id);
    }
    Ok(())
}

async fn an_assigned_client_identifier_identifies_the_session(context: TestCaseContext) -> Result<()> {
    let (nameless, ack) = context.join(&Connect::new(Version::V5, ClientId::default())).await?;
    let id = ack.properties.assigned_client_id.context("no assigned client identifier")?;
    let (mut named, ack) = context.join(&Connect::new(Version::V5, id)).await?;
    ensure!(ack.properties.assigned_client_id.is_none(), "unexpected assigned identifier: {ack:?}");
    nameless.disconnected(ReasonCode::SessionTakenOver).await?;
    named.expect_quiet().await
}

async fn packets_after_a_rejected_connect_are_ignored(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut watcher = context.subscriber(Version::V5, &topic, QoS::AtMostOnce).await?;
    let method = properties(&[&[&[0x15][..], &text("x")].concat()]);
    let refused = [
        (Version::V311, connect(Version::V311, 0x00, &[&text("")])),
        (Version::V5, connect_as("MQTT", 5, 0x02, &method, &[&text("id")])),
    ];
    for (version, connect) in refused {
        let bytes = [connect, publish(version, &topic, "x")].concat();
        open_and_send(&context, version, &bytes).await?.refused().await?;
    }
    // Packets after a malformed CONNECT are ignored too.
    for version in STANDARD_VERSIONS {
        let bytes = [connect(version, 0x03, &[&text("id")]), publish(version, &topic, "x")].concat();
        expect_rejected(open_and_send(&context, version, &bytes).await?, ReasonCode::MalformedPacket).await?;
    }
    watcher.expect_quiet().await
}

/// A client need not wait for CONNACK, which is still sent first. The other responses may come in any order.
async fn packets_before_connack(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let id = context.id().to_string();
        let early = publish(version, &topic, "early");
        let bytes = [
            connect(version, 0x02, &[&text(&id)]),
            subscribe(version, &topic, 0),
            early.clone(),
            vec![0xC0, 0],
        ];
        let mut raw = open_and_send(&context, version, &bytes.concat()).await?;
        let ack = raw.packet().await?;
        ensure!(matches!(ack, Packet::ConnAck(_)), raw.failed("expected CONNACK first"));
        let suback = frame(0x90, &[&[0, 1], no_properties(version), &[0]]);
        raw.expect_all(&[suback, early, vec![0xD0, 0]]).await?;
    }
    Ok(())
}

async fn a_client_identifier_is_taken_over(context: TestCaseContext) -> Result<()> {
    for (old, new) in [(Version::V5, Version::V5), (Version::V311, Version::V5), (Version::V5, Version::V311)]
    {
        let topic = context.topic("will");
        let mut watcher = context.subscriber(Version::V5, &topic, QoS::AtMostOnce).await?;
        let mut bystander = context.client(Version::V5).await?;
        let mut connect = context.connect(old);
        connect.will = Some(will(&topic));
        let (first, _) = context.join(&connect).await?;
        let (mut second, ack) = context.join(&Connect::new(new, connect.client_id.clone())).await?;
        ensure!(!ack.session_present, "Session Present is set after a clean start: {ack:?}");
        first.disconnected(ReasonCode::SessionTakenOver).await?;
        watcher.take("gone").await?;
        second.expect_quiet().await?;
        bystander.expect_quiet().await?;
    }
    Ok(())
}

fn will(topic: &str) -> Will {
    packets::will(topic, "gone", QoS::AtMostOnce).expect("a topic")
}

async fn an_unsupported_authentication_method(context: TestCaseContext) -> Result<()> {
    for data in [None, Some(bytes::Bytes::from_static(b"data"))] {
        let mut connect = context.connect(Version::V5);
        connect.properties.authentication = Some(Authentication { method: "SCRAM-SHA-1".parse()?, data });
        let mut raw = context.open_connection(Version::V5).await?;
        raw.send_packet(&Packet::Connect(Box::new(connect))).await?;
        expect_rejected(raw, ReasonCode::BadAuthenticationMethod).await?;
    }
    Ok(())
}

async fn authentication_without_a_method(context: TestCaseContext) -> Result<()> {
    let (mut raw, ack) = context.join(&context.connect(Version::V5)).await?;
    ensure!(ack.properties.authentication.is_none(), "unexpected authentication method: {ack:?}");
    raw.expect_quiet().await?;
    for reason in [ReasonCode::Success, ReasonCode::ContinueAuthentication, ReasonCode::ReAuthenticate] {
        let mut raw = context.client(Version::V5).await?;
        let authentication = Some(Authentication { method: "x".parse()?, data: None });
        raw.send_packet(&Packet::Auth(Auth { reason, authentication, properties: Default::default() }))
            .await?;
        raw.disconnected(ReasonCode::ProtocolError).await?;
    }
    expect_disconnect(&context, Version::V5, &[0xF0, 0], ReasonCode::ProtocolError).await
}

async fn an_idle_client_exceeds_the_keepalive(context: TestCaseContext) -> Result<()> {
    tokio::try_join!(
        check_keepalive_timeout(&context, Version::V311),
        check_keepalive_timeout(&context, Version::V5)
    )
    .map(|_| ())
}

async fn check_keepalive_timeout(context: &TestCaseContext, version: Version) -> Result<()> {
    let ((client, mut watcher, idle_since), keepalive) = before_expiry(|keepalive_s| async move {
        let topic = context.topic("will");
        let watcher = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
        let connect = Connect { keepalive_s, will: Some(will(&topic)), ..context.connect(version) };
        let (mut client, ack) = context.join(&connect).await?;
        // Without Server Keep Alive, the client's value applies.
        ensure!(ack.properties.server_keepalive_s.is_none(), "{ack:?}");
        // Any packet resets the keep-alive timer.
        tokio::time::sleep(Duration::from_millis(700)).await;
        let idle_since = Instant::now();
        client.publish(message_at(&context.topic("nobody"), "x", QoS::AtLeastOnce)).await?;
        Ok((client, watcher, idle_since))
    })
    .await?;
    client.disconnected(ReasonCode::KeepAliveTimeout).await?;
    let after = idle_since.elapsed();
    // The will is published, as if the network had failed.
    watcher.take("gone").await?;
    // The session scenario `end.txt` checks the exact time.
    ensure!(after + Duration::from_millis(200) > keepalive * 3 / 2, "closed after {after:?}");
    Ok(())
}

async fn no_keepalive(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let (mut client, _) = context.join(&Connect { keepalive_s: 0, ..context.connect(version) }).await?;
        tokio::time::sleep(Duration::from_millis(2500)).await;
        client.expect_quiet().await?;
    }
    Ok(())
}
