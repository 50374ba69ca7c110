//! Persistent sessions: lifetime, ownership and subscription options.

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_mqtt::{
    Connect, Publish, QoS, ReasonCode, RetainHandling, SubscribeOptions, SubscriptionId, Version,
};
use tokio::time::sleep;

use super::wills::with_will;
use super::{LONG_EXPIRY_S, disconnect_normally, join, offline_session, persistent_connect};
use crate::context::{STANDARD_VERSIONS, TestCaseContext, message_at};
use crate::wire::{frame, properties};

crate::cases!(
    a_session_is_resumed,
    a_session_belongs_to_its_client_identifier,
    a_clean_start_discards_the_session,
    a_session_without_expiry_is_not_persistent,
    the_requested_expiry_is_granted,
    an_offline_session_expires,
    disconnect_changes_the_expiry,
    a_takeover_resumes_the_session,
    subscriptions_keep_their_options,
    a_resumed_subscription_is_not_new_for_retain_handling,
);

const V5: Version = Version::V5;

async fn a_session_is_resumed(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let connect = offline_session(&context, version, &topic).await?;
        for round in 0..3 {
            let mut raw = join(&context, &connect, true).await?;
            context.client(version).await?.publish(message_at(&topic, "x", QoS::AtLeastOnce)).await?;
            raw.take("x").await?;
            raw.expect_quiet().await?;
            if round % 2 == 0 { raw.drop_connection().await } else { disconnect_normally(raw).await? }
        }
    }
    Ok(())
}

async fn a_session_belongs_to_its_client_identifier(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let connect = offline_session(&context, version, &topic).await?;
        let mut other = join(&context, &persistent_connect(&context, version), false).await?;
        context.client(version).await?.publish(message_at(&topic, "x", QoS::AtLeastOnce)).await?;
        other.expect_quiet().await?;
        join(&context, &connect, true).await?.take("x").await?;
    }
    Ok(())
}

async fn a_clean_start_discards_the_session(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let connect = offline_session(&context, version, &topic).await?;
        let mut publisher = context.client(version).await?;
        publisher.publish(message_at(&topic, "waits", QoS::AtLeastOnce)).await?;
        let mut raw = join(&context, &Connect { clean_start: true, ..connect.clone() }, false).await?;
        publisher.publish(message_at(&topic, "not subscribed", QoS::AtLeastOnce)).await?;
        raw.expect_quiet().await?;
        disconnect_normally(raw).await?;
        // The new session persists in MQTT 5.0 but not in 3.1.1. In both versions, it has no state from the
        // old session.
        let mut raw = join(&context, &connect, version.is_v5()).await?;
        publisher.publish(message_at(&topic, "not subscribed", QoS::AtLeastOnce)).await?;
        raw.expect_quiet().await?;
    }
    Ok(())
}

async fn a_session_without_expiry_is_not_persistent(context: TestCaseContext) -> Result<()> {
    for asked in [None, Some(0)] {
        let mut connect = persistent_connect(&context, V5);
        connect.properties.session_expiry_s = asked;
        for _ in 0..2 {
            join(&context, &connect, false).await?.drop_connection().await;
        }
    }
    Ok(())
}

/// If the broker grants a shorter interval, as it may for a session that never expires, CONNACK reports it.
async fn the_requested_expiry_is_granted(context: TestCaseContext) -> Result<()> {
    for asked in [LONG_EXPIRY_S, u32::MAX] {
        let mut connect = persistent_connect(&context, V5);
        connect.properties.session_expiry_s = Some(asked);
        let (raw, ack) = context.join(&connect).await?;
        let granted = ack.properties.session_expiry_s.unwrap_or(asked);
        ensure!(granted == asked || granted > LONG_EXPIRY_S, raw.failed("the granted expiry is too short"));
        disconnect_normally(raw).await?;
        join(&context, &connect, true).await?;
    }
    Ok(())
}

async fn an_offline_session_expires(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    // The will is published when the session expires.
    let will_topic = context.topic("will");
    let mut watcher = context.subscriber(V5, &will_topic, QoS::AtLeastOnce).await?;
    let mut connect = with_will(persistent_connect(&context, V5), &will_topic, LONG_EXPIRY_S)?;
    connect.properties.session_expiry_s = Some(1);
    let mut raw = join(&context, &connect, false).await?;
    raw.subscribe_at(&topic, QoS::AtLeastOnce).await?;
    // The session does not expire while its client is connected.
    sleep(Duration::from_millis(2_500)).await;
    let mut publisher = context.client(V5).await?;
    publisher.publish(message_at(&topic, "x", QoS::AtLeastOnce)).await?;
    raw.take("x").await?;
    raw.drop_connection().await;
    watcher.take("gone").await?;
    let mut raw = join(&context, &connect, false).await?;
    publisher.publish(message_at(&topic, "x", QoS::AtLeastOnce)).await?;
    raw.expect_quiet().await
}

