use bytes::{BufMut, BytesMut};

use crate::error::EncodeError;
use crate::fault::Fault;
use crate::ids::PacketId;
use crate::packet_type::PacketType;
use crate::properties::{PropertyId, PropertyReader, PropertyWriter, RangeCollector, UserProperties};
use crate::reason::ReasonCode;
use crate::text::Text;
use crate::version::Version;
use crate::wire::{FrameReader, put_prefixed};

/// PUBACK, PUBREC, PUBREL and PUBCOMP (MQTT 3.4 to 3.7).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack {
    /// Identifier of the PUBLISH being acknowledged.
    pub packet_id: PacketId,
    /// Reason code. Before MQTT 5.0 it is not encoded, and decodes as [`ReasonCode::Success`].
    pub reason: ReasonCode,
    /// Properties. MQTT 5.0 only.
    pub properties: AckProperties,
}

/// Properties common to all acknowledgements. MQTT 5.0 only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AckProperties {
    /// Reason String: human-readable text for diagnostics.
    pub reason_string: Option<Text>,
    /// User Properties.
    pub user_properties: UserProperties,
}

impl Ack {
    /// Creates an acknowledgement without properties.
    pub fn new(packet_id: PacketId, reason: ReasonCode) -> Ack {
        Ack { packet_id, reason, properties: AckProperties::default() }
    }

    /// The sender may omit the properties, or both the reason code and the properties (3.4.2.1, 3.4.2.2.1).
    pub(crate) fn read(
        kind: PacketType,
        reader: &mut FrameReader<'_>,
        version: Version,
    ) -> Result<Ack, Fault> {
        let mut ack = Ack::new(PacketId::read(reader)?, ReasonCode::Success);
        if version.is_v5() && !reader.is_empty() {
            ack.reason = read_reason(kind, reader)?;
            if !reader.is_empty() {
                ack.properties = AckProperties::read(reader)?;
            }
        }
        Ok(ack)
    }

    pub(crate) fn write(
        &self,
        kind: PacketType,
        version: Version,
        out: &mut BytesMut,
    ) -> Result<(), EncodeError> {
        out.put_u16(self.packet_id.get());
        if !version.is_v5() {
            return Ok(());
        }
        check_reason(kind, self.reason)?;
        if self.reason == ReasonCode::Success && self.properties.is_empty() {
            return Ok(());
        }
        out.put_u8(self.reason.code());
        if self.properties.is_empty() { Ok(()) } else { self.properties.write(out) }
    }
}

impl AckProperties {
    pub(crate) fn is_empty(&self) -> bool {
        self.reason_string.is_none() && self.user_properties.is_empty()
    }

    pub(crate) fn read(reader: &mut FrameReader<'_>) -> Result<AckProperties, Fault> {
        let mut list = PropertyReader::new(reader)?;
        let mut users = RangeCollector::new(list.frame());
        let mut reason_string = None;
        while let Some(id) = list.next()? {
            match id {
                PropertyId::ReasonString => reason_string = Some(list.string()?),
                PropertyId::UserProperty => users.add(list.user_property()?),
                _ => return Err(Fault::Property),
            }
        }
        Ok(AckProperties { reason_string, user_properties: UserProperties::from_ranges(users) })
    }

    pub(crate) fn write(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        put_prefixed(out, |out| {
            self.put(&mut PropertyWriter::new(out));
            Ok(())
        })
    }

    pub(crate) fn put(&self, list: &mut PropertyWriter<'_>) {
        list.string(PropertyId::ReasonString, self.reason_string.as_ref());
        self.user_properties.write(list);
    }
}

/// Reads a reason code and checks that it is allowed in a packet of type `kind`.
pub(super) fn read_reason(kind: PacketType, reader: &mut FrameReader<'_>) -> Result<ReasonCode, Fault> {
    let reason = ReasonCode::try_from(reader.u8()?)?;
    if reason.belongs_to(kind) { Ok(reason) } else { Err(Fault::ReasonCode) }
}

pub(super) fn check_reason(kind: PacketType, reason: ReasonCode) -> Result<(), EncodeError> {
    if reason.belongs_to(kind) {
        return Ok(());
    }
    Err(EncodeError::Contradiction("a reason code that this packet may not carry"))
}
