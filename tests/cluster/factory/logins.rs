//! Users from EMQX, and firmware that was written for AWS or Azure.

use anyhow::{Context, Result, ensure};
use revoq_mqtt::{Connect, QoS, Version};
use revoq_tests::mqtt::login;
use revoq_tests::raw::RawMqttClient;
use revoq_tests::{InProcessTestCluster, packets};

use super::start;
use crate::revoqctl::{fails, json, succeed};

async fn log_in(lab: &InProcessTestCluster, username: &str, password: &str) -> Result<Option<RawMqttClient>> {
    let mut raw = lab.open_raw(0, None, Version::V5).await?;
    let ack = raw
        .connect(Connect { client_id: password.parse()?, ..login(Version::V5, username, Some(password))? })
        .await?;
    Ok((!ack.reason.is_error()).then_some(raw))
}

async fn reserved_looking_topics_are_mapped(lab: &InProcessTestCluster) -> Result<()> {
    for filter in ["$SYS/#", "$revoq/events/#", "$share/#", "$queue/#"] {
        fails(lab, &format!("topic-map set {filter} devices/${{device}}/#"), "reserved").await?;
    }
    succeed(lab, "topic-map set azure --wait").await?;
    let mut device = log_in(lab, "kiosk", "kiosk-1").await?.context("accepted")?;
    let mut backend = log_in(lab, "meter", "meter-1").await?.context("accepted")?;
    device.subscribe_at("$iothub/twin/res/#", QoS::AtLeastOnce).await?;
    backend.subscribe_at("devices/+/iothub/twin/GET/#", QoS::AtLeastOnce).await?;
    device
        .publish(packets::publish("$iothub/twin/GET/?$rid=1", "request".to_owned(), QoS::AtLeastOnce)?)
        .await?;
    ensure!(backend.take("request").await?.topic.as_str() == "devices/kiosk/iothub/twin/GET/?$rid=1");
    for name in ["other", "kiosk"] {
        let topic = format!("devices/{name}/iothub/twin/res/200/?$rid=1");
        backend.publish(packets::publish(&topic, name.to_owned(), QoS::AtLeastOnce)?).await?;
    }
    ensure!(device.take("kiosk").await?.topic.as_str() == "$iothub/twin/res/200/?$rid=1");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_of_emqx_and_firmware_for_aws_and_azure_log_in() -> Result<()> {
    const AWS: &str = "kiosk?SDK=Python&Version=1.5.4&Platform=Linux/6.1";
    let lab = start("users").await?;
    let done = succeed(&lab, "password import emqx.csv").await?;
    ensure!(done.err.contains("Skipped 1 login that the list marks as disabled"), "{done:?}");
    succeed(&lab, "password import emqx.json").await?;
    lab.create_token("valve", "valve-token").await?;
    lab.set("anonymous", "refuse").await?;
    lab.set("client_certificate", "optional").await?;
    for (username, password) in [("kiosk", "kiosk-2"), ("former", "former-1"), (AWS, "kiosk-1")] {
        ensure!(log_in(&lab, username, password).await?.is_none(), "{username} is accepted");
    }
    std::fs::write(lab.directory().join("later.csv"), "username,password,status\nkiosk,,disabled\n")?;
    fails(&lab, "password import later.csv", "line 2: the list denies this login").await?;
    let refused = json(&lab, "session refused").await?.to_string();
    ensure!(refused.contains("ignore_username_query") && !refused.contains("Version=1.5.4"), "{refused}");

    lab.create_open_tenant("acme").await?;
    succeed(&lab, "password import emqx.csv --tenant acme").await?;
    succeed(&lab, "setting set ignore_username_query on --tenant acme --wait").await?;
    ensure!(log_in(&lab, &format!("acme/{AWS}"), "kiosk-1").await?.is_some());
    ensure!(log_in(&lab, AWS, "kiosk-1").await?.is_none(), "the setting of another tenant applies");
    lab.set("ignore_username_query", "on").await?;
    for (username, password, is_accepted) in
        [(AWS, "kiosk-1", true), (AWS, "kiosk-2", false), ("valve-token?SDK=C", "x", true)]
    {
        ensure!(log_in(&lab, username, password).await?.is_some() == is_accepted, "{username} {password}");
    }
    reserved_looking_topics_are_mapped(&lab).await?;
    lab.cluster.shutdown().await;
    Ok(())
}
