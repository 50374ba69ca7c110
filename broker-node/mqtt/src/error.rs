use std::fmt;

use crate::fault::Fault;
use crate::reason::ReasonCode;

/// An error in a packet received from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecodeError {
    /// The reason code to send in an MQTT 5.0 CONNACK or DISCONNECT (MQTT 4.13). With earlier versions the
    /// connection is closed without a reason code.
    pub reason: ReasonCode,
    /// The rule that the packet violates.
    pub fault: Fault,
}

impl From<Fault> for DecodeError {
    fn from(fault: Fault) -> DecodeError {
        DecodeError { reason: fault.reason(), fault }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.reason, self.fault)
    }
}

impl std::error::Error for DecodeError {}

impl Fault {
    /// Returns the reason code that reports this fault to the peer (MQTT 4.13.1).
    pub const fn reason(self) -> ReasonCode {
        match self {
            Fault::PacketTooLarge => ReasonCode::PacketTooLarge,
            Fault::ProtocolName | Fault::ProtocolVersion { .. } => ReasonCode::UnsupportedProtocolVersion,
            Fault::TopicAlias => ReasonCode::TopicAliasInvalid,
            Fault::TopicWildcard => ReasonCode::TopicNameInvalid,
            Fault::FilterEmpty | Fault::FilterWildcard | Fault::Share => ReasonCode::TopicFilterInvalid,
            Fault::PropertyRepeated
            | Fault::PropertyValue
            | Fault::AuthenticationMethod
            | Fault::SessionPresent
            | Fault::ReasonCode
            | Fault::TopicEmpty
            | Fault::RetainHandling
            | Fault::NoLocalShared
            | Fault::Empty => ReasonCode::ProtocolError,
            _ => ReasonCode::MalformedPacket,
        }
    }
}

/// An error in encoding a packet. It is always caused by the caller, never by the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// A string or binary field of more than 65,535 bytes (1.5.4, 1.5.6).
    #[error("a field longer than 65,535 bytes")]
    FieldTooLong,
    /// More than 268,435,455 bytes after the fixed header (2.1.4).
    #[error("the packet exceeds the maximum Remaining Length")]
    PacketTooLarge,
    /// The packet, or this form of it, does not exist in the requested protocol version.
    #[error("{0} does not exist in this protocol version")]
    Version(&'static str),
    /// A combination of fields that the standard forbids.
    #[error("{0}")]
    Contradiction(&'static str),
}
