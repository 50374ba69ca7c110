//! Builders for plain MQTT packets. Tests set other fields with struct update syntax.

use anyhow::Result;
use bytes::Bytes;
use revoq_mqtt::{
    Connect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions, Subscription, Version, Will,
};

/// Builds an MQTT 5.0 CONNECT that starts or resumes a persistent session.
pub fn persistent(client_id: &str, expiry_s: u32) -> Result<Connect> {
    let mut connect = Connect::new(Version::V5, client_id.parse()?);
    connect.clean_start = false;
    connect.properties.session_expiry_s = Some(expiry_s);
    Ok(connect)
}

/// Builds a will that is neither retained nor delayed.
pub fn will(topic: &str, payload: impl Into<Bytes>, qos: QoS) -> Result<Will> {
    let Publish { retain, topic, payload, properties, .. } = publish(topic, payload, qos)?;
    Ok(Will { qos, retain, topic, payload, delay_s: 0, properties })
}

/// Builds a PUBLISH that is not retained. Above QoS 0, it has the first packet identifier.
pub fn publish(topic: &str, payload: impl Into<Bytes>, qos: QoS) -> Result<Publish> {
    Ok(Publish {
        dup: false,
        qos,
        retain: false,
        topic: topic.parse()?,
        packet_id: (qos > QoS::AtMostOnce).then_some(PacketId::FIRST),
        properties: Default::default(),
        payload: payload.into(),
    })
}

/// Builds a SUBSCRIBE that requests `qos` for each filter.
pub fn subscribe(
    packet_id: PacketId,
    filters: impl IntoIterator<Item = impl AsRef<str>>,
    qos: QoS,
) -> Result<Packet> {
    let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
    let mut subscriptions = Vec::new();
    for filter in filters {
        subscriptions.push(Subscription { filter: filter.as_ref().parse()?, options });
    }
    let user_properties = Default::default();
    Ok(Packet::Subscribe(Subscribe { packet_id, subscription_id: None, user_properties, subscriptions }))
}
