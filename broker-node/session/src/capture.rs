//! Copies of a session's packets, for a trace.

use bytes::Bytes;
use revoq_mqtt::Version;

const PACKETS_MAX: usize = 128;
/// No further packet is copied once the copies have this size.
const BYTES_MAX: usize = 256 * 1024;

/// The packets since the driver last took them.
#[derive(Debug, Default)]
pub struct CapturedPackets {
    /// In the order in which they were parsed or encoded.
    pub packets: Vec<CapturedPacket>,
    /// The number of packets that did not fit.
    pub skipped: u64,
    bytes: usize,
}

/// A complete packet, which may be malformed and may contain secrets.
pub struct CapturedPacket {
    /// Whether the packet goes to the client.
    pub is_sent: bool,
    /// The version in which to decode it. CONNECT names its own.
    pub version: Version,
    /// The encoded packet.
    pub frame: Bytes,
}

impl std::fmt::Debug for CapturedPacket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CapturedPacket").field("is_sent", &self.is_sent).finish_non_exhaustive()
    }
}

impl CapturedPackets {
    #[cold]
    pub(crate) fn push(&mut self, is_sent: bool, version: Version, frame: &[u8]) {
        if self.packets.len() < PACKETS_MAX && self.bytes < BYTES_MAX {
            self.bytes += frame.len();
            self.packets.push(CapturedPacket { is_sent, version, frame: Bytes::copy_from_slice(frame) });
        } else {
            self.skipped += 1;
        }
    }
}
