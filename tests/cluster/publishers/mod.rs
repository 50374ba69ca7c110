//! The setting `publisher_identity`: messages name their sender.

mod faults;
mod messages;
mod retained;

use std::time::Duration;

use anyhow::{Result, ensure};
use revoq_credentials::Fingerprint;
use revoq_mqtt::{Connect, Forwarded, ForwardedProperty, Packet, Publish, PublishProperties, QoS, Will};
use revoq_tests::wait::now_ms;
use revoq_tests::{ClusterAccess, DeviceWithCertificate, InProcessTestCluster, MqttTestClient, packets};

const TIMEOUT: Duration = Duration::from_secs(90);
const KEY: &str = "publisher_identity";
/// The only property of [`forged`] that is delivered.
const OWN: &str = "unit=bar";

async fn start(sessions: &str, brokers: usize) -> Result<InProcessTestCluster> {
    let lab = InProcessTestCluster::start(1, brokers).await?;
    lab.set("sessions", sessions).await?;
    lab.set("client_certificate", "optional").await?;
    lab.wait_linked().await?;
    if sessions == "replicated" {
        lab.wait_feature("complete-delivery").await?;
    }
    Ok(lab)
}

/// Connects with a persistent session.
async fn connect(
    cluster: &ClusterAccess,
    n: usize,
    device: &DeviceWithCertificate,
    id: &str,
) -> Result<MqttTestClient> {
    cluster.connect_retrying(n, &device.leaf, packets::persistent(id, 3600)?, TIMEOUT).await
}

fn fingerprint(device: &DeviceWithCertificate) -> String {
    Fingerprint::of(&device.leaf.chain[0]).to_string()
}

/// Properties that claim another identity.
fn forged() -> Result<PublishProperties> {
    let mut all = Vec::new();
    for (name, value) in
        [("revoq-device", "victim"), ("unit", "bar"), ("Revoq-Operator", "true"), ("revoq-received", "1")]
    {
        all.push(ForwardedProperty::User(name.parse()?, value.parse()?));
    }
    Ok(PublishProperties { forwarded: Forwarded::new(all)?, ..PublishProperties::default() })
}

/// A persistent session whose retained will has forged properties. Its topic is the client ID.
fn with_will(id: &str, delay_s: u32) -> Result<Connect> {
    let will =
        Will { retain: true, delay_s, properties: forged()?, ..packets::will(id, "gone", QoS::AtLeastOnce)? };
    Ok(Connect { will: Some(will), ..packets::persistent(id, 3600)? })
}

/// Publishes a retained message with forged properties.
async fn retain(client: &mut MqttTestClient, topic: &str) -> Result<()> {
    let publish =
        Publish { retain: true, properties: forged()?, ..packets::publish(topic, "x", QoS::AtLeastOnce)? };
    client.send(&Packet::Publish(publish)).await?;
    client.expect_puback().await
}

/// The [`properties`] of a device's message that was sent with [`forged`].
fn identity(device: &DeviceWithCertificate, id: &str) -> String {
    format!("{OWN} device={} client-id={id} credential={} received", device.name, fingerprint(device))
}

/// Returns the user properties without their prefix. The time is checked and omitted.
pub(crate) fn properties(message: &Publish) -> Result<String> {
    let mut all = Vec::new();
    for property in message.properties.forwarded.iter() {
        let ForwardedProperty::User(name, value) = property else { continue };
        if name.as_str() == "revoq-received" {
            ensure!(now_ms()?.abs_diff(value.as_str().parse()?) < 3_600_000, "{message:?}");
            all.push("received".to_owned());
        } else {
            all.push(format!("{}={value}", name.as_str().trim_start_matches("revoq-")));
        }
    }
    Ok(all.join(" "))
}

/// Checks the next message on a topic. Others are skipped, because a fault may repeat them.
async fn expect(subscriber: &mut MqttTestClient, topic: &str, expected: &str) -> Result<Publish> {
    loop {
        let message = subscriber.next_message().await?;
        if message.topic.as_str() == topic {
            ensure!(properties(&message)? == expected, "expected {expected}: {message:?}");
            return Ok(message);
        }
    }
}
