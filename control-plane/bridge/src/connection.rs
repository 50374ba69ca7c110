//! The client's end of one MQTT connection: framing, the handshake and keep-alive.

use std::fmt;

use bytes::{Buf as _, Bytes, BytesMut};
use revoq_mqtt::{
    Ack, ConnAckProperties, Connect, DecodeError, Fault, PACKET_SIZE_MAX, Packet, PacketId, Peek, Publish,
    QoS, ReasonCode, Text, Version, decode, encode, peek,
};

use crate::text::describe_topic;

const KEEPALIVE_S: u16 = 60;
const PING_INTERVAL_MS: u64 = 5_000;
/// The time limit for CONNACK. The bridge then reconnects.
const CONNACK_TIMEOUT_MS: u64 = 10_000; // limit: bridges
/// A bridge reconnects after this time without any packet, plus 1 s for each 8 kB of its oldest message.
const SILENCE_TIMEOUT_MS: u64 = 25_000; // limit: bridges
/// No PUBLISH is added to this much unwritten output. Acknowledgements may add as much again.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// Enough for the topic and the packet identifier of any PUBLISH.
const HEADER_BYTES_MAX: usize = 66 * 1024;
/// The bit of the protocol level with which mosquitto's bridges request No Local and Retain As Published.
const BRIDGE_FLAG: u8 = 0x80;

/// One of the two servers to which a bridge connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// The other broker.
    Peer,
    /// The broker node of this cluster that receives the inbound messages.
    Local,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Peer => "the peer",
            Side::Local => "this cluster",
        })
    }
}

pub(crate) enum Incoming {
    Accepted {
        session_present: bool,
    },
    Packet(Packet),
    /// A PUBLISH that is too large or invalid. mosquitto forwards invalid properties unchecked.
    Unusable {
        receipt: Receipt,
        description: String,
    },
}

/// The QoS and identifier with which to acknowledge a PUBLISH, unless it has QoS 0.
pub(crate) type Receipt = Option<(QoS, PacketId)>;

pub(crate) struct Connection {
    pub(crate) side: Side,
    pub(crate) version: Version,
    /// Present once the server has accepted the connection.
    pub(crate) limits: Option<Box<ConnAckProperties>>,
    input: BytesMut,
    /// The bytes of an oversized packet that have yet to be discarded.
    discarding: usize,
    output: BytesMut,
    /// The bytes of `output` through its last PUBLISH.
    publish_bytes: usize,
    next_id: PacketId,
    heard_at: u64,
    pinged_at: u64,
    unanswered_pings: u64,
}

impl Connection {
    pub(crate) fn new(side: Side, version: Version, now: u64) -> Connection {
        Connection {
            side,
            version,
            limits: None,
            input: BytesMut::new(),
            discarding: 0,
            output: BytesMut::new(),
            publish_bytes: 0,
            next_id: PacketId::FIRST,
            heard_at: now,
            pinged_at: now,
            unanswered_pings: 0,
        }
    }

    pub(crate) fn connect(&mut self, connect: Connect, is_bridge: bool) -> Result<(), String> {
        let packet = Packet::Connect(Box::new(Connect { keepalive_s: KEEPALIVE_S, ..connect }));
        encode(&packet, self.version, &mut self.output)
            .map_err(|error| format!("cannot send CONNECT: {error}"))?;
        if is_bridge {
            let level = fixed_header_len(&self.output) + 2 + self.version.name().len();
            self.output[level] |= BRIDGE_FLAG;
        }
        Ok(())
    }

    pub(crate) fn handle_input(&mut self, now: u64, bytes: &[u8]) {
        let discarded = self.discarding.min(bytes.len());
        self.discarding -= discarded;
        self.input.extend_from_slice(&bytes[discarded..]);
        self.heard_at = now;
    }

