//! Wills of persistent sessions.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, QoS, ReasonCode, Version, Will};
use revoq_tests::packets;
use tokio::time::sleep;

use super::{LONG_EXPIRY_S, disconnect_normally, join, persistent_connect};
use crate::context::{STANDARD_VERSIONS, TestCaseContext};
use crate::timers::before_expiry;
use crate::wire::publish;

crate::cases!(
    a_will_waits_for_its_delay,
    reconnecting_cancels_a_delayed_will,
    a_delayed_will_is_published_when_the_session_ends,
    a_normal_disconnect_discards_the_will,
    an_mqtt_3_will_has_no_delay,
);

const V5: Version = Version::V5;

pub(super) fn with_will(connect: Connect, topic: &str, delay_s: u32) -> Result<Connect> {
    let will = Will { delay_s, ..packets::will(topic, "gone", QoS::AtLeastOnce)? };
    Ok(Connect { will: Some(will), ..connect })
}

async fn a_will_waits_for_its_delay(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("will");
    let mut watcher = context.subscriber(V5, &topic, QoS::AtLeastOnce).await?;
    let connect = with_will(persistent_connect(&context, V5), &topic, 2)?;
    let raw = join(&context, &connect, false).await?;
    let gone = Instant::now();
    raw.drop_connection().await;
    watcher.take("gone").await?;
    let after = gone.elapsed();
    ensure!(after > Duration::from_millis(1_800), "the will arrived too early, after {after:?}");
    // The session still exists, but its will does not.
    let raw = join(&context, &Connect { will: None, ..connect }, true).await?;
    raw.drop_connection().await;
    watcher.expect_quiet().await
}

async fn reconnecting_cancels_a_delayed_will(context: TestCaseContext) -> Result<()> {
    let context = &context;
    let ((mut watcher, mut second, connect), interval) = before_expiry(|interval_s| async move {
        let topic = context.topic("will");
        let watcher = context.subscriber(V5, &topic, QoS::AtLeastOnce).await?;
        let connect = with_will(persistent_connect(context, V5), &topic, interval_s.into())?;
        join(context, &connect, false).await?.drop_connection().await;
        let first = join(context, &connect, true).await?;
        // A takeover by another connection also cancels the will.
        let second = join(context, &connect, true).await?;
        first.disconnected(ReasonCode::SessionTakenOver).await?;
        Ok((watcher, second, connect))
    })
    .await?;
    sleep(interval + Duration::from_millis(1_500)).await;
    second.expect_quiet().await?;
    watcher.expect_quiet().await?;
    // A clean start ends the session, and the will is due.
    join(context, &Connect { clean_start: true, will: None, ..connect }, false).await?;
    watcher.take("gone").await?;
    Ok(())
}

async fn a_delayed_will_is_published_when_the_session_ends(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("will");
    let mut watcher = context.subscriber(V5, &topic, QoS::AtLeastOnce).await?;
    let mut connect = with_will(persistent_connect(&context, V5), &topic, LONG_EXPIRY_S)?;
    connect.properties.session_expiry_s = Some(1);
    let raw = join(&context, &connect, false).await?;
    let gone = Instant::now();
    raw.drop_connection().await;
    watcher.take("gone").await?;
    ensure!(gone.elapsed() > Duration::from_millis(800), "the will arrived after only {:?}", gone.elapsed());
    join(&context, &connect, false).await?;
    Ok(())
}

async fn a_normal_disconnect_discards_the_will(context: TestCaseContext) -> Result<()> {
    for version in STANDARD_VERSIONS {
        let topic = context.topic("will");
        let mut watcher = context.subscriber(version, &topic, QoS::AtLeastOnce).await?;
        let connect = with_will(persistent_connect(&context, version), &topic, 1)?;
        disconnect_normally(join(&context, &connect, false).await?).await?;
        sleep(Duration::from_millis(2_500)).await;
        watcher.expect_quiet().await?;
    }
    Ok(())
}

async fn an_mqtt_3_will_has_no_delay(context: TestCaseContext) -> Result<()> {
    let topic = context.topic("will");
    let mut watcher = context.subscriber(Version::V311, &topic, QoS::AtMostOnce).await?;
    let connect = with_will(persistent_connect(&context, Version::V311), &topic, 0)?;
    join(&context, &connect, false).await?.drop_connection().await;
    watcher.expect(publish(Version::V311, &topic, "gone")).await?;
    join(&context, &connect, true).await?.expect_quiet().await
}
