//! Encodes and decodes packets.

use bytes::{Bytes, BytesMut};
use revoq_mqtt::{
    Ack, Connect, Forwarded, PACKET_SIZE_MAX, Packet, PacketId, Peek, Publish, PublishProperties, QoS,
    Subscribe, Version, decode, encode, matches, peek,
};

pub(crate) fn round_trip() -> anyhow::Result<bool> {
    let publish = Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: false,
        topic: "a/b".parse()?,
        packet_id: PacketId::new(1),
        properties: PublishProperties {
            expiry_s: None,
            topic_alias: None,
            subscription_ids: Vec::new(),
            forwarded: Forwarded::new([])?,
        },
        payload: Bytes::new(),
    };
    let mut buffer = BytesMut::new();
    encode(&Packet::Publish(publish), Version::V5, &mut buffer)?;
    let (Peek::Need(length) | Peek::Frame(length)) = peek(&buffer, PACKET_SIZE_MAX)?;
    Ok(match decode(buffer.split_to(length).freeze(), Version::V5)? {
        Packet::Publish(publish) => matches(&"a/+".parse()?, &publish.topic),
        Packet::Connect(connect) => *connect == Connect::new(Version::V311, "client".parse()?),
        Packet::PubAck(Ack { packet_id: _, reason, properties: _ }) => reason.is_error(),
        Packet::Subscribe(Subscribe { subscriptions, .. }) => subscriptions[0].options.no_local,
        Packet::PubRec(_) | Packet::PubRel(_) | Packet::PubComp(_) | Packet::PingReq => false,
        Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => false,
        Packet::Unsubscribe(_) | Packet::Disconnect(_) | Packet::Auth(_) => false,
    })
}
