use bytes::{BufMut, Bytes, BytesMut};

use crate::error::EncodeError;
use crate::ids::{PacketId, SubscriptionId, TopicAlias};
use crate::packet::{Publish, PublishProperties, checked_len, first_byte};
use crate::properties::{Forwarded, PropertyWriter};
use crate::qos::QoS;
use crate::topic::Topic;
use crate::version::Version;
use crate::wire::{put_string, put_varint, varint_len};

/// A PUBLISH encoded once for all recipients with the same version, QoS and flags.
///
/// [`EncodedPublish::write`] copies the packet and fills in the recipient's packet identifier.
/// [`EncodedPublish::write_for`] re-encodes it for a recipient that needs different properties. The payload
/// is shared with the original packet.
#[derive(Clone, Debug)]
pub struct EncodedPublish {
    version: Version,
    first_byte: u8,
    /// The encoded packet without its payload.
    head: BytesMut,
    /// Offset of the packet identifier in `head`, or `None` for QoS 0.
    packet_id_offset: Option<usize>,
    topic: Topic,
    expiry_s: Option<u32>,
    forwarded: Forwarded,
    payload: Bytes,
}

/// The per-recipient properties of an MQTT 5.0 PUBLISH.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recipient<'a> {
    /// Remaining Message Expiry Interval in seconds, if the message has waited in the server
    /// ([MQTT-3.3.2-6]).
    pub expiry_s: Option<u32>,
    /// The Topic Alias to send, either established earlier or introduced by this packet.
    pub topic_alias: Option<TopicAlias>,
    /// Whether the alias is already established. If so, the topic name is omitted.
    pub alias_known: bool,
    /// Identifiers of all the recipient's matching subscriptions ([MQTT-3.3.4-3] to [MQTT-3.3.4-5]).
    pub subscription_ids: &'a [SubscriptionId],
}

impl EncodedPublish {
    /// Encodes the topic, expiry, forwarded properties and payload of `publish` with the given QoS and flags.
    ///
    /// The publisher's topic alias and subscription identifiers are specific to its connection and are
    /// omitted.
    ///
    /// # Errors
    /// Fails if the topic is an unresolved alias, if DUP is set with QoS 0, or if the packet exceeds the
    /// maximum Remaining Length.
    pub fn new(
        publish: &Publish,
        version: Version,
        qos: QoS,
        retain: bool,
        dup: bool,
    ) -> Result<EncodedPublish, EncodeError> {
        if publish.topic.is_empty() {
            return Err(EncodeError::Contradiction("an unresolved topic alias"));
        }
        if dup && qos == QoS::AtMostOnce {
            return Err(EncodeError::Contradiction("DUP with QoS 0"));
        }
        let mut encoded = EncodedPublish {
            version,
            first_byte: first_byte(dup, qos, retain),
            head: BytesMut::new(),
            packet_id_offset: None,
            topic: publish.topic.clone(),
            expiry_s: publish.properties.expiry_s,
            forwarded: publish.properties.forwarded.clone(),
            payload: publish.payload.clone(),
        };
        let mut head = BytesMut::with_capacity(16 + encoded.topic.len() + encoded.forwarded.bytes().len());
        let placeholder = (qos > QoS::AtMostOnce).then_some(PacketId::FIRST);
        encoded.packet_id_offset = encoded.encode_head(placeholder, &Recipient::default(), &mut head)?;
        encoded.head = head;
        Ok(encoded)
    }

    /// Returns the protocol version of the encoding.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the number of bytes that [`EncodedPublish::write`] appends, for comparison with the
    /// recipient's Maximum Packet Size.
    #[inline]
    pub fn size(&self) -> usize {
        self.head.len() + self.payload.len()
    }

    /// Returns the payload, so that a driver can send it after [`EncodedPublish::write_head`] without copying
    /// it.
    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// Appends the packet to `out`.
    ///
    /// # Panics
    /// Panics if `packet_id` is missing for QoS 1 or 2, or present for QoS 0.
    #[inline]
    pub fn write(&self, packet_id: Option<PacketId>, out: &mut BytesMut) {
        out.reserve(self.size());
        self.write_head(packet_id, out);
        out.put_slice(&self.payload);
    }

    /// Appends the packet to `out`, without its payload.
    ///
    /// # Panics
    /// Panics if `packet_id` is missing for QoS 1 or 2, or present for QoS 0.
    #[inline]
    pub fn write_head(&self, packet_id: Option<PacketId>, out: &mut BytesMut) {
        assert_eq!(
            packet_id.is_some(),
            self.packet_id_offset.is_some(),
            "a packet identifier must be given exactly for QoS 1 and 2"
        );
        let start = out.len();
        out.put_slice(&self.head);
        if let (Some(offset), Some(id)) = (self.packet_id_offset, packet_id) {
            out[start + offset..start + offset + 2].copy_from_slice(&id.get().to_be_bytes());
        }
    }

    /// Appends the packet to `out` with the properties of one recipient. Properties are omitted before MQTT
    /// 5.0.
    ///
    /// # Errors
    /// Fails, leaving `out` unchanged, if the packet exceeds the maximum Remaining Length.
    ///
    /// # Panics
    /// Panics if `packet_id` is missing for QoS 1 or 2, or present for QoS 0.
    pub fn write_for(
        &self,
        packet_id: Option<PacketId>,
        recipient: &Recipient<'_>,
        out: &mut BytesMut,
    ) -> Result<(), EncodeError> {
        assert_eq!(
            packet_id.is_some(),
            self.packet_id_offset.is_some(),
            "a packet identifier must be given exactly for QoS 1 and 2"
        );
        self.encode_head(packet_id, recipient, out)?;
        out.put_slice(&self.payload);
        Ok(())
    }

    /// Appends the packet without its payload. Returns the offset of the packet identifier within the packet.
    fn encode_head(
        &self,
        packet_id: Option<PacketId>,
        recipient: &Recipient<'_>,
        out: &mut BytesMut,
    ) -> Result<Option<usize>, EncodeError> {
        let send_topic = !(self.version.is_v5() && recipient.alias_known && recipient.topic_alias.is_some());
        let topic = if send_topic { self.topic.clone() } else { Topic::unnamed() };
        let properties = self.properties(recipient);
        let properties_len = checked_len(properties.len())?;
        let mut remaining = 2 + topic.len() + self.payload.len();
        remaining += if packet_id.is_some() { 2 } else { 0 };
        if self.version.is_v5() {
            remaining += varint_len(properties_len) + properties.len();
        }
        let remaining = checked_len(remaining)?;
        let start = out.len();
        out.put_u8(self.first_byte);
        put_varint(out, remaining);
        put_string(out, &topic);
        let offset = out.len() - start;
        if let Some(id) = packet_id {
            out.put_u16(id.get());
        }
        if self.version.is_v5() {
            put_varint(out, properties_len);
            properties.put(&mut PropertyWriter::new(out));
        }
        Ok(packet_id.map(|_| offset))
    }

    fn properties(&self, recipient: &Recipient<'_>) -> PublishProperties {
        PublishProperties {
            expiry_s: recipient.expiry_s.or(self.expiry_s),
            topic_alias: recipient.topic_alias,
            subscription_ids: recipient.subscription_ids.to_vec(),
            forwarded: self.forwarded.clone(),
        }
    }
}
