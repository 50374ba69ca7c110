use bytes::{BufMut, Bytes, BytesMut};

use crate::error::EncodeError;
use crate::fault::Fault;
use crate::ids::{PacketId, SubscriptionId, TopicAlias};
use crate::properties::{Forwarded, PropertyId, PropertyReader, PropertyWriter, RangeCollector};
use crate::qos::QoS;
use crate::topic::Topic;
use crate::version::Version;
use crate::wire::{FrameReader, put_string, put_varint, varint_len};

/// PUBLISH (MQTT 3.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// DUP: the packet may be a retransmission. Never set with QoS 0 ([MQTT-3.3.1-2]).
    pub dup: bool,
    /// Quality of service.
    pub qos: QoS,
    /// RETAIN.
    pub retain: bool,
    /// Topic Name. May be [`Topic::unnamed`] only if there is a Topic Alias.
    pub topic: Topic,
    /// Packet Identifier. Present if and only if the QoS is 1 or 2 ([MQTT-2.2.1-2], [MQTT-2.2.1-3]).
    pub packet_id: Option<PacketId>,
    /// Properties. MQTT 5.0 only.
    pub properties: PublishProperties,
    /// Application Message.
    pub payload: Bytes,
}

/// Properties of a PUBLISH or a will (MQTT 3.3.2.3, 3.1.3.2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublishProperties {
    /// Message Expiry Interval in seconds. 0 is valid.
    pub expiry_s: Option<u32>,
    /// Topic Alias. Not allowed in a will.
    pub topic_alias: Option<TopicAlias>,
    /// Subscription Identifiers, sent only by servers ([MQTT-3.3.4-6]). Not allowed in a will.
    pub subscription_ids: Vec<SubscriptionId>,
    /// The properties that the server forwards unaltered.
    pub forwarded: Forwarded,
}

impl Publish {
    pub(crate) fn read(flags: u8, reader: &mut FrameReader<'_>, version: Version) -> Result<Publish, Fault> {
        let qos = QoS::try_from(flags >> 1 & 0x03)?;
        let mut dup = flags & 0x08 != 0;
        if dup && qos == QoS::AtMostOnce {
            // MQTT 3.1 does not forbid DUP with QoS 0 and gives it no meaning.
            if version != Version::V31 {
                return Err(Fault::Dup);
            }
            dup = false;
        }
        let name = reader.binary()?;
        let packet_id = if qos == QoS::AtMostOnce { None } else { Some(PacketId::read(reader)?) };
        let properties = match version {
            Version::V5 => PublishProperties::read(reader)?,
            _ => PublishProperties::default(),
        };
        let topic = match properties.topic_alias {
            Some(_) if name.is_empty() => Topic::unnamed(),
            _ => Topic::try_from(name)?,
        };
        let payload = reader.rest();
        Ok(Publish { dup, qos, retain: flags & 0x01 != 0, topic, packet_id, properties, payload })
    }

    /// Appends the whole packet. Unlike other packets, PUBLISH is measured first so that the payload is
    /// copied only once.
    pub(crate) fn write(&self, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
        self.check(version)?;
        let properties = self.properties.len();
        let mut len = 2 + self.topic.len() + self.payload.len();
        len += if self.packet_id.is_some() { 2 } else { 0 };
        if version.is_v5() {
            len += properties + varint_len(checked_len(properties)?);
        }
        let len = checked_len(len)?;
        out.reserve(1 + varint_len(len) + len as usize);
        out.put_u8(first_byte(self.dup, self.qos, self.retain));
        put_varint(out, len);
        put_string(out, &self.topic);
        if let Some(id) = self.packet_id {
            out.put_u16(id.get());
        }
        if version.is_v5() {
            put_varint(out, checked_len(properties)?);
            self.properties.put(&mut PropertyWriter::new(out));
        }
        out.put_slice(&self.payload);
        Ok(())
    }

    fn check(&self, version: Version) -> Result<(), EncodeError> {
        let aliased = version.is_v5() && self.properties.topic_alias.is_some();
        let contradiction = if self.packet_id.is_some() != (self.qos > QoS::AtMostOnce) {
            "a packet identifier must be given exactly for QoS 1 and 2"
        } else if self.dup && self.qos == QoS::AtMostOnce {
            "DUP with QoS 0"
        } else if self.topic.is_empty() && !aliased {
            "an empty topic name without a topic alias"
        } else {
            return Ok(());
        };
        Err(EncodeError::Contradiction(contradiction))
    }
}

impl PublishProperties {
    fn read(reader: &mut FrameReader<'_>) -> Result<PublishProperties, Fault> {
        let mut list = PropertyReader::new(reader)?;
        let mut properties = PublishProperties::default();
        if list.is_empty() {
            return Ok(properties);
        }
        let mut forwarded = RangeCollector::new(list.frame());
        while let Some(id) = list.next()? {
            match id {
                PropertyId::MessageExpiryInterval => properties.expiry_s = Some(list.u32()?),
                PropertyId::TopicAlias => {
                    properties.topic_alias = Some(TopicAlias::new(list.u16()?).ok_or(Fault::TopicAlias)?);
                }
                PropertyId::SubscriptionIdentifier => {
                    properties.subscription_ids.push(list.subscription_id()?);
                }
                id => forwarded.add(list.forwarded(id)?),
            }
        }
        properties.forwarded = Forwarded::from_ranges(forwarded);
        Ok(properties)
    }

    /// Returns the encoded length in bytes.
    pub(crate) fn len(&self) -> usize {
        let ids: usize = self.subscription_ids.iter().map(|id| 1 + varint_len(id.get())).sum();
        let expiry = if self.expiry_s.is_some() { 5 } else { 0 };
        let alias = if self.topic_alias.is_some() { 3 } else { 0 };
        expiry + alias + ids + self.forwarded.bytes().len()
    }

    pub(crate) fn put(&self, list: &mut PropertyWriter<'_>) {
        list.u32(PropertyId::MessageExpiryInterval, self.expiry_s);
        list.u16(PropertyId::TopicAlias, self.topic_alias.map(TopicAlias::get));
        for &id in &self.subscription_ids {
            list.subscription_id(id);
        }
        list.raw(self.forwarded.bytes());
    }
}

/// Returns the first byte of the fixed header of a PUBLISH.
pub(crate) fn first_byte(dup: bool, qos: QoS, retain: bool) -> u8 {
    0x30 | u8::from(dup) << 3 | (qos as u8) << 1 | u8::from(retain)
}

/// Checks that `len` fits in a Variable Byte Integer.
pub(crate) fn checked_len(len: usize) -> Result<u32, EncodeError> {
    let len = u32::try_from(len).ok().filter(|&len| len <= crate::wire::VARINT_MAX);
    len.ok_or(EncodeError::PacketTooLarge)
}
