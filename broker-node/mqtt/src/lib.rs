//! A codec for MQTT 3.1, 3.1.1 and 5.0, with types for topic names and topic filters.
//!
//! The codec is strict: it rejects every packet that the standards call malformed, with a [`DecodeError`]
//! that gives the reason code and the violated rule. It does no I/O and decodes without copying payloads.
//!
//! - [`peek`] returns the length of the next packet before the packet is buffered.
//! - [`decode`] parses a frame into a packet whose fields are slices of that frame.
//! - [`encode`] appends a packet to a buffer.
//! - [`EncodedPublish`] encodes a PUBLISH once for all recipients with the same version, QoS and flags.
//!
//! The codec does not enforce rules that depend on the sender, on values negotiated in CONNECT, or on earlier
//! packets. For example, a client's PUBLISH with a Subscription Identifier decodes successfully, and the
//! session rejects it.
//!
//! Section numbers and statement numbers (`[MQTT-x.x.x-n]`) refer to MQTT 5.0 unless another version is
//! named.
//!
//! # Example
//!
//! ```
//! use bytes::BytesMut;
//! use revoq_mqtt::{Connect, Packet, Peek, Version, decode, encode, peek};
//!
//! let packet = Packet::Connect(Box::new(Connect::new(Version::V5, "sensor-1".parse()?)));
//! let mut buffer = BytesMut::new();
//! encode(&packet, Version::V5, &mut buffer)?;
//!
//! assert_eq!(peek(&buffer, 1024)?, Peek::Frame(buffer.len()));
//! assert_eq!(decode(buffer.freeze(), Version::V5)?, packet);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod encoded;
mod error;
mod fault;
mod frame;
mod ids;
mod packet;
mod packet_type;
mod properties;
mod qos;
mod reason;
mod text;
mod topic;
mod topic_maps;
mod version;
mod wire;

pub use encoded::{EncodedPublish, Recipient};
pub use error::{DecodeError, EncodeError};
pub use fault::Fault;
pub use frame::{PACKET_SIZE_MAX, Peek, decode, encode, peek};
pub use ids::{PacketId, SubscriptionId, TopicAlias};
pub use packet::{
    Ack, AckProperties, Auth, Authentication, ConnAck, ConnAckProperties, Connect, ConnectProperties,
    Disconnect, Packet, Publish, PublishProperties, RetainHandling, SubAck, Subscribe, SubscribeOptions,
    Subscription, UnsubAck, Unsubscribe, Will,
};
pub use packet_type::PacketType;
pub use properties::{Forwarded, ForwardedProperty, PayloadFormat, UserProperties};
pub use qos::QoS;
pub use reason::{ConnectReturnCode, ReasonCode};
pub use text::{ClientId, Text};
pub use topic::{Level, Topic, TopicFilter, matches};
pub use topic_maps::{ClientMap, MappedPrefix, Meant, PrefixPart, TopicMaps};
pub use version::Version;
