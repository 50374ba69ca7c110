//! Takes output in chunks of whole packets, so that responses can overtake messages on a slow connection.

use bytes::BytesMut;
use revoq_mqtt::{PACKET_SIZE_MAX, PacketType, Peek, peek};

use super::OutboundStream;

impl OutboundStream {
    /// See [`Session::take_output`](crate::Session::take_output).
    #[inline]
    pub(super) fn take_chunk(&mut self, size: usize, is_congested: bool) -> BytesMut {
        if self.buffer.len() <= size {
            return std::mem::take(&mut self.buffer);
        }
        if is_congested && self.response_bytes > 0 {
            self.move_responses_to_front();
        }
        let mut taken = 0;
        for packet in packets(&self.buffer) {
            if taken >= size {
                break;
            }
            taken += packet.len();
            if PacketType::of(packet[0]) != Some(PacketType::Publish) {
                self.response_bytes = self.response_bytes.saturating_sub(packet.len());
            }
        }
        if taken == self.buffer.len() {
            std::mem::take(&mut self.buffer)
        } else {
            self.buffer.split_to(taken)
        }
    }

    /// Responses keep their order, and so do messages. UNSUBACK and DISCONNECT stay behind the messages that
    /// precede them, because a client expects none afterwards.
    fn move_responses_to_front(&mut self) {
        let stays = |packet: &&[u8]| {
            let kind = PacketType::of(packet[0]);
            matches!(kind, Some(PacketType::Publish | PacketType::UnsubAck | PacketType::Disconnect))
        };
        let (rest, responses): (Vec<_>, Vec<_>) = packets(&self.buffer).partition(stays);
        let mut reordered = BytesMut::with_capacity(self.buffer.len());
        responses.into_iter().chain(rest).for_each(|packet| reordered.extend_from_slice(packet));
        self.buffer = reordered;
    }
}

fn packets(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let size = if let Ok(Peek::Frame(size)) = peek(bytes, PACKET_SIZE_MAX) { size } else { bytes.len() };
        bytes.split_off(..size).filter(|packet| !packet.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBACK: [u8; 4] = [0x40, 2, 0, 1];
    const UNSUBACK: [u8; 4] = [0xb0, 2, 0, 2];
    const PINGRESP: [u8; 2] = [0xd0, 0];

    fn publish(payload: u8) -> [u8; 6] {
        [0x30, 4, 0, 1, b't', payload]
    }

    fn stream() -> OutboundStream {
        let packets = [&publish(1)[..], &publish(2), &PUBACK, &publish(3), &UNSUBACK, &PINGRESP];
        OutboundStream {
            buffer: packets.concat()[..].into(),
            response_bytes: 10,
            ..OutboundStream::default()
        }
    }

    #[test]
    fn a_chunk_ends_with_a_whole_packet() {
        let mut stream = stream();
        assert_eq!(stream.take_chunk(7, false), [publish(1), publish(2)].concat());
        assert_eq!(stream.take_chunk(1, false), PUBACK[..]);
        assert_eq!(stream.response_bytes, 6);
        assert_eq!(stream.take_chunk(12, true), [&publish(3)[..], &UNSUBACK, &PINGRESP].concat());
    }

    #[test]
    fn responses_overtake_messages_on_a_congested_connection() {
        let mut stream = stream();
        assert_eq!(stream.take_chunk(7, true), [&PUBACK[..], &PINGRESP, &publish(1)].concat());
        assert_eq!(stream.response_bytes, 4);
        assert_eq!(stream.take_chunk(15, true), [&publish(2)[..], &publish(3), &UNSUBACK].concat());
    }
}
