//! DISCONNECT, in both directions.

use anyhow::{Result, ensure};
use revoq_mqtt::{Packet, QoS, ReasonCode, Version};

use crate::context::{STANDARD_VERSIONS, TestCaseContext, message};
use crate::wire::{frame, properties, publish, user_property};

crate::cases!(
    a_client_disconnect_closes_the_connection,
    packets_after_disconnect_are_ignored,
    a_session_expiry_that_cannot_be_set,
    the_broker_sends_nothing_after_disconnect,
    a_malformed_packet_affects_no_other_client,
);

async fn a_client_disconnect_closes_the_connection(context: TestCaseContext) -> Result<()> {
    let text = [&[0x1F][..], &crate::wire::text("why")].concat();
    let forms = [
        (Version::V31, vec![0xE0, 0]),
        (Version::V311, vec![0xE0, 0]),
        (Version::V5, vec![0xE0, 0]),
        (Version::V5, vec![0xE0, 1, 0x81]),
        (
            Version::V5,
            frame(0xE0, &[&[0], &properties(&[&text, &user_property("a", "1"), &[0x11, 0, 0, 0, 0]])]),
        ),
    ];
    for (version, bytes) in forms {
        let mut client = context.client(version).await?;
        client.send(bytes).await?;
        // The broker closes the connection without a response.
        client.ended().await?;
    }
    Ok(())
}

async fn packets_after_disconnect_are_ignored(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut watcher = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
        let mut client = context.client(version).await?;
        client.send([&[0xE0, 0][..], &publish(version, &topic, "x"), &[0xC0, 0]].concat()).await?;
        client.ended().await?;
        watcher.expect_quiet().await?;
    }
    Ok(())
}

/// DISCONNECT cannot set a non-zero Session Expiry Interval if the interval in CONNECT was zero.
async fn a_session_expiry_that_cannot_be_set(context: TestCaseContext) -> Result<()> {
    for asked in [None, Some(0)] {
        let mut connect = context.connect(Version::V5);
        connect.properties.session_expiry_s = asked;
        let mut client = context.join(&connect).await?.0;
        client.send(frame(0xE0, &[&[0], &properties(&[&[0x11, 0, 0, 0, 5]])])).await?;
        client.disconnected(ReasonCode::ProtocolError).await?;
    }
    Ok(())
}

/// A client sends a malformed packet while it is receiving messages. DISCONNECT is the last packet it gets.
async fn the_broker_sends_nothing_after_disconnect(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut client = context.subscriber(Version::V5, &topic, QoS::AtMostOnce).await?;
    let mut publisher = context.client(Version::V5).await?;
    let all: Vec<u8> = (0..500).flat_map(|_| publish(Version::V5, &topic, "x")).collect();
    publisher.send(&all).await?;
    client.send([0, 0]).await?;
    publisher.send(&all).await?;
    loop {
        match client.packet().await? {
            Packet::Publish(_) => {}
            Packet::Disconnect(packet) => {
                ensure!(packet.reason == ReasonCode::MalformedPacket, client.failed("expected 0x81"));
                ensure!(packet.session_expiry_s.is_none(), client.failed("unexpected session expiry"));
                break;
            }
            _ => return Err(client.failed("PUBLISH or DISCONNECT was expected")),
        }
    }
    client.ended().await?;
    publisher.expect_quiet().await
}

async fn a_malformed_packet_affects_no_other_client(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut bystander = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
        let mut faulty = context.subscriber(version, &topic, QoS::AtMostOnce).await?;
        faulty.send([0, 0]).await?;
        faulty.disconnected(ReasonCode::MalformedPacket).await?;
        context.client(version).await?.publish(message(&topic, "x")).await?;
        bystander.take("x").await?;
        bystander.expect_quiet().await?;
    }
    Ok(())
}
