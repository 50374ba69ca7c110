//! The guarantee of `policy apply own-topics`: no MQTT feature lets a device read or write another device's
//! topics.

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, PublishProperties, QoS, ReasonCode, Topic, TopicAlias, Version, Will};
use revoq_tests::raw::RawMqttClient;
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, packets};

use super::{client, connect, message, publish, subscribe};

const VERSIONS: [Version; 3] = [Version::V31, Version::V311, Version::V5];

/// Filters that match the pump's topics, or the topics of all devices.
const FILTERS: &[&str] = &[
    "devices/pump/#",
    "devices/pump/secret",
    "devices/pump",
    "devices/+/secret",
    "devices/#",
    "+/pump/#",
    "+/+/+",
    "#",
    "$share/g/devices/pump/#",
    "$share/g/#",
    "$queue/devices/+/secret",
    "$SYS/#",
];

/// A cluster with three devices: a pump, a thief that tries to use the pump's topics, and a service that may
/// use all topics.
struct OwnTopicsFixture {
    lab: InProcessTestCluster,
    pump: DeviceWithCertificate,
    thief: DeviceWithCertificate,
    service: DeviceWithCertificate,
}

impl OwnTopicsFixture {
    async fn new() -> Result<OwnTopicsFixture> {
        let lab = InProcessTestCluster::start(1, 2).await?;
        lab.wait_linked().await?;
        lab.revoqctl_ok(&["device", "create", "service", "--label", "service=yes"]).await?;
        let devices = (lab.issue("pump").await?, lab.issue("thief").await?, lab.issue("service").await?);
        lab.revoqctl_ok(&["policy", "apply", "own-topics", "--wait"]).await?;
        let (pump, thief, service) = devices;
        Ok(OwnTopicsFixture { lab, pump, thief, service })
    }

    async fn service(&self, filter: &str) -> Result<RawMqttClient> {
        let mut service = client(&self.lab, 0, &self.service, connect(Version::V5, "service")?).await?;
        let granted = subscribe(&mut service, filter, QoS::ExactlyOnce).await?;
        ensure!(granted == ReasonCode::GrantedQos2, service.failed("the service's subscription was denied"));
        Ok(service)
    }
}

