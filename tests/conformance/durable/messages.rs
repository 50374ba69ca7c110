//! Messages of a persistent session: queueing for an offline client, and redelivery.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Ack, Packet, PacketId, Publish, QoS, ReasonCode, Version};
use tokio::time::sleep;

use super::{disconnect_normally, join, offline_session, persistent_connect};
use crate::context::{STANDARD_VERSIONS, TestCaseContext, expiring, message_at};
use crate::timers::before_expiry;
use crate::wire::{frame, no_properties, text};

crate::cases!(
    messages_are_queued_for_an_offline_client,
    unacknowledged_messages_are_resent,
    pubrel_is_resent,
    rejected_messages_are_not_resent,
    inbound_qos_2_is_exactly_once_across_connections,
    identifiers_stay_in_use_across_connections,
    queued_messages_expire,
    in_flight_messages_do_not_expire,
    a_group_member_resumes_its_qos_2_exchange,
);

const V5: Version = Version::V5;

async fn messages_are_queued_for_an_offline_client(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let connect = offline_session(&context, version, &topic).await?;
        let mut publisher = context.client(version).await?;
        let qos = |n: u32| if n.is_multiple_of(2) { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
        for n in 0..20 {
            publisher.publish(message_at(&topic, &n.to_string(), qos(n))).await?;
        }
        let mut raw = join(&context, &connect, true).await?;
        // Messages with the same QoS arrive in order.
        let mut due = [0, 1];
        for _ in 0..20 {
            let got = raw.delivery().await?;
            let next = &mut due[usize::from(got.qos == QoS::ExactlyOnce)];
            let is_next = got.payload == next.to_string() && got.qos == qos(*next) && !got.dup;
            ensure!(is_next, raw.failed("expected the next message, at its QoS and without DUP"));
            raw.acknowledge(&got).await?;
            *next += 2;
        }
        raw.expect_quiet().await?;
        disconnect_normally(raw).await?;
        join(&context, &connect, true).await?.expect_quiet().await?;
    }
    Ok(())
}

async fn unacknowledged_messages_are_resent(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let connect = offline_session(&context, version, &topic).await?;
        let mut raw = join(&context, &connect, true).await?;
        let mut publisher = context.client(version).await?;
        let mut sent = Vec::new();
        for n in 0..6_u32 {
            let qos = if n % 2 == 0 { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
            publisher.publish(message_at(&topic, &n.to_string(), qos)).await?;
            sent.push(raw.delivery().await?);
        }
        // Acknowledge one message. The others are resent on every reconnect, in order and with their
        // identifiers.
        raw.acknowledge(&sent.remove(3)).await?;
        raw.expect_quiet().await?;
        raw.drop_connection().await;
        publisher.publish(message_at(&topic, "new", QoS::AtLeastOnce)).await?;
        for last in [false, true] {
            let mut raw = join(&context, &connect, true).await?;
            for expected in &sent {
                let again = raw.delivery().await?;
                let expected = Publish { dup: true, ..expected.clone() };
                ensure!(again == expected, raw.failed("expected the same message with DUP"));
                if last {
                    raw.acknowledge(&again).await?;
                }
            }
            let new = raw.delivery().await?;
            // The queued message may have been in flight when the connection ended, so DUP may be set the
            // first time too.
            ensure!(new.payload == "new" && (new.dup || !last), raw.failed("expected the queued message"));
            raw.expect_quiet().await?;
            raw.drop_connection().await;
        }
        let mut raw = join(&context, &connect, true).await?;
        raw.take("new").await?;
        raw.expect_quiet().await?;
    }
    Ok(())
}

async fn pubrel_is_resent(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let connect = offline_session(&context, version, &topic).await?;
        let mut raw = join(&context, &connect, true).await?;
        context.client(version).await?.publish(message_at(&topic, "x", QoS::ExactlyOnce)).await?;
        let id = raw.delivery().await?.packet_id.context("QoS 2 has an identifier")?;
        let pubrel = Packet::PubRel(Ack::new(id, ReasonCode::Success));
        raw.send_packet(&Packet::PubRec(Ack::new(id, ReasonCode::Success))).await?;
        raw.expect_packet(&pubrel).await?;
        raw.drop_connection().await;
        // The PUBLISH is not resent.
        let mut raw = join(&context, &connect, true).await?;
        raw.expect_packet(&pubrel).await?;
        raw.expect_quiet().await?;
        raw.send_packet(&Packet::PubComp(Ack::new(id, ReasonCode::Success))).await?;
        raw.expect_quiet().await?;
        disconnect_normally(raw).await?;
        join(&context, &connect, true).await?.expect_quiet().await?;
    }
    Ok(())
}