    /// Returns the next complete packet. One above `bytes_max` may be discarded as it arrives.
    pub(crate) fn receive(&mut self, now: u64, bytes_max: usize) -> Result<Option<Incoming>, String> {
        let side = self.side;
        let buffered = self.input.len();
        let is_new = self.limits.is_none();
        if is_new && self.input.first().is_some_and(|first| *first != 0x20) {
            return Err(format!(
                "{side} did not respond with CONNACK, so its port uses TLS or another protocol"
            ));
        }
        let invalid = |error: DecodeError| format!("{side} sent an invalid packet: {error}");
        let len = match peek(&self.input, PACKET_SIZE_MAX).map_err(invalid)? {
            Peek::Frame(len) => len,
            Peek::Need(missing) if buffered >= HEADER_BYTES_MAX && buffered + missing > bytes_max => {
                let start = std::mem::take(&mut self.input);
                let bytes = buffered + missing;
                self.discarding = missing;
                let publish = unusable(&start, bytes, "too large for this cluster");
                return publish.map(Some).ok_or_else(|| invalid(Fault::PacketTooLarge.into()));
            }
            Peek::Need(_) => return Ok(None),
        };
        self.heard_at = now;
        // A slice would keep the whole buffer alive while its message waits.
        let frame = Bytes::copy_from_slice(&self.input[..len]);
        self.input.advance(len);
        if len > OUTPUT_BYTES_MAX {
            self.input = BytesMut::from(&self.input[..]);
        }
        // A server without MQTT 5.0 refuses it in the format of 3.1.1.
        let version = if is_new && len == 4 { Version::V311 } else { self.version };
        match decode_leniently(&frame, version) {
            Ok(Packet::ConnAck(connack)) if is_new && !connack.reason.is_error() => {
                self.limits = Some(connack.properties);
                Ok(Some(Incoming::Accepted { session_present: connack.session_present }))
            }
            Ok(packet) => {
                if matches!(packet, Packet::PingResp) {
                    self.unanswered_pings = self.unanswered_pings.saturating_sub(1);
                }
                Ok(Some(Incoming::Packet(packet)))
            }
            Err(error) => unusable(&frame, len, &error.to_string()).map(Some).ok_or_else(|| invalid(error)),
        }
    }

    /// Describes a packet that ends the connection.
    pub(crate) fn describe_end(&self, packet: &Packet) -> String {
        let (action, cause) = match packet {
            Packet::ConnAck(connack) if connack.reason.is_error() => (
                "refused the bridge's connection",
                describe_reason(connack.reason, connack.properties.reason_string.as_ref()),
            ),
            Packet::Disconnect(disconnect) => (
                "disconnected the bridge",
                describe_reason(disconnect.reason, disconnect.properties.reason_string.as_ref()),
            ),
            other => ("sent an unexpected packet", format!("{:?}", other.packet_type())),
        };
        format!("{} {action}: {cause}", self.side)
    }

    /// An identifier is reused only after 65,534 others, which is more than a window holds.
    pub(crate) fn next_id(&mut self) -> PacketId {
        self.next_id = self.next_id.next();
        self.next_id
    }

    pub(crate) fn send(&mut self, packet: &Packet) {
        encode(packet, self.version, &mut self.output).expect("control packets are small and valid");
    }

    /// Returns `false`, and sends nothing, if the packet is too large for the server.
    pub(crate) fn publish(&mut self, publish: Publish) -> bool {
        let start = self.output.len();
        let bytes_max = self.packet_bytes_max();
        let fits = publish.payload.len() < bytes_max
            && encode(&Packet::Publish(publish), self.version, &mut self.output).is_ok()
            && self.output.len() - start <= bytes_max;
        if fits {
            self.publish_bytes = self.output.len();
        } else {
            self.output.truncate(start);
        }
        fits
    }

    pub(crate) fn packet_bytes_max(&self) -> usize {
        self.limits.as_ref().and_then(|limits| limits.packet_size_max).map_or(PACKET_SIZE_MAX, u32::from)
            as usize
    }

    pub(crate) fn has_room(&self) -> bool {
        self.output.len() < OUTPUT_BYTES_MAX
    }

