//! Every kind of message and publisher, in both session modes.

use std::num::NonZeroU32;

use anyhow::{Context, anyhow};
use revoq_mqtt::{Disconnect, ReasonCode, Version};
use revoq_tests::scram::set_password;

use super::*;
use crate::revoqctl::{fails, json, succeed};

async fn check_deliveries(
    lab: &ClusterAccess,
    pump: &DeviceWithCertificate,
    live: &mut MqttTestClient,
) -> Result<()> {
    let mut offline = connect(lab, 0, pump, "offline").await?;
    offline.subscribe("data/#").await?;
    offline.send(&Packet::Disconnect(Disconnect::new(ReasonCode::Success))).await?;
    offline.ended().await?;

    // The setting reaches a connected client, and a will that is already stored.
    let mut client = lab.connect_retrying(0, &pump.leaf, with_will("data/early", 0)?, TIMEOUT).await?;
    let stamped = identity(pump, "data/early");
    let mut sent = Vec::new();
    for (change, topic, expected) in [
        ("on --tenant default --dry-run", "data/0", OWN),
        ("on --wait", "data/1", stamped.as_str()),
        ("off --tenant default --wait", "data/2", OWN),
        ("--default --tenant default --wait", "data/3", stamped.as_str()),
    ] {
        succeed(lab, &format!("setting set {KEY} {change}")).await?;
        retain(&mut client, topic).await?;
        sent.push((topic, expected, expect(live, topic, expected).await?.properties));
    }
    drop(client);
    expect(live, "data/early", &stamped).await?;

    let mut offline = connect(lab, 0, pump, "offline").await?;
    for (topic, expected, original) in sent {
        let mut late = connect(lab, 0, pump, topic).await?;
        late.subscribe(topic).await?;
        for subscriber in [&mut offline, &mut late] {
            ensure!(expect(subscriber, topic, expected).await?.properties == original, "the time changed");
        }
    }
    Ok(())
}

async fn check_credentials(
    lab: &ClusterAccess,
    pump: &DeviceWithCertificate,
    live: &mut MqttTestClient,
) -> Result<()> {
    set_password(lab, "user", "pump", "pencil").await?;
    let shown = json(lab, "password show user").await?;
    let password = format!("credential={} ", shown["fingerprint"].as_str().context("a fingerprint")?);
    let certificate = format!("credential={} ", fingerprint(pump));
    for (id, leaf, has_password, delay_s, credentials) in [
        ("data/anonymous", None, false, 0, String::new()),
        ("data/delayed", Some(&pump.leaf), false, 1, certificate.clone()),
        ("data/password", None, true, 0, password.clone()),
        ("data/both", Some(&pump.leaf), true, 0, certificate + &password),
    ] {
        let mut packet = with_will(id, delay_s)?;
        if has_password {
            packet.username = Some("user".parse()?);
            packet.password = Some("pencil".into());
        }
        let client = MqttTestClient::connect_with(lab.broker(0), lab.tls(leaf)?, packet).await?;
        let mut client = client.map_err(|rejection| anyhow!("{id}: {rejection:?}"))?;
        let device = if credentials.is_empty() { "" } else { "device=pump " };
        let expected = format!("{OWN} {device}client-id={id} {credentials}received");
        retain(&mut client, &format!("{id}/state")).await?;
        expect(live, &format!("{id}/state"), &expected).await?;
        drop(client);
        expect(live, id, &expected).await?;
    }
    lab.set("message_access", "allow").await?;
    succeed(lab, "message publish data/operator x --qos 1").await?;
    expect(live, "data/operator", "operator=true received").await.map(drop)
}

/// An MQTT 3.1.1 client publishes a packet of the maximum size, and one that just fits a subscriber's limit.
async fn check_sizes(
    lab: &ClusterAccess,
    pump: &DeviceWithCertificate,
    live: &mut MqttTestClient,
) -> Result<()> {
    let mut packet = packets::persistent("small", 3600)?;
    packet.properties.packet_size_max = NonZeroU32::new(512);
    let mut small = lab.connect_retrying(0, &pump.leaf, packet, TIMEOUT).await?;
    small.subscribe("data/size").await?;
    let mut old =
        lab.connect_retrying(0, &pump.leaf, Connect::new(Version::V311, "old".parse()?), TIMEOUT).await?;
    let expected = identity(pump, "old").split_off(OWN.len() + 1);
    for size in [1024 * 1024 - 17, 512 - 17, 1] {
        old.publish_acknowledged("data/size", &"x".repeat(size)).await?;
        ensure!(expect(live, "data/size", &expected).await?.payload.len() == size);
    }
    expect(&mut small, "data/size", "").await?;
    expect(&mut small, "data/size", &expected).await.map(drop)
}

async fn check(sessions: &str) -> Result<InProcessTestCluster> {
    let lab = start(sessions, 2).await?;
    let pump = lab.issue("pump").await?;
    let mut live = lab.connect(1, &lab.issue("backend").await?, "live").await?;
    live.subscribe("data/#").await?;
    // SUBACK waits only briefly for the other node.
    let mut probe = lab.connect(0, &pump, "probe").await?;
    while tokio::time::timeout(Duration::from_millis(50), live.read()).await.is_err() {
        probe.send(&Packet::Publish(packets::publish("data/probe", "x", QoS::AtMostOnce)?)).await?;
    }
    fails(&lab, &format!("setting set {KEY} yes"), "give on or off").await?;
    Box::pin(check_deliveries(&lab, &pump, &mut live)).await?;
    Box::pin(check_credentials(&lab, &pump, &mut live)).await?;
    Box::pin(check_sizes(&lab, &pump, &mut live)).await?;
    Ok(lab)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_name_their_publisher_with_replicated_sessions() -> Result<()> {
    let lab = check("replicated").await?;
    let both = json(&lab, "retained list data/both --device pump").await?;
    let password = both["items"][0]["publisher"]["credentials"][1].as_str().context("a second credential")?;
    ensure!(
        json(&lab, &format!("retained delete --fingerprint {password} --skip-unrecorded")).await?["messages"]
            == 4
    );
    lab.cluster.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_name_their_publisher_with_sessions_on_nodes() -> Result<()> {
    let lab = check("node").await?;
    fails(&lab, "retained list --device pump", "memory of broker nodes").await?;
    lab.cluster.shutdown().await;
    Ok(())
}
