use bytes::{BufMut, BytesMut};

use super::ack::{AckProperties, check_reason, read_reason};
use crate::error::EncodeError;
use crate::fault::Fault;
use crate::packet_type::PacketType;
use crate::properties::{PropertyId, PropertyReader, PropertyWriter, RangeCollector, UserProperties};
use crate::reason::ReasonCode;
use crate::text::Text;
use crate::version::Version;
use crate::wire::{FrameReader, put_prefixed};

/// DISCONNECT (MQTT 3.14). Before MQTT 5.0, only clients send it and it has no body.
///
/// The session, not the codec, checks which reason codes and properties each side may send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disconnect {
    /// Disconnect Reason Code.
    pub reason: ReasonCode,
    /// Session Expiry Interval in seconds, sent only by clients. `u32::MAX` means that the session never
    /// expires.
    pub session_expiry_s: Option<u32>,
    /// Server Reference, sent only by servers.
    pub server_reference: Option<Text>,
    /// Reason String and User Properties.
    pub properties: AckProperties,
}

impl Disconnect {
    /// Creates a DISCONNECT without properties.
    pub fn new(reason: ReasonCode) -> Disconnect {
        let properties = AckProperties::default();
        Disconnect { reason, session_expiry_s: None, server_reference: None, properties }
    }

    /// The sender may omit the properties, or both the reason code and the properties (3.14.2.1, 3.14.2.2.1).
    pub(crate) fn read(reader: &mut FrameReader<'_>, version: Version) -> Result<Disconnect, Fault> {
        let mut packet = Disconnect::new(ReasonCode::Success);
        if version.is_v5() && !reader.is_empty() {
            packet.reason = read_reason(PacketType::Disconnect, reader)?;
            if !reader.is_empty() {
                packet.read_properties(reader)?;
            }
        }
        Ok(packet)
    }

    fn read_properties(&mut self, reader: &mut FrameReader<'_>) -> Result<(), Fault> {
        let mut list = PropertyReader::new(reader)?;
        let mut users = RangeCollector::new(list.frame());
        while let Some(id) = list.next()? {
            match id {
                PropertyId::SessionExpiryInterval => self.session_expiry_s = Some(list.u32()?),
                PropertyId::ServerReference => self.server_reference = Some(list.string()?),
                PropertyId::ReasonString => self.properties.reason_string = Some(list.string()?),
                PropertyId::UserProperty => users.add(list.user_property()?),
                _ => return Err(Fault::Property),
            }
        }
        self.properties.user_properties = UserProperties::from_ranges(users);
        Ok(())
    }

    pub(crate) fn write(&self, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
        if !version.is_v5() {
            return Ok(());
        }
        check_reason(PacketType::Disconnect, self.reason)?;
        let bare = self.session_expiry_s.is_none() && self.server_reference.is_none();
        let bare = bare && self.properties.is_empty();
        if bare && self.reason == ReasonCode::Success {
            return Ok(());
        }
        out.put_u8(self.reason.code());
        if bare {
            return Ok(());
        }
        put_prefixed(out, |out| {
            let mut list = PropertyWriter::new(out);
            list.u32(PropertyId::SessionExpiryInterval, self.session_expiry_s);
            list.string(PropertyId::ServerReference, self.server_reference.as_ref());
            self.properties.put(&mut list);
            Ok(())
        })
    }
}
