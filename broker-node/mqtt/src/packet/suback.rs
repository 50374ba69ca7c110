use bytes::{BufMut, BytesMut};

use super::ack::{AckProperties, check_reason, read_reason};
use crate::error::EncodeError;
use crate::fault::Fault;
use crate::ids::PacketId;
use crate::packet_type::PacketType;
use crate::reason::ReasonCode;
use crate::version::Version;
use crate::wire::FrameReader;

/// SUBACK (MQTT 3.9).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubAck {
    /// Identifier of the SUBSCRIBE being acknowledged.
    pub packet_id: PacketId,
    /// One reason code per filter, in request order ([MQTT-3.9.3-1]). Before MQTT 5.0, every failure is
    /// encoded as 0x80.
    pub reasons: Vec<ReasonCode>,
    /// Properties. MQTT 5.0 only.
    pub properties: AckProperties,
}

/// UNSUBACK (MQTT 3.11).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsubAck {
    /// Identifier of the UNSUBSCRIBE being acknowledged.
    pub packet_id: PacketId,
    /// One reason code per filter, in request order ([MQTT-3.11.3-1]). Not encoded before MQTT 5.0.
    pub reasons: Vec<ReasonCode>,
    /// Properties. MQTT 5.0 only.
    pub properties: AckProperties,
}

impl SubAck {
    pub(crate) fn read(reader: &mut FrameReader<'_>, version: Version) -> Result<SubAck, Fault> {
        let packet_id = PacketId::read(reader)?;
        if version.is_v5() {
            let properties = AckProperties::read(reader)?;
            return Ok(SubAck { packet_id, reasons: read_reasons(PacketType::SubAck, reader)?, properties });
        }
        let reasons = read_reasons(PacketType::SubAck, reader)?;
        // MQTT 3.1.1 allows only the three QoS levels and 0x80 (MQTT 3.1.1 [MQTT-3.9.3-2]).
        if reasons.iter().any(|&reason| reason > ReasonCode::UnspecifiedError) {
            return Err(Fault::ReasonCode);
        }
        Ok(SubAck { packet_id, reasons, properties: AckProperties::default() })
    }

    pub(crate) fn write(&self, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
        out.put_u16(self.packet_id.get());
        if version.is_v5() {
            self.properties.write(out)?;
            return write_reasons(PacketType::SubAck, &self.reasons, out);
        }
        let to_v3 =
            |&reason: &ReasonCode| if reason.is_error() { ReasonCode::UnspecifiedError } else { reason };
        let reasons: Vec<ReasonCode> = self.reasons.iter().map(to_v3).collect();
        write_reasons(PacketType::SubAck, &reasons, out)
    }
}

impl UnsubAck {
    pub(crate) fn read(reader: &mut FrameReader<'_>, version: Version) -> Result<UnsubAck, Fault> {
        let packet_id = PacketId::read(reader)?;
        if !version.is_v5() {
            return Ok(UnsubAck { packet_id, reasons: Vec::new(), properties: AckProperties::default() });
        }
        let properties = AckProperties::read(reader)?;
        Ok(UnsubAck { packet_id, reasons: read_reasons(PacketType::UnsubAck, reader)?, properties })
    }

    pub(crate) fn write(&self, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
        out.put_u16(self.packet_id.get());
        if !version.is_v5() {
            return Ok(());
        }
        self.properties.write(out)?;
        write_reasons(PacketType::UnsubAck, &self.reasons, out)
    }
}

fn read_reasons(kind: PacketType, reader: &mut FrameReader<'_>) -> Result<Vec<ReasonCode>, Fault> {
    let mut reasons = Vec::with_capacity(reader.remaining());
    while !reader.is_empty() {
        reasons.push(read_reason(kind, reader)?);
    }
    if reasons.is_empty() { Err(Fault::Empty) } else { Ok(reasons) }
}

fn write_reasons(kind: PacketType, reasons: &[ReasonCode], out: &mut BytesMut) -> Result<(), EncodeError> {
    if reasons.is_empty() {
        return Err(EncodeError::Contradiction("an acknowledgement without a reason code"));
    }
    for &reason in reasons {
        check_reason(kind, reason)?;
        out.put_u8(reason.code());
    }
    Ok(())
}
