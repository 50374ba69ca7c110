//! The control packets (MQTT chapter 3). Each file holds the type, decoder and encoder of one packet or
//! family of packets.

mod ack;
mod auth;
mod connack;
mod connect;
mod disconnect;
mod publish;
mod suback;
mod subscribe;
mod will;

pub use ack::{Ack, AckProperties};
pub use auth::{Auth, Authentication};
pub use connack::{ConnAck, ConnAckProperties};
pub use connect::{Connect, ConnectProperties};
pub use disconnect::Disconnect;
pub use publish::{Publish, PublishProperties};
pub use suback::{SubAck, UnsubAck};
pub use subscribe::{RetainHandling, Subscribe, SubscribeOptions, Subscription, Unsubscribe};
pub use will::Will;

pub(crate) use connect::{read_protocol, read_version};
pub(crate) use publish::{checked_len, first_byte};

/// A control packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    /// Connection request (3.1).
    Connect(Box<Connect>),
    /// Connection acknowledgement (3.2).
    ConnAck(ConnAck),
    /// An application message (3.3).
    Publish(Publish),
    /// Acknowledgement of a QoS 1 PUBLISH (3.4).
    PubAck(Ack),
    /// Publish received: the first QoS 2 acknowledgement (3.5).
    PubRec(Ack),
    /// Publish release: the response to PUBREC (3.6).
    PubRel(Ack),
    /// Publish complete: the response to PUBREL (3.7).
    PubComp(Ack),
    /// Subscribe request (3.8).
    Subscribe(Subscribe),
    /// Subscribe acknowledgement (3.9).
    SubAck(SubAck),
    /// Unsubscribe request (3.10).
    Unsubscribe(Unsubscribe),
    /// Unsubscribe acknowledgement (3.11).
    UnsubAck(UnsubAck),
    /// Ping request (3.12).
    PingReq,
    /// Ping response (3.13).
    PingResp,
    /// Disconnect notification (3.14).
    Disconnect(Disconnect),
    /// Enhanced authentication exchange (3.15). MQTT 5.0 only.
    Auth(Auth),
}

impl Packet {
    /// Returns the packet type, as encoded in the fixed header.
    pub const fn packet_type(&self) -> PacketType {
        match self {
            Packet::Connect(_) => PacketType::Connect,
            Packet::ConnAck(_) => PacketType::ConnAck,
            Packet::Publish(_) => PacketType::Publish,
            Packet::PubAck(_) => PacketType::PubAck,
            Packet::PubRec(_) => PacketType::PubRec,
            Packet::PubRel(_) => PacketType::PubRel,
            Packet::PubComp(_) => PacketType::PubComp,
            Packet::Subscribe(_) => PacketType::Subscribe,
            Packet::SubAck(_) => PacketType::SubAck,
            Packet::Unsubscribe(_) => PacketType::Unsubscribe,
            Packet::UnsubAck(_) => PacketType::UnsubAck,
            Packet::PingReq => PacketType::PingReq,
            Packet::PingResp => PacketType::PingResp,
            Packet::Disconnect(_) => PacketType::Disconnect,
            Packet::Auth(_) => PacketType::Auth,
        }
    }
}

/// Control packet types (2.1.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
#[expect(missing_docs, reason = "the variants are documented on Packet")]
pub enum PacketType {
    Connect = 1,
    ConnAck = 2,
    Publish = 3,
    PubAck = 4,
    PubRec = 5,
    PubRel = 6,
    PubComp = 7,
    Subscribe = 8,
    SubAck = 9,
    Unsubscribe = 10,
    UnsubAck = 11,
    PingReq = 12,
    PingResp = 13,
    Disconnect = 14,
    Auth = 15,
}

impl PacketType {
    /// Returns the type encoded in the first byte of a packet, or `None` for the reserved type 0.
    pub const fn of(first: u8) -> Option<PacketType> {
        Some(match first >> 4 {
            1 => PacketType::Connect,
            2 => PacketType::ConnAck,
            3 => PacketType::Publish,
            4 => PacketType::PubAck,
            5 => PacketType::PubRec,
            6 => PacketType::PubRel,
            7 => PacketType::PubComp,
            8 => PacketType::Subscribe,
            9 => PacketType::SubAck,
            10 => PacketType::Unsubscribe,
            11 => PacketType::UnsubAck,
            12 => PacketType::PingReq,
            13 => PacketType::PingResp,
            14 => PacketType::Disconnect,
            15 => PacketType::Auth,
            _ => return None,
        })
    }

    /// Returns the required flags of the fixed header ([MQTT-2.1.3-1]). Does not apply to PUBLISH, whose
    /// flags vary.
    pub(crate) const fn flags(self) -> u8 {
        match self {
            PacketType::PubRel | PacketType::Subscribe | PacketType::Unsubscribe => 0b0010,
            _ => 0,
        }
    }
}
