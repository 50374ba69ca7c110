//! The fixed header (MQTT 2.1), and the entry points for decoding and encoding packets.

use bytes::{BufMut, Bytes, BytesMut};

use crate::error::{DecodeError, EncodeError};
use crate::fault::Fault;
use crate::packet::{
    Ack, Auth, ConnAck, Connect, Disconnect, Packet, Publish, SubAck, Subscribe, UnsubAck, Unsubscribe,
    read_protocol, read_version,
};
use crate::packet_type::PacketType;
use crate::version::Version;
use crate::wire::{FrameReader, VARINT_MAX, parse_varint, put_prefixed, varint_len};

/// The size of the largest possible packet in bytes, including the fixed header.
pub const PACKET_SIZE_MAX: u32 = VARINT_MAX + 5;

/// The result of [`peek`]: whether a buffer starts with a complete packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peek {
    /// The packet is incomplete and needs at least this many more bytes. Never zero.
    Need(usize),
    /// The packet is complete and has this many bytes, including the fixed header.
    Frame(usize),
}

/// Reads the fixed header at the start of `buf`, which may hold only part of a packet.
///
/// `packet_size_max` limits the size of the whole packet in bytes, like Maximum Packet Size (3.1.2.11.4). A
/// larger packet is rejected as soon as its length is known, so a caller that buffers only the bytes
/// requested by [`Peek::Need`] never exceeds the limit.
///
/// # Errors
/// [`Fault::PacketType`], [`Fault::VariableByteInteger`], [`Fault::PacketTooLarge`].
#[inline]
pub fn peek(buf: &[u8], packet_size_max: u32) -> Result<Peek, DecodeError> {
    let Some((&first, rest)) = buf.split_first() else { return Ok(Peek::Need(2)) };
    PacketType::of(first).ok_or(Fault::PacketType)?;
    let Some((remaining, len)) = parse_varint(rest).map_err(|()| Fault::VariableByteInteger)? else {
        return Ok(Peek::Need(1));
    };
    let total = 1 + len + remaining as usize;
    if total > packet_size_max as usize {
        return Err(Fault::PacketTooLarge.into());
    }
    match total.checked_sub(buf.len()) {
        None | Some(0) => Ok(Peek::Frame(total)),
        Some(missing) => Ok(Peek::Need(missing)),
    }
}

/// Decodes one complete frame, as delimited by [`peek`]. The packet's fields are slices of `frame`.
///
/// `version` is the connection's protocol version. It is ignored for CONNECT, which carries its own version.
///
/// # Errors
/// Returns the first protocol rule that the frame violates.
#[expect(clippy::needless_pass_by_value, reason = "the packet keeps slices of the frame")]
pub fn decode(frame: Bytes, version: Version) -> Result<Packet, DecodeError> {
    let header = FixedHeader::read(&frame)?;
    let mut reader = FrameReader::new(&frame, header.len);
    let version = match header.kind {
        PacketType::Connect => read_version(&mut reader)?,
        _ => version,
    };
    header.check(version)?;
    // Return the `Result` as is: unwrapping and rewrapping it would copy the packet on the hottest path.
    let packet = decode_body(&header, &mut reader, version);
    if packet.is_ok() {
        reader.finish()?;
    }
    packet
}

impl Version {
    /// Returns the protocol version that a complete CONNECT frame requests, or `None` if the frame is not a
    /// CONNECT or the version is unknown.
    ///
    /// This works even if the rest of the frame is malformed, because the rejection must be encoded in the
    /// client's version.
    pub fn of_connect(frame: &Bytes) -> Option<Version> {
        protocol(frame).map(|(version, _)| version)
    }
}

impl Connect {
    /// Returns whether a complete CONNECT frame has protocol level 0x83 or 0x84, with which a mosquitto bridge
    /// requests No Local and Retain As Published for all its subscriptions. Such a frame decodes as MQTT 3.1 or
    /// 3.1.1.
    pub fn is_bridge(frame: &Bytes) -> bool {
        protocol(frame).is_some_and(|(_, is_bridge)| is_bridge)
    }
}

fn protocol(frame: &Bytes) -> Option<(Version, bool)> {
    let header = FixedHeader::read(frame).ok().filter(|header| header.kind == PacketType::Connect)?;
    read_protocol(&mut FrameReader::new(frame, header.len)).ok()
}

struct FixedHeader {
    kind: PacketType,
    flags: u8,
    /// Length of the fixed header in bytes.
    len: usize,
    /// Whether Remaining Length uses its shortest encoding.
    minimal: bool,
}