fn is_refused(reason: ReasonCode, version: Version) -> bool {
    let expected = if version.is_v5() { ReasonCode::NotAuthorized } else { ReasonCode::UnspecifiedError };
    reason == expected
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_device_reads_the_topics_of_another() -> Result<()> {
    let fixture = OwnTopicsFixture::new().await?;
    let mut pump = client(&fixture.lab, 0, &fixture.pump, connect(Version::V5, "pump")?).await?;
    publish(&mut pump, message("devices/pump/secret", "retained", QoS::AtLeastOnce, true)?).await?;
    let mut thieves = Vec::new();
    for version in VERSIONS {
        let client_id = format!("thief-{version}");
        let mut thief = client(&fixture.lab, 1, &fixture.thief, connect(version, &client_id)?).await?;
        for filter in FILTERS {
            let reason = subscribe(&mut thief, filter, QoS::AtLeastOnce).await?;
            ensure!(is_refused(reason, version), thief.failed(&format!("{filter}: {reason:?}")));
        }
        for filter in ["devices/thief/#", "devices/thief", "$share/g/devices/thief/+"] {
            let reason = subscribe(&mut thief, filter, QoS::AtLeastOnce).await?;
            ensure!(reason == ReasonCode::GrantedQos1, thief.failed(&format!("{filter}: {reason:?}")));
        }
        thieves.push(thief);
    }
    let mut service = fixture.service("devices/#").await?;
    service.take("retained").await?;
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        publish(&mut pump, message("devices/pump/secret", "live", qos, false)?).await?;
        service.take("live").await?;
    }
    // A final message that the thieves may receive. It must be the first one that they get.
    publish(&mut service, message("devices/thief/1", "last", QoS::AtLeastOnce, false)?).await?;
    for mut thief in thieves {
        thief.take("last").await?;
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

/// Returns a CONNECT packet with a will on one of the pump's topics.
fn with_will(version: Version, client_id: &str, delay_s: u32) -> Result<Connect> {
    let delay_s = if version.is_v5() { delay_s } else { 0 };
    let will =
        Will { delay_s, retain: true, ..packets::will("devices/pump/secret", "will", QoS::AtLeastOnce)? };
    let mut connect = Connect { will: Some(will), ..connect(version, client_id)? };
    connect.properties.session_expiry_s = version.is_v5().then_some(60);
    Ok(connect)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_device_writes_to_the_topics_of_another() -> Result<()> {
    let fixture = OwnTopicsFixture::new().await?;
    let mut service = fixture.service("devices/pump/#").await?;
    for version in VERSIONS {
        for delay_s in [0, 1] {
            let connect = with_will(version, &format!("dying-{version}-{delay_s}"), delay_s)?;
            client(&fixture.lab, 1, &fixture.thief, connect).await?.drop_connection().await;
        }
        let mut thief =
            client(&fixture.lab, 1, &fixture.thief, connect(version, &format!("thief-{version}"))?).await?;
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            for (topic, retain) in
                [("devices/pump/secret", false), ("devices/pump/secret", true), ("devices", true)]
            {
                let reason = publish(&mut thief, message(topic, "forged", qos, retain)?).await?;
                let has_reason_code = version.is_v5() && qos != QoS::AtMostOnce;
                let expected = if has_reason_code { ReasonCode::NotAuthorized } else { ReasonCode::Success };
                ensure!(reason == expected, thief.failed(&format!("{topic}: {reason:?}")));
            }
        }
        if version.is_v5() {
            forge_by_alias(&mut thief).await?;
        }
    }
    // The pump's own delayed will is due after the forged ones.
    let mut marker = with_will(Version::V5, "marker", 1)?;
    marker.will = marker.will.map(|will| Will { retain: false, payload: "marker".into(), ..will });
    client(&fixture.lab, 1, &fixture.pump, marker).await?.drop_connection().await;
    service.take("marker").await?;
    let mut pump = client(&fixture.lab, 1, &fixture.pump, connect(Version::V5, "pump")?).await?;
    publish(&mut pump, message("devices/pump/secret", "true", QoS::AtLeastOnce, false)?).await?;
    service.take("true").await?;
    let mut late = client(&fixture.lab, 1, &fixture.service, connect(Version::V5, "late")?).await?;
    subscribe(&mut late, "#", QoS::AtLeastOnce).await?;
    late.expect_quiet().await?;
    // Two wills and nine messages for each of three versions, and two messages with a topic alias.
    fixture.lab.wait_metric(1, "revoq_broker_policy_denials_total", "publish", 35.0).await?;
    fixture.lab.cluster.shutdown().await;
    Ok(())
}

/// A PUBLISH with a topic alias is authorized every time, not only when the alias is set.
async fn forge_by_alias(thief: &mut RawMqttClient) -> Result<()> {
    for topic in ["devices/pump/secret", ""] {
        let mut forged = message("devices/pump/secret", "forged", QoS::AtLeastOnce, false)?;
        let topic_alias = TopicAlias::new(1);
        forged.properties = PublishProperties { topic_alias, ..PublishProperties::default() };
        if topic.is_empty() {
            forged.topic = Topic::unnamed();
        }
        let reason = publish(thief, forged).await?;
        ensure!(reason == ReasonCode::NotAuthorized, thief.failed(&format!("topic alias: {reason:?}")));
    }
    Ok(())
}

/// MQTT 3 has no reason code for a denied PUBLISH, so `denied_publish` can close the connection instead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_publish_may_end_the_connection() -> Result<()> {
    let fixture = OwnTopicsFixture::new().await?;
    fixture.lab.set("denied_publish", "disconnect").await?;
    let forged = || message("devices/pump/secret", "forged", QoS::AtLeastOnce, false);
    for version in VERSIONS {
        let mut thief = client(&fixture.lab, 0, &fixture.thief, connect(version, "thief")?).await?;
        if version.is_v5() {
            let reason = publish(&mut thief, forged()?).await?;
            ensure!(reason == ReasonCode::NotAuthorized, thief.failed("expected Not authorized in PUBACK"));
        } else {
            let mut forged = forged()?;
            forged.packet_id = Some(thief.next_id());
            thief.send_packet(&revoq_mqtt::Packet::Publish(forged)).await?;
            thief.ended().await?;
        }
    }
    fixture.lab.cluster.shutdown().await;
    Ok(())
}
