//! Only a client with an explicit grant reads events, and nobody publishes them.

use anyhow::{Result, bail, ensure};
use bytes::BytesMut;
use revoq_mqtt::{Connect, Packet, PacketId, Publish, ReasonCode, Topic, TopicAlias, Version};
use revoq_tests::{ClusterAccess, DeviceWithCertificate, MqttTestClient, mqtt};
use tokio::io::AsyncWriteExt as _;

use super::{PUMP, connect, disconnect, expect, grant, lab, prepare, run, session, set_events, with_will};

const FORGED: &str = "$revoq/events/presence/pump/connected";

/// Checks that a device cannot subscribe to events, and receives none through a broader filter.
async fn expect_no_access(cluster: &ClusterAccess, device: &DeviceWithCertificate, id: &str) -> Result<()> {
    for is_persistent in [false, true] {
        let broad = ["#", "$revoq/#", "$revoq/+/presence/#", "$share/g/$revoq/#"];
        let mut client = connect(cluster, 0, device, session(id, is_persistent)?, &broad).await?;
        for filter in ["$revoq/events/#", "$share/g/$revoq/events/#", "$queue/$revoq/events/#", "mapped/#"] {
            let refused = format!("{:?}", client.subscribe(filter).await);
            ensure!(refused.contains("NotAuthorized"), "{filter}: {refused}");
        }
        cluster.connect(1, device, "other").await?.publish_acknowledged("data", "first").await?;
        expect(&mut client, "first").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_needs_an_explicit_grant() -> Result<()> {
    let lab = lab(1, 2).await?;
    let monitor = lab.issue("monitor").await?;
    let pump = lab.issue("pump").await?;
    set_events(&lab, &["on"]).await?;
    run(&lab, "topic-map set mapped/# $revoq/events/# --wait").await?;
    expect_no_access(&lab, &pump, "without-policies").await?;
    let tested = run(&lab, "policy test pump subscribe $revoq/events/#").await?;
    ensure!(tested.starts_with("no:"), "{tested}");
    grant(&lab, "default").await?;
    expect_no_access(&lab, &pump, "with-broad-policy").await?;

    // `allow-all` opens every other topic, but replacing the policies ends the grant, also for queued events.
    let own = ["data", "$revoq/events/presence/valve/+"];
    let valve = lab.issue("valve").await?;
    disconnect(connect(&lab, 0, &monitor, session("offline", true)?, &own).await?).await?;
    let mut online = connect(&lab, 0, &monitor, session("online", false)?, &own).await?;
    let _seen = lab.connect(1, &valve, "seen").await?;
    expect(&mut online, "new_session").await?;
    run(&lab, "policy apply allow-all").await?;
    run(&lab, "policy detach reader --device monitor --wait").await?;
    run(&lab, "policy detach open --all --wait").await?;
    lab.connect(1, &valve, "unseen").await?.publish_acknowledged("data", "first").await?;
    expect(&mut online, "first").await?;
    expect(&mut connect(&lab, 1, &monitor, session("offline", true)?, &[]).await?, "first").await?;
    lab.cluster.shutdown().await;
    Ok(())
}

/// Connects as a mosquitto bridge does, with the top bit of the protocol level set.
async fn connect_bridge(cluster: &ClusterAccess, device: &DeviceWithCertificate) -> Result<MqttTestClient> {
    let mut bytes = BytesMut::new();
    let connect = Connect::new(Version::V311, "bridge".parse()?);
    revoq_mqtt::encode(&Packet::Connect(Box::new(connect)), Version::V311, &mut bytes)?;
    bytes[8] |= 0x80;
    let mut stream = mqtt::connect_tls(cluster.broker(0), cluster.tls(Some(&device.leaf))?).await?;
    stream.write_all(&bytes).await?;
    let mut bridge = MqttTestClient::over(stream, Version::V311);
    ensure!(matches!(bridge.receive().await?, Packet::ConnAck(_)));
    Ok(bridge)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_can_publish_an_event() -> Result<()> {
    let lab = lab(1, 1).await?;
    let (monitor, _) = prepare(&lab).await?;
    run(&lab, "topic-map set mapped/# $revoq/events/presence/pump/# --wait").await?;
    let mut subscriber = connect(&lab, 0, &monitor, session("reader", true)?, &[PUMP, "data"]).await?;

    // The policy of `monitor` allows publishing there.
    let mut client = connect(&lab, 0, &monitor, session("writer", false)?, &[]).await?;
    let Packet::Publish(mut plain) = mqtt::message(FORGED, "{}", PacketId::new(1))? else {
        bail!("no PUBLISH")
    };
    plain.properties.topic_alias = TopicAlias::new(1);
    for topic in [FORGED.parse()?, Topic::unnamed(), "mapped/connected".parse()?, "$revoq/events".parse()?] {
        for retain in [false, true] {
            client.send(&Packet::Publish(Publish { topic: topic.clone(), retain, ..plain.clone() })).await?;
            let ack = client.receive().await?;
            ensure!(
                matches!(&ack, Packet::PubAck(ack) if ack.reason == ReasonCode::NotAuthorized),
                "{ack:?}"
            );
        }
    }
    connect_bridge(&lab, &monitor).await?.publish_acknowledged(FORGED, "{}").await?;
    lab.set("message_access", "allow").await?;
    let refused = format!("{:?}", run(&lab, &format!("message publish {FORGED} x")).await);
    ensure!(refused.contains("reserved for events"), "{refused}");

    // Each will is decided before the next connection is accepted. The leader decides the delayed ones.
    for (topic, delay_s) in [(FORGED, 0), ("mapped/connected", 0), (FORGED, 600), ("mapped/connected", 600)] {
        let mut packet = Connect { clean_start: true, ..with_will(session("writer", true)?, topic)? };
        packet.will.iter_mut().for_each(|will| will.delay_s = delay_s);
        connect(&lab, 0, &monitor, packet, &[]).await?;
    }
    let mut last = connect(&lab, 0, &monitor, session("writer", false)?, &[]).await?;
    last.publish_acknowledged("data", "first").await?;
    expect(&mut subscriber, "first").await?;
    let retained = run(&lab, "retained list $revoq/# --output=json").await?;
    ensure!(!retained.contains("$revoq/events"), "{retained}");
    lab.cluster.shutdown().await;
    Ok(())
}
