use std::num::{NonZeroU16, NonZeroU32};

use bytes::{BufMut, BytesMut};

use super::ack::{check_reason, read_reason};
use super::auth::Authentication;
use crate::error::EncodeError;
use crate::fault::Fault;
use crate::packet_type::PacketType;
use crate::properties::{PropertyId, PropertyReader, PropertyWriter, RangeCollector, UserProperties};
use crate::qos::QoS;
use crate::reason::{ConnectReturnCode, ReasonCode};
use crate::text::{ClientId, Text};
use crate::version::Version;
use crate::wire::{FrameReader, put_prefixed};

/// CONNACK (MQTT 3.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnAck {
    /// Session Present. Allowed only with Success ([MQTT-3.2.2-6]). MQTT 3.1 has no such flag.
    pub session_present: bool,
    /// Reason code. Before MQTT 5.0 it is encoded with [`ReasonCode::to_v3`].
    pub reason: ReasonCode,
    /// Properties. MQTT 5.0 only.
    pub properties: Box<ConnAckProperties>,
}

/// Properties of CONNACK (MQTT 3.2.2.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnAckProperties {
    /// Session Expiry Interval in seconds. If absent, the client's value applies.
    pub session_expiry_s: Option<u32>,
    /// Receive Maximum. Defaults to 65,535.
    pub receive_max: Option<NonZeroU16>,
    /// Maximum QoS. Only 0 and 1 are encoded; an absent property means [`QoS::ExactlyOnce`].
    pub qos_max: QoS,
    /// Retain Available. Defaults to true.
    pub retain_available: bool,
    /// Maximum Packet Size in bytes. If absent, there is no limit.
    pub packet_size_max: Option<NonZeroU32>,
    /// Assigned Client Identifier, for a client that connected with an empty client identifier.
    pub assigned_client_id: Option<ClientId>,
    /// Topic Alias Maximum. 0 disables aliases.
    pub topic_alias_max: u16,
    /// Reason String.
    pub reason_string: Option<Text>,
    /// User Properties.
    pub user_properties: UserProperties,
    /// Wildcard Subscription Available. Defaults to true.
    pub wildcard_subscription_available: bool,
    /// Subscription Identifiers Available. Defaults to true.
    pub subscription_id_available: bool,
    /// Shared Subscription Available. Defaults to true.
    pub shared_subscription_available: bool,
    /// Server Keep Alive in seconds. Overrides the client's Keep Alive.
    pub server_keepalive_s: Option<u16>,
    /// Response Information.
    pub response_information: Option<Text>,
    /// Server Reference.
    pub server_reference: Option<Text>,
    /// Enhanced authentication.
    pub authentication: Option<Authentication>,
}

impl Default for ConnAckProperties {
    fn default() -> ConnAckProperties {
        ConnAckProperties {
            session_expiry_s: None,
            receive_max: None,
            qos_max: QoS::ExactlyOnce,
            retain_available: true,
            packet_size_max: None,
            assigned_client_id: None,
            topic_alias_max: 0,
            reason_string: None,
            user_properties: UserProperties::default(),
            wildcard_subscription_available: true,
            subscription_id_available: true,
            shared_subscription_available: true,
            server_keepalive_s: None,
            response_information: None,
            server_reference: None,
            authentication: None,
        }
    }
}

impl ConnAck {
    /// Creates a CONNACK without Session Present and without properties.
    pub fn new(reason: ReasonCode) -> ConnAck {
        ConnAck { session_present: false, reason, properties: Box::default() }
    }

    pub(crate) fn read(reader: &mut FrameReader<'_>, version: Version) -> Result<ConnAck, Fault> {
        let flags = reader.u8()?;
        if flags > 1 && version != Version::V31 {
            return Err(Fault::ConnAckFlags);
        }
        let session_present = version != Version::V31 && flags == 1;
        let reason = match version {
            Version::V5 => read_reason(PacketType::ConnAck, reader)?,
            _ => ConnectReturnCode::try_from(reader.u8()?)?.into(),
        };
        if session_present && reason != ReasonCode::Success {
            return Err(Fault::SessionPresent);
        }
        let properties = match version {
            Version::V5 => Box::new(ConnAckProperties::read(reader)?),
            _ => Box::default(),
        };
        Ok(ConnAck { session_present, reason, properties })
    }

