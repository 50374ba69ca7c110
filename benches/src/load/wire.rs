//! The subset of MQTT 3.1.1 that the load clients use.
//!
//! PUBLISH is the hot path: it is encoded once, stamped for each message, and parsed in place.

use anyhow::{Result, bail, ensure};
use bytes::BytesMut;
use revoq_mqtt::{Packet, PacketId, PacketType, Peek, Publish, QoS, Topic, Version, encode, peek};

use crate::client::message;

/// The size of the stamp at the start of each payload: publisher, sequence number and time.
pub(super) const STAMP_BYTES: usize = 4 + 8 + 8;
const PACKET_MAX: u32 = 1024 * 1024;

/// A packet, parsed only as far as the load clients need.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedPacket<'a> {
    Publish {
        qos: u8,
        packet_id: u16,
        payload: &'a [u8],
    },
    /// PUBACK, PUBREC, PUBREL, PUBCOMP.
    Ack {
        kind: PacketType,
        packet_id: u16,
    },
    Other(PacketType),
}

/// Returns the first packet in `buffer` and its length, or `None` if the packet is incomplete.
pub(super) fn frame(buffer: &[u8]) -> Result<Option<(ParsedPacket<'_>, usize)>> {
    let Peek::Frame(size) = peek(buffer, PACKET_MAX)? else { return Ok(None) };
    let Some(kind) = PacketType::of(buffer[0]) else { bail!("invalid packet type: {:#x}", buffer[0]) };
    let packet = &buffer[..size];
    // The fixed header ends at the first Remaining Length byte without the continuation bit.
    let head = 2 + packet[1..].iter().take_while(|byte| **byte & 0x80 != 0).count();
    let body = &packet[head..];
    let frame = match kind {
        PacketType::Publish => publish(packet[0] >> 1 & 3, body)?,
        PacketType::PubAck | PacketType::PubRec | PacketType::PubRel | PacketType::PubComp => {
            ensure!(body.len() == 2, "{kind:?} has an invalid length of {} bytes", body.len());
            ParsedPacket::Ack { kind, packet_id: u16::from_be_bytes([body[0], body[1]]) }
        }
        other => ParsedPacket::Other(other),
    };
    Ok(Some((frame, size)))
}

fn publish(qos: u8, body: &[u8]) -> Result<ParsedPacket<'_>> {
    let cut = || anyhow::anyhow!("truncated PUBLISH");
    let (length, rest) = body.split_first_chunk().ok_or_else(cut)?;
    let rest = rest.get(usize::from(u16::from_be_bytes(*length))..).ok_or_else(cut)?;
    if qos == 0 {
        return Ok(ParsedPacket::Publish { qos, packet_id: 0, payload: rest });
    }
    let (packet_id, payload) = rest.split_first_chunk().ok_or_else(cut)?;
    Ok(ParsedPacket::Publish { qos, packet_id: u16::from_be_bytes(*packet_id), payload })
}

/// Returns the payload of an MQTT 5.0 PUBLISH that [`frame`] has parsed.
pub(super) fn skip_properties(rest: &[u8]) -> Result<&[u8]> {
    let payload = match rest {
        [length @ 0..=0x7F, rest @ ..] => rest.get(usize::from(*length)..),
        [low, high @ 0..=0x7F, rest @ ..] => rest.get(usize::from(low & 0x7F) + usize::from(*high) * 128..),
        _ => None,
    };
    payload.ok_or_else(|| anyhow::anyhow!("the properties are truncated or exceed 16 KiB"))
}

/// Appends an acknowledgement.
pub(super) fn put_ack(kind: PacketType, packet_id: u16, out: &mut BytesMut) {
    let flags = if kind == PacketType::PubRel { 2 } else { 0 };
    let [high, low] = packet_id.to_be_bytes();
    out.extend_from_slice(&[(kind as u8) << 4 | flags, 2, high, low]);
}

/// Message metadata, carried at the start of the payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PayloadStamp {
    pub(super) publisher: u32,
    /// Starts at 0.
    pub(super) sequence: u64,
    /// When the message was sent, by [`crate::system::clock::now_ns`].
    pub(super) sent_ns: u64,
}

impl PayloadStamp {
    pub(super) fn read(payload: &[u8]) -> Result<PayloadStamp> {
        let stamp = payload.split_first_chunk().and_then(|(publisher, rest)| {
            let (sequence, rest) = rest.split_first_chunk()?;
            let (sent, _) = rest.split_first_chunk()?;
            Some(PayloadStamp {
                publisher: u32::from_be_bytes(*publisher),
                sequence: u64::from_be_bytes(*sequence),
                sent_ns: u64::from_be_bytes(*sent),
            })
        });
        stamp.ok_or_else(|| {
            anyhow::anyhow!("a payload of {} bytes is too short to hold a stamp", payload.len())
        })
    }