async fn disconnect_changes_the_expiry(context: TestCaseContext) -> Result<()> {
    let disconnect = |expiry_s: u32| {
        let property = [&[0x11][..], &expiry_s.to_be_bytes()].concat();
        frame(0xE0, &[&[0], &properties(&[&property])])
    };
    let connect = persistent_connect(&context, V5);
    let mut raw = join(&context, &connect, false).await?;
    raw.send(disconnect(0)).await?;
    raw.ended().await?;
    let mut short = connect.clone();
    short.properties.session_expiry_s = Some(1);
    let mut raw = join(&context, &short, false).await?;
    raw.send(disconnect(LONG_EXPIRY_S)).await?;
    raw.ended().await?;
    sleep(Duration::from_millis(2_500)).await;
    join(&context, &short, true).await?;
    Ok(())
}

async fn a_takeover_resumes_the_session(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("t");
        let connect = persistent_connect(&context, version);
        let mut first = join(&context, &connect, false).await?;
        first.subscribe_at(&topic, QoS::ExactlyOnce).await?;
        let mut publisher = context.client(version).await?;
        publisher.publish(message_at(&topic, "x", QoS::AtLeastOnce)).await?;
        let unacknowledged = first.delivery().await?;
        let mut second = join(&context, &connect, true).await?;
        first.disconnected(ReasonCode::SessionTakenOver).await?;
        let again = second.take("x").await?;
        ensure!(
            again.dup && again.packet_id == unacknowledged.packet_id,
            second.failed("expected the same identifier with DUP")
        );
        publisher.publish(message_at(&topic, "y", QoS::AtLeastOnce)).await?;
        second.take("y").await?;
    }
    Ok(())
}

async fn subscriptions_keep_their_options(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let connect = persistent_connect(&context, V5);
    let mut raw = join(&context, &connect, false).await?;
    let id = SubscriptionId::new(42);
    let retain_handling = RetainHandling::DoNotSend;
    let options = SubscribeOptions {
        qos: QoS::AtLeastOnce,
        no_local: true,
        retain_as_published: true,
        retain_handling,
    };
    raw.subscribe_as(id, &topic, options).await?;
    raw.drop_connection().await;
    let mut raw = join(&context, &connect, true).await?;
    raw.publish(message_at(&topic, "own", QoS::AtMostOnce)).await?;
    let mut publisher = context.client(V5).await?;
    publisher.publish(Publish { retain: true, ..message_at(&topic, "x", QoS::ExactlyOnce) }).await?;
    let got = raw.take("x").await?;
    let ids: Vec<_> = id.into_iter().collect();
    ensure!(got.qos == QoS::AtLeastOnce && got.retain, raw.failed("expected QoS 1 and RETAIN"));
    ensure!(got.properties.subscription_ids == ids, raw.failed("expected the subscription identifier"));
    // The options also apply to messages that are queued while the client is offline.
    raw.drop_connection().await;
    publisher.publish(message_at(&topic, "y", QoS::AtLeastOnce)).await?;
    let mut raw = join(&context, &connect, true).await?;
    let got = raw.take("y").await?;
    ensure!(
        got.properties.subscription_ids == ids && !got.retain,
        raw.failed("expected the subscription identifier")
    );
    raw.expect_quiet().await
}

async fn a_resumed_subscription_is_not_new_for_retain_handling(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("t");
    let mut publisher = context.client(V5).await?;
    publisher.publish(Publish { retain: true, ..message_at(&topic, "x", QoS::AtLeastOnce) }).await?;
    let connect = persistent_connect(&context, V5);
    let mut raw = join(&context, &connect, false).await?;
    let options =
        SubscribeOptions { retain_handling: RetainHandling::SendIfNew, ..SubscribeOptions::default() };
    raw.subscribe(&topic, options).await?;
    raw.take("x").await?;
    raw.drop_connection().await;
    let mut raw = join(&context, &connect, true).await?;
    raw.expect_quiet().await?;
    raw.subscribe(&topic, options).await?;
    raw.expect_quiet().await
}