    pub(crate) fn write(&self, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
        if self.session_present && self.reason != ReasonCode::Success {
            return Err(EncodeError::Contradiction("Session Present with a failure reason code"));
        }
        out.put_u8(u8::from(self.session_present && version != Version::V31));
        if version.is_v5() {
            check_reason(PacketType::ConnAck, self.reason)?;
            out.put_u8(self.reason.code());
            return self.properties.write(out);
        }
        out.put_u8(self.reason.to_v3() as u8);
        Ok(())
    }
}

impl ConnAckProperties {
    fn read(reader: &mut FrameReader<'_>) -> Result<ConnAckProperties, Fault> {
        let mut list = PropertyReader::new(reader)?;
        let mut users = RangeCollector::new(list.frame());
        let mut properties = ConnAckProperties::default();
        let mut method = None;
        let mut data = None;
        while let Some(id) = list.next()? {
            match id {
                PropertyId::UserProperty => users.add(list.user_property()?),
                PropertyId::AuthenticationMethod => method = Some(list.string()?),
                PropertyId::AuthenticationData => data = Some(list.binary()?),
                id => properties.read_one(id, &mut list)?,
            }
        }
        properties.authentication = Authentication::from_parts(method, data)?;
        properties.user_properties = UserProperties::from_ranges(users);
        Ok(properties)
    }

    fn read_one(&mut self, id: PropertyId, list: &mut PropertyReader<'_>) -> Result<(), Fault> {
        match id {
            PropertyId::SessionExpiryInterval => self.session_expiry_s = Some(list.u32()?),
            PropertyId::ReceiveMaximum => self.receive_max = Some(list.nonzero_u16()?),
            PropertyId::MaximumQoS => {
                self.qos_max = if list.flag()? { QoS::AtLeastOnce } else { QoS::AtMostOnce }
            }
            PropertyId::RetainAvailable => self.retain_available = list.flag()?,
            PropertyId::MaximumPacketSize => self.packet_size_max = Some(list.nonzero_u32()?),
            PropertyId::AssignedClientIdentifier => self.assigned_client_id = Some(list.string()?),
            PropertyId::TopicAliasMaximum => self.topic_alias_max = list.u16()?,
            PropertyId::ReasonString => self.reason_string = Some(list.string()?),
            PropertyId::WildcardSubscriptionAvailable => {
                self.wildcard_subscription_available = list.flag()?;
            }
            PropertyId::SubscriptionIdentifierAvailable => self.subscription_id_available = list.flag()?,
            PropertyId::SharedSubscriptionAvailable => self.shared_subscription_available = list.flag()?,
            PropertyId::ServerKeepAlive => self.server_keepalive_s = Some(list.u16()?),
            PropertyId::ResponseInformation => self.response_information = Some(list.string()?),
            PropertyId::ServerReference => self.server_reference = Some(list.string()?),
            _ => return Err(Fault::Property),
        }
        Ok(())
    }

    fn write(&self, out: &mut BytesMut) -> Result<(), EncodeError> {
        put_prefixed(out, |out| {
            let mut list = PropertyWriter::new(out);
            list.u32(PropertyId::SessionExpiryInterval, self.session_expiry_s);
            list.u16(PropertyId::ReceiveMaximum, self.receive_max.map(NonZeroU16::get));
            list.u8(PropertyId::MaximumQoS, (self.qos_max < QoS::ExactlyOnce).then_some(self.qos_max as u8));
            list.flag(PropertyId::RetainAvailable, self.retain_available, true);
            list.u32(PropertyId::MaximumPacketSize, self.packet_size_max.map(NonZeroU32::get));
            list.string(PropertyId::AssignedClientIdentifier, self.assigned_client_id.as_ref());
            list.u16(
                PropertyId::TopicAliasMaximum,
                (self.topic_alias_max > 0).then_some(self.topic_alias_max),
            );
            list.string(PropertyId::ReasonString, self.reason_string.as_ref());
            list.flag(PropertyId::WildcardSubscriptionAvailable, self.wildcard_subscription_available, true);
            list.flag(PropertyId::SubscriptionIdentifierAvailable, self.subscription_id_available, true);
            list.flag(PropertyId::SharedSubscriptionAvailable, self.shared_subscription_available, true);
            list.u16(PropertyId::ServerKeepAlive, self.server_keepalive_s);
            list.string(PropertyId::ResponseInformation, self.response_information.as_ref());
            list.string(PropertyId::ServerReference, self.server_reference.as_ref());
            Authentication::put(self.authentication.as_ref(), &mut list)?;
            self.user_properties.write(&mut list);
            Ok(())
        })
    }
}
