//! The effect of policy changes on connected clients and on resumed sessions.

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, QoS, ReasonCode, Version};
use revoq_proto::v1::policy_clients::{Clients, WithLabel};
use revoq_tests::InProcessTestCluster;

use super::{OPEN, client, connect, message, open_to_all, publish, subscribe, try_client};

fn device(name: &str) -> Clients {
    Clients::Device(name.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_sessions_keep_only_the_permissions_that_remain() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let reader = lab.issue("reader").await?;
    let other = lab.issue("other").await?;
    let mut reading = client(&lab, 0, &reader, connect(Version::V5, "reader")?).await?;
    let mut others = client(&lab, 0, &other, connect(Version::V5, "other")?).await?;
    for filter in ["a/#", "b/#", "$share/g/a/#"] {
        ensure!(!subscribe(&mut reading, filter, QoS::AtLeastOnce).await?.is_error(), "{filter} was denied");
    }
    subscribe(&mut others, "$share/g/a/#", QoS::AtLeastOnce).await?;
    open_to_all(&lab).await?;
    lab.apply_policy("less", "deny subscribe,publish a/#", device("reader")).await?;
    let mut writer = client(&lab, 0, &other, connect(Version::V5, "writer")?).await?;
    for _ in 0..6 {
        publish(&mut writer, message("a/1", "denied", QoS::AtLeastOnce, false)?).await?;
        // The permitted member receives every message, whichever member the strategy chose first.
        others.take("denied").await?;
    }
    publish(&mut writer, message("b/1", "allowed", QoS::AtLeastOnce, false)?).await?;
    reading.take("allowed").await?;
    let reason = publish(&mut reading, message("a/1", "denied", QoS::AtLeastOnce, false)?).await?;
    ensure!(reason == ReasonCode::NotAuthorized, reading.failed("expected PUBLISH to be denied"));
    ensure!(subscribe(&mut reading, "a/1", QoS::AtMostOnce).await? == ReasonCode::NotAuthorized);
    lab.apply_policy("less", "deny connect", device("reader")).await?;
    reading.send([0xC0, 0]).await?;
    reading.disconnected(ReasonCode::NotAuthorized).await?;
    for version in [Version::V311, Version::V5] {
        let (raw, reason) = try_client(&lab, 0, &reader, connect(version, "reader")?).await?;
        ensure!(reason == ReasonCode::NotAuthorized, raw.failed("expected CONNECT to be denied"));
    }
    let refused = lab.revoqctl_ok(&["session", "refused"]).await?;
    ensure!(refused.contains("connection denied by policy"), "{refused}");
    lab.cluster.shutdown().await;
    Ok(())
}

/// A resumed session receives only the queued messages that the current policy allows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_sessions_are_authorized_again_when_resumed() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let reader = lab.issue("reader").await?;
    let other = lab.issue("other").await?;
    let persistent = |clean_start| -> Result<Connect> {
        let mut connect = Connect { clean_start, ..connect(Version::V5, "reader")? };
        connect.properties.session_expiry_s = Some(600);
        Ok(connect)
    };
    let mut reading = client(&lab, 0, &reader, persistent(true)?).await?;
    subscribe(&mut reading, "a/#", QoS::AtLeastOnce).await?;
    subscribe(&mut reading, "b/#", QoS::AtLeastOnce).await?;
    reading.drop_connection().await;
    let mut writer = client(&lab, 0, &other, connect(Version::V5, "writer")?).await?;
    for topic in ["a/1", "b/1"] {
        publish(&mut writer, message(topic, topic, QoS::AtLeastOnce, false)?).await?;
    }
    open_to_all(&lab).await?;
    lab.apply_policy("less", "deny subscribe a/#\nallow connect\nallow subscribe #", device("reader"))
        .await?;
    let (mut reading, _) = try_client(&lab, 0, &reader, persistent(false)?).await?;
    reading.take("b/1").await?;
    for topic in ["a/2", "b/2"] {
        publish(&mut writer, message(topic, topic, QoS::AtLeastOnce, false)?).await?;
    }
    reading.take("b/2").await?;
    reading.expect_quiet().await?;
    lab.cluster.shutdown().await;
    Ok(())
}

/// Labels are fetched when a policy first needs them, even for clients that are already connected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn label_policies_apply_to_clients_that_are_already_connected() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    lab.revoqctl_ok(&["device", "create", "reader", "--label", "site=north"]).await?;
    let reader = lab.issue("reader").await?;
    let other = lab.issue("other").await?;
    let mut reading = client(&lab, 0, &reader, connect(Version::V5, "reader")?).await?;
    subscribe(&mut reading, "north/#", QoS::AtLeastOnce).await?;
    subscribe(&mut reading, "south/#", QoS::AtLeastOnce).await?;
    let labelled = Clients::Label(WithLabel { key: "site".into(), value: None });
    let text = "allow connect\nallow subscribe ${label.site}/#";
    open_to_all(&lab).await?;
    lab.apply_policy("open", OPEN, device("other")).await?;
    lab.apply_policy("own-site", text, labelled).await?;
    lab.revoqctl_ok(&["policy", "detach", "open", "--all", "--wait"]).await?;
    let mut writer = client(&lab, 0, &other, connect(Version::V5, "writer")?).await?;
    for (topic, payload) in [("south/1", "denied"), ("north/1", "allowed")] {
        publish(&mut writer, message(topic, payload, QoS::AtLeastOnce, false)?).await?;
    }
    reading.take("allowed").await?;
    reading.expect_quiet().await?;
    let mut again = client(&lab, 0, &reader, connect(Version::V5, "again")?).await?;
    ensure!(subscribe(&mut again, "north/1", QoS::AtLeastOnce).await? == ReasonCode::GrantedQos1);
    ensure!(subscribe(&mut again, "south/1", QoS::AtLeastOnce).await? == ReasonCode::NotAuthorized);
    lab.cluster.shutdown().await;
    Ok(())
}

/// The 101st policy enables the feature that raises the limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_can_have_more_than_100_policies() -> Result<()> {
    let lab = InProcessTestCluster::start(1, 1).await?;
    let reader = lab.issue("reader").await?;
    for number in 0..100 {
        let clients = Clients::Label(WithLabel { key: number.to_string(), value: None });
        lab.apply_policy(&format!("p{number}"), OPEN, clients).await?;
    }
    lab.apply_policy("reader", OPEN, device("reader")).await?;
    client(&lab, 0, &reader, connect(Version::V5, "reader")?).await?;
    lab.cluster.shutdown().await;
    Ok(())
}
