//! Aligns TLS records with MQTT packets.
//!
//! Some clients read one packet whenever their socket is readable. The rest of a record stays in their TLS library,
//! where it wakes nobody. So the last packet of each write gets a record of its own, which keeps the socket readable
//! until the client has read all the others.

use std::io::{self, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll};

use revoq_mqtt::Peek;
use tokio::io::AsyncWrite as _;
use tokio_rustls::server::TlsStream;

use super::TlsSocket;

/// The position in the outgoing stream of MQTT packets.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PacketBoundaries {
    /// The unwritten bytes of a packet that is partly written.
    rest: u32,
    /// The listener's `tls_record_per_packet`.
    pub(super) separates_each: bool,
}

impl PacketBoundaries {
    /// Returns how many of `bytes` may share records.
    fn next_piece(self, bytes: &[u8]) -> usize {
        let mut end = self.first_end(bytes).min(bytes.len());
        while !self.separates_each && end < bytes.len() {
            match end + packet_size(&bytes[end..]) {
                next if next < bytes.len() => end = next,
                _ => break,
            }
        }
        end
    }

    /// Records that TLS has accepted `count` of `bytes`, whose next piece has the length `piece`.
    fn advance(&mut self, bytes: &[u8], piece: usize, count: usize) {
        let mut end = if count == piece && piece < bytes.len() { count } else { self.first_end(bytes) };
        while end < count {
            end += packet_size(&bytes[end..]);
        }
        self.rest = u32::try_from(end - count).unwrap_or(0);
    }

    fn first_end(self, bytes: &[u8]) -> usize {
        if self.rest > 0 { self.rest as usize } else { packet_size(bytes) }
    }
}

/// Returns the size of the packet with which `bytes` begin.
fn packet_size(bytes: &[u8]) -> usize {
    match revoq_mqtt::peek(bytes, u32::MAX) {
        Ok(Peek::Frame(size)) => size,
        Ok(Peek::Need(missing)) => bytes.len() + missing,
        Err(_) => bytes.len(),
    }
}

/// Writes part of `bytes`, which continue the stream of packets. All records share one system call.
pub(crate) fn poll_write(
    stream: &mut TlsStream<TlsSocket>,
    cx: &mut Context<'_>,
    bytes: &[u8],
) -> Poll<io::Result<usize>> {
    let mut written = 0;
    while written < bytes.len() {
        let (socket, tls) = stream.get_mut();
        let rest = &bytes[written..];
        let piece = socket.packets.next_piece(rest);
        // This only encrypts. The last piece, or one that finds the buffer full, sends what is buffered.
        let mut count = if piece < rest.len() { tls.writer().write(&rest[..piece])? } else { 0 };
        if count == 0 {
            count = match Pin::new(&mut *stream).poll_write(cx, &rest[..piece])? {
                Poll::Ready(0) => break,
                Poll::Ready(count) => count,
                Poll::Pending if written == 0 => return Poll::Pending,
                Poll::Pending => break,
            };
        }
        stream.get_mut().0.packets.advance(rest, piece, count);
        written += count;
    }
    Poll::Ready(Ok(written))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sizes of the writes for packets of 10, 20, 30 and 40 bytes, if each accepts `accepted_max`.
    fn writes(separates_each: bool, accepted_max: usize) -> Vec<usize> {
        let packet = |size: u8| [vec![0x30, size - 2], vec![0x30; usize::from(size) - 2]].concat();
        let all = [10, 20, 30, 40].map(packet).concat();
        let mut boundaries = PacketBoundaries { rest: 0, separates_each };
        let mut rest = &all[..];
        let mut sizes = Vec::new();
        while !rest.is_empty() {
            let piece = boundaries.next_piece(rest);
            let count = piece.min(accepted_max);
            boundaries.advance(rest, piece, count);
            sizes.push(count);
            rest = &rest[count..];
        }
        assert_eq!(boundaries.rest, 0);
        sizes
    }

    #[test]
    fn the_last_packet_or_each_starts_a_record_also_after_a_partial_write() {
        assert_eq!(writes(false, 100), [60, 40]);
        assert_eq!(writes(false, 25), [25, 25, 10, 25, 15]);
        assert_eq!(writes(true, 100), [10, 20, 30, 40]);
        assert_eq!(writes(true, 25), [10, 20, 25, 5, 25, 15]);
    }
}
