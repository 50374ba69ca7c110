//! Policies, tested through the operations that clients of every MQTT version are allowed or denied.

mod changes;
mod diagnostics;
mod filtered;
mod labels;
mod maps;
mod own_topics;
mod races;
mod storm;

use anyhow::{Result, ensure};
use revoq_mqtt::{Connect, Packet, PacketId, Publish, QoS, ReasonCode, Version};
use revoq_proto::v1::policy_clients::{All, Clients};
use revoq_tests::raw::RawMqttClient;
use revoq_tests::{DeviceWithCertificate, InProcessTestCluster, packets};

const OPEN: &str = "allow connect\nallow publish,subscribe #";

/// Allows every operation that no more specific policy denies. Without this, the first policy that applies to
/// only some clients would lock out all other clients.
async fn open_to_all(lab: &InProcessTestCluster) -> Result<()> {
    lab.apply_policy("open", OPEN, Clients::All(All {})).await.map(drop)
}

/// Connects to broker node `n`, and expects the client to be accepted.
async fn client(
    lab: &InProcessTestCluster,
    n: usize,
    device: &DeviceWithCertificate,
    connect: Connect,
) -> Result<RawMqttClient> {
    let (mut raw, ack) = try_client(lab, n, device, connect).await?;
    ensure!(!ack.is_error(), raw.failed("the client was refused"));
    raw.expect_quiet().await?;
    Ok(raw)
}

async fn try_client(
    lab: &InProcessTestCluster,
    n: usize,
    device: &DeviceWithCertificate,
    connect: Connect,
) -> Result<(RawMqttClient, ReasonCode)> {
    let mut raw = lab.open_raw(n, Some(&device.leaf), connect.version).await?;
    let ack = raw.connect(connect).await?;
    Ok((raw, ack.reason))
}

fn connect(version: Version, client_id: &str) -> Result<Connect> {
    Ok(Connect { keepalive_s: 60, ..Connect::new(version, client_id.parse()?) })
}

fn message(topic: &str, payload: &str, qos: QoS, retain: bool) -> Result<Publish> {
    Ok(Publish { retain, packet_id: None, ..packets::publish(topic, payload.to_owned(), qos)? })
}

/// Subscribes, and returns the reason code of SUBACK.
async fn subscribe(raw: &mut RawMqttClient, filter: &str, qos: QoS) -> Result<ReasonCode> {
    let packet_id = raw.next_id();
    raw.send_packet(&packets::subscribe(packet_id, [filter], qos)?).await?;
    match raw.packet().await? {
        Packet::SubAck(ack) if ack.reasons.len() == 1 => Ok(ack.reasons[0]),
        _ => Err(raw.failed("SUBACK was expected")),
    }
}

/// Publishes and completes the QoS exchange. Returns the reason code of PUBACK or PUBREC.
async fn publish(raw: &mut RawMqttClient, mut publish: Publish) -> Result<ReasonCode> {
    let qos = publish.qos;
    let packet_id = raw.next_id();
    publish.packet_id = (qos != QoS::AtMostOnce).then_some(packet_id);
    raw.send_packet(&Packet::Publish(publish)).await?;
    match qos {
        QoS::AtMostOnce => raw.expect_quiet().await.map(|()| ReasonCode::Success),
        QoS::AtLeastOnce => match raw.packet().await? {
            Packet::PubAck(ack) => Ok(ack.reason),
            _ => Err(raw.failed("PUBACK was expected")),
        },
        QoS::ExactlyOnce => complete_qos2(raw, packet_id).await,
    }
}

async fn complete_qos2(raw: &mut RawMqttClient, packet_id: PacketId) -> Result<ReasonCode> {
    let Packet::PubRec(ack) = raw.packet().await? else { return Err(raw.failed("PUBREC was expected")) };
    if !ack.reason.is_error() {
        raw.send_packet(&Packet::PubRel(revoq_mqtt::Ack::new(packet_id, ReasonCode::Success))).await?;
        let Packet::PubComp(_) = raw.packet().await? else { return Err(raw.failed("PUBCOMP was expected")) };
    }
    Ok(ack.reason)
}