impl FixedHeader {
    fn read(frame: &Bytes) -> Result<FixedHeader, Fault> {
        let (&first, rest) = frame.split_first().ok_or(Fault::Truncated)?;
        let kind = PacketType::of(first).ok_or(Fault::PacketType)?;
        let parsed = parse_varint(rest).map_err(|()| Fault::VariableByteInteger)?;
        let (remaining, bytes) = parsed.ok_or(Fault::Truncated)?;
        let len = 1 + bytes;
        match frame.len().cmp(&(len + remaining as usize)) {
            std::cmp::Ordering::Less => Err(Fault::Truncated),
            std::cmp::Ordering::Equal => {
                Ok(FixedHeader { kind, flags: first & 0x0F, len, minimal: bytes == varint_len(remaining) })
            }
            std::cmp::Ordering::Greater => Err(Fault::TrailingBytes),
        }
    }

    /// Validates the flags and the encoding of Remaining Length.
    ///
    /// The flags have fixed values since MQTT 3.1.1. MQTT 3.1 calls them unused, and its clients set DUP.
    /// Only MQTT 5.0 requires the shortest encoding of Remaining Length.
    fn check(&self, version: Version) -> Result<(), Fault> {
        if version.is_v5() && !self.minimal {
            return Err(Fault::VariableByteInteger);
        }
        let any_flags = self.kind == PacketType::Publish || version == Version::V31;
        if !any_flags && self.flags != self.kind.flags() {
            return Err(Fault::FixedHeaderFlags);
        }
        Ok(())
    }
}

fn decode_body(
    header: &FixedHeader,
    reader: &mut FrameReader<'_>,
    version: Version,
) -> Result<Packet, DecodeError> {
    let kind = header.kind;
    Ok(match kind {
        PacketType::Connect => Packet::Connect(Box::new(Connect::read(version, reader)?)),
        PacketType::ConnAck => Packet::ConnAck(ConnAck::read(reader, version)?),
        PacketType::Publish => Packet::Publish(Publish::read(header.flags, reader, version)?),
        PacketType::PubAck => Packet::PubAck(Ack::read(kind, reader, version)?),
        PacketType::PubRec => Packet::PubRec(Ack::read(kind, reader, version)?),
        PacketType::PubRel => Packet::PubRel(Ack::read(kind, reader, version)?),
        PacketType::PubComp => Packet::PubComp(Ack::read(kind, reader, version)?),
        PacketType::Subscribe => Packet::Subscribe(Subscribe::read(reader, version)?),
        PacketType::SubAck => Packet::SubAck(SubAck::read(reader, version)?),
        PacketType::Unsubscribe => Packet::Unsubscribe(Unsubscribe::read(reader, version)?),
        PacketType::UnsubAck => Packet::UnsubAck(UnsubAck::read(reader, version)?),
        PacketType::PingReq => Packet::PingReq,
        PacketType::PingResp => Packet::PingResp,
        PacketType::Disconnect => Packet::Disconnect(Disconnect::read(reader, version)?),
        PacketType::Auth if version.is_v5() => Packet::Auth(Auth::read(reader)?),
        PacketType::Auth => return Err(Fault::PacketType.into()),
    })
}

/// Appends a packet to `out`. On error, `out` is unchanged.
///
/// Before MQTT 5.0, properties and reason codes are omitted. CONNECT is encoded in its own version,
/// regardless of `version`.
///
/// # Errors
/// Fails if a field is too long, or if the standard forbids the combination of fields.
pub fn encode(packet: &Packet, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
    let start = out.len();
    let result = match packet {
        Packet::Publish(publish) => publish.write(version, out),
        Packet::Auth(_) if !version.is_v5() => Err(EncodeError::Version("AUTH")),
        _ => {
            let kind = packet.packet_type();
            out.put_u8((kind as u8) << 4 | kind.flags());
            put_prefixed(out, |out| encode_body(packet, version, out))
        }
    };
    if result.is_err() {
        out.truncate(start);
    }
    result
}

fn encode_body(packet: &Packet, version: Version, out: &mut BytesMut) -> Result<(), EncodeError> {
    let kind = packet.packet_type();
    match packet {
        Packet::Connect(connect) => connect.write(out),
        Packet::ConnAck(connack) => connack.write(version, out),
        Packet::Publish(publish) => publish.write(version, out),
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            ack.write(kind, version, out)
        }
        Packet::Subscribe(subscribe) => subscribe.write(version, out),
        Packet::SubAck(suback) => suback.write(version, out),
        Packet::Unsubscribe(unsubscribe) => unsubscribe.write(version, out),
        Packet::UnsubAck(unsuback) => unsuback.write(version, out),
        Packet::PingReq | Packet::PingResp => Ok(()),
        Packet::Disconnect(disconnect) => disconnect.write(version, out),
        Packet::Auth(auth) => auth.write(out),
    }
}