    fn bytes(self) -> [u8; STAMP_BYTES] {
        let mut bytes = [0; STAMP_BYTES];
        bytes[..4].copy_from_slice(&self.publisher.to_be_bytes());
        bytes[4..12].copy_from_slice(&self.sequence.to_be_bytes());
        bytes[12..].copy_from_slice(&self.sent_ns.to_be_bytes());
        bytes
    }
}

/// A publisher's pre-encoded PUBLISH.
#[derive(Debug)]
pub(super) struct PublishTemplate {
    bytes: BytesMut,
    payload_at: usize,
    qos: QoS,
}

impl PublishTemplate {
    pub(super) fn new(topic: Topic, qos: QoS, payload: usize) -> Result<PublishTemplate> {
        ensure!(payload >= STAMP_BYTES, "--payload must be at least {STAMP_BYTES} bytes");
        let packet_id = (qos != QoS::AtMostOnce).then_some(PacketId::FIRST);
        let mut bytes = BytesMut::new();
        let publish = Publish { qos, packet_id, ..message(topic, vec![b'x'; payload]) };
        encode(&Packet::Publish(publish), Version::V311, &mut bytes)?;
        let payload_at = bytes.len() - payload;
        Ok(PublishTemplate { bytes, payload_at, qos })
    }

    /// Appends a message. The packet identifier is derived from the sequence number, which is safe because
    /// the window is smaller than 65,535.
    pub(super) fn put(&self, stamp: PayloadStamp, out: &mut BytesMut) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        let payload_at = start + self.payload_at;
        if self.qos != QoS::AtMostOnce {
            let packet_id = u16::try_from(stamp.sequence % 65_535 + 1).expect("it is at most 65,535");
            out[payload_at - 2..payload_at].copy_from_slice(&packet_id.to_be_bytes());
        }
        out[payload_at..payload_at + STAMP_BYTES].copy_from_slice(&stamp.bytes());
    }
}

#[cfg(test)]
mod tests {
    use revoq_mqtt::{Ack, ReasonCode, decode};

    use super::*;

    fn template(qos: QoS) -> PublishTemplate {
        PublishTemplate::new("a/b".parse().expect("a topic"), qos, 200).expect("large enough")
    }

    #[test]
    fn stamped_publish_decodes_with_both_parsers() {
        for (qos, packet_id) in [(QoS::AtMostOnce, 0), (QoS::AtLeastOnce, 1), (QoS::ExactlyOnce, 1)] {
            let stamp = PayloadStamp { publisher: 7, sequence: 65_535, sent_ns: 1 << 60 };
            let mut out = BytesMut::new();
            template(qos).put(stamp, &mut out);
            let packet = decode(out.clone().freeze(), Version::V311).expect("well-formed");
            let Packet::Publish(publish) = packet else { panic!("{packet:?}") };
            assert_eq!((publish.qos, publish.packet_id.map_or(0, PacketId::get)), (qos, packet_id));
            assert_eq!(PayloadStamp::read(&publish.payload).expect("a stamped payload"), stamp);
            out.extend([0xD0]);
            let (frame, size) = frame(&out).expect("well-formed").expect("a complete packet");
            let expected = ParsedPacket::Publish { qos: qos as u8, packet_id, payload: &publish.payload };
            assert_eq!((frame, size), (expected, out.len() - 1));
        }
    }

    #[test]
    fn acknowledgements_match_the_codec() {
        for kind in [PacketType::PubAck, PacketType::PubRec, PacketType::PubRel, PacketType::PubComp] {
            let mut out = BytesMut::new();
            put_ack(kind, 258, &mut out);
            let ack = Ack::new(PacketId::new(258).expect("not zero"), ReasonCode::Success);
            let expected = match kind {
                PacketType::PubAck => Packet::PubAck(ack),
                PacketType::PubRec => Packet::PubRec(ack),
                PacketType::PubRel => Packet::PubRel(ack),
                _ => Packet::PubComp(ack),
            };
            assert_eq!(decode(out.clone().freeze(), Version::V311).expect("well-formed"), expected);
            assert_eq!(
                frame(&out).expect("well-formed"),
                Some((ParsedPacket::Ack { kind, packet_id: 258 }, 4))
            );
        }
    }

    #[test]
    fn incomplete_packet_is_not_parsed() {
        let mut out = BytesMut::new();
        template(QoS::AtLeastOnce).put(PayloadStamp { publisher: 0, sequence: 0, sent_ns: 0 }, &mut out);
        for size in 0..out.len() {
            assert_eq!(frame(&out[..size]).expect("well-formed so far"), None, "{size}");
        }
    }
}