async fn rejected_messages_are_not_resent(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let connect = offline_session(&context, V5, &topic).await?;
    let mut raw = join(&context, &connect, true).await?;
    let mut publisher = context.client(V5).await?;
    for (qos, ack) in [(QoS::AtLeastOnce, 0x40), (QoS::ExactlyOnce, 0x50)] {
        publisher.publish(message_at(&topic, "x", qos)).await?;
        let id = raw.delivery().await?.packet_id.map_or(0, PacketId::get).to_be_bytes();
        raw.send(frame(ack, &[&id, &[0x97]])).await?;
    }
    raw.expect_quiet().await?;
    raw.drop_connection().await;
    join(&context, &connect, true).await?.expect_quiet().await
}

/// As the receiver, the broker remembers QoS 2 packet identifiers across connections.
async fn inbound_qos_2_is_exactly_once_across_connections(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let mut subscriber = context.subscriber(version, &topic, QoS::ExactlyOnce).await?;
        let connect = persistent_connect(&context, version);
        let publish = |dup: bool| {
            let first = if dup { 0x3C } else { 0x34 };
            frame(first, &[&text(&topic), &[0, 7], no_properties(version), b"once"])
        };
        let mut raw = join(&context, &connect, false).await?;
        raw.send(publish(false)).await?;
        raw.expect([0x50, 2, 0, 7]).await?;
        raw.drop_connection().await;
        let mut raw = join(&context, &connect, true).await?;
        raw.send(publish(true)).await?;
        raw.expect([0x50, 2, 0, 7]).await?;
        raw.drop_connection().await;
        let mut raw = join(&context, &connect, true).await?;
        raw.send([0x62, 2, 0, 7]).await?;
        raw.expect([0x70, 2, 0, 7]).await?;
        subscriber.take("once").await?;
        subscriber.expect_quiet().await?;
        // From now on the identifier is free.
        raw.send(publish(false)).await?;
        raw.expect([0x50, 2, 0, 7]).await?;
        subscriber.take("once").await?;
    }
    Ok(())
}

async fn identifiers_stay_in_use_across_connections(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let connect = offline_session(&context, version, &topic).await?;
        let mut publisher = context.client(version).await?;
        let mut used = BTreeSet::new();
        for round in 0..3 {
            let mut raw = join(&context, &connect, true).await?;
            for _ in 0..round {
                let again = raw.delivery().await?;
                ensure!(again.dup && used.contains(&again.packet_id), raw.failed("not a retransmission"));
            }
            publisher.publish(message_at(&topic, "x", QoS::AtLeastOnce)).await?;
            let new = raw.delivery().await?;
            ensure!(!new.dup && used.insert(new.packet_id), raw.failed("expected an unused identifier"));
            raw.drop_connection().await;
        }
    }
    Ok(())
}

async fn queued_messages_expire(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let connect = offline_session(&context, V5, &topic).await?;
    let mut publisher = context.client(V5).await?;
    publisher.publish(expiring(&topic, "late", QoS::AtLeastOnce, 1)).await?;
    publisher.publish(expiring(&topic, "in time", QoS::AtLeastOnce, 100)).await?;
    sleep(Duration::from_millis(2_500)).await;
    let mut raw = join(&context, &connect, true).await?;
    let left = raw.take("in time").await?.properties.expiry_s.context("no expiry")?;
    ensure!((1..=98).contains(&left), raw.failed("expected the expiry to be reduced by 2 s"));
    raw.expect_quiet().await
}

async fn in_flight_messages_do_not_expire(context: TestCaseContext) -> Result<()> {
    let context = &context;
    let ((connect, sent), interval) = before_expiry(|interval_s| async move {
        let topic = context.topic("t");
        let connect = offline_session(context, V5, &topic).await?;
        let mut raw = join(context, &connect, true).await?;
        context.client(V5).await?.publish(expiring(&topic, "x", QoS::ExactlyOnce, interval_s.into())).await?;
        let sent = raw.delivery().await?;
        raw.drop_connection().await;
        Ok((connect, sent))
    })
    .await?;
    sleep(interval + Duration::from_millis(1_500)).await;
    let mut raw = join(context, &connect, true).await?;
    let again = raw.take("x").await?;
    ensure!(again.dup && again.packet_id == sent.packet_id, raw.failed("expected a retransmission"));
    raw.expect_quiet().await
}

async fn a_group_member_resumes_its_qos_2_exchange(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let filter = format!("$share/g/{topic}");
    let connect = offline_session(&context, V5, &filter).await?;
    let mut first = join(&context, &connect, true).await?;
    let mut publisher = context.client(V5).await?;
    publisher.publish(message_at(&topic, "x", QoS::ExactlyOnce)).await?;
    let sent = first.delivery().await?;
    let mut second = context.subscriber(V5, &filter, QoS::ExactlyOnce).await?;
    first.drop_connection().await;
    second.expect_quiet().await?;
    let mut first = join(&context, &connect, true).await?;
    let again = first.take("x").await?;
    ensure!(again.dup && again.packet_id == sent.packet_id, first.failed("expected a retransmission"));
    second.expect_quiet().await
}