    /// Whether the server sends packets without reading their acknowledgements.
    pub(crate) fn is_congested(&self) -> bool {
        self.output.len() >= self.publish_bytes + OUTPUT_BYTES_MAX
    }

    pub(crate) fn output(&self) -> &[u8] {
        &self.output
    }

    pub(crate) fn handle_written(&mut self, bytes: usize) {
        self.output.advance(bytes);
        self.publish_bytes = self.publish_bytes.saturating_sub(bytes);
        if self.output.is_empty() && self.output.try_reclaim(4 * OUTPUT_BYTES_MAX) {
            self.output = BytesMut::new();
        }
    }

    /// `transfer_ms` is how long a PINGREQ may wait behind a large message.
    pub(crate) fn keep_alive(&mut self, now: u64, transfer_ms: u64) -> Result<(), String> {
        let timeout_ms =
            if self.limits.is_some() { SILENCE_TIMEOUT_MS + transfer_ms } else { CONNACK_TIMEOUT_MS };
        if now >= self.heard_at + timeout_ms {
            return Err(format!("{} did not respond for {} s", self.side, timeout_ms / 1000));
        }
        let Some(limits) = &self.limits else { return Ok(()) };
        let keepalive_s = limits.server_keepalive_s.filter(|seconds| *seconds > 0).unwrap_or(KEEPALIVE_S);
        if now.abs_diff(self.pinged_at) >= PING_INTERVAL_MS.min(u64::from(keepalive_s) * 500) {
            self.ping(now);
        }
        Ok(())
    }

    /// Whether the server has answered a PINGREQ that was sent at `due` or later. Sends one if that is due.
    pub(crate) fn has_responded_since(&mut self, now: u64, due: u64) -> bool {
        if self.pinged_at < due && now >= due {
            self.ping(now);
        }
        self.pinged_at >= due && self.unanswered_pings == 0
    }

    fn ping(&mut self, now: u64) {
        self.pinged_at = now;
        self.unanswered_pings += 1;
        self.send(&Packet::PingReq);
    }
}

pub(crate) fn describe_reason(reason: ReasonCode, detail: Option<&Text>) -> String {
    let detail = detail.filter(|text| text.as_str() != reason.name());
    let detail = detail.map_or_default(|text| format!(", {text}"));
    format!("{reason} (0x{:02X}){detail}", reason.code())
}

/// Reads only the start of a PUBLISH of `bytes` bytes. Returns `None` for any other packet.
fn unusable(start: &[u8], bytes: usize, cause: &str) -> Option<Incoming> {
    let qos = QoS::try_from((start[0] >> 1) & 3).ok().filter(|_| start[0] >> 4 == 3)?;
    let mut body = &start[fixed_header_len(start)..];
    let topic_len = usize::from(body.try_get_u16().ok()?);
    let (topic, mut rest) = body.split_at_checked(topic_len)?;
    let receipt =
        if qos == QoS::AtMostOnce { None } else { Some((qos, PacketId::new(rest.try_get_u16().ok()?)?)) };
    let description = format!("{} ({bytes} bytes): {cause}", describe_topic(&String::from_utf8_lossy(topic)));
    Some(Incoming::Unusable { receipt, description })
}

fn fixed_header_len(frame: &[u8]) -> usize {
    2 + frame[1..].iter().take_while(|byte| **byte >= 0x80).count()
}

/// mosquitto reports its `message_size_limit` with a reason code that the standard does not allow in PUBACK.
fn decode_leniently(frame: &Bytes, version: Version) -> Result<Packet, DecodeError> {
    decode(frame.clone(), version).or_else(|error| match frame[..] {
        [0x40, 3..0x80, high, low, 0x95, ..] if error.fault == Fault::ReasonCode => {
            let packet_id = PacketId::new(u16::from_be_bytes([high, low])).ok_or(error)?;
            Ok(Packet::PubAck(Ack::new(packet_id, ReasonCode::PacketTooLarge)))
        }
        _ => Err(error),
    })
}
