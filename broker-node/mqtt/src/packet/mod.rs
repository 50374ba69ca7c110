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

use crate::packet_type::PacketType;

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
