//! Recognizes the TLS health checks of load balancers, which fail the handshake but are not clients.

use super::records::HEADER_SIZE;

const APPLICATION_DATA: u8 = 0x17;
/// The bytes that encryption adds to a TLS 1.3 record: the content type and the tag.
const OVERHEAD: usize = 17;
const ALERT_SIZE: usize = 2;
/// The size of an empty Certificate message and a Finished message, with SHA-256 and with SHA-384.
const ANONYMOUS_FLIGHT_SIZES: [usize; 2] = [8 + 36, 8 + 52];
/// The `ssl-hello-chk` of `haproxy` sends an SSL 3.0 `ClientHello` with this text in place of random bytes.
const HAPROXY_MARK: &[u8] = b"HAPROXYSSLCHK";
const HAPROXY_MARK_OFFSET: usize = 15;

pub(super) fn is_hello_check(hello: &[u8]) -> bool {
    hello.get(HAPROXY_MARK_OFFSET..).is_some_and(|random| random.starts_with(HAPROXY_MARK))
}

/// Follows the sizes of the records that a peer sends. A TLS 1.3 peer without a certificate finishes its side
/// of the handshake before it learns that it is rejected. A client then sends CONNECT, whereas a health check
/// disconnects.
#[derive(Default)]
pub(super) struct RecordSizes {
    header: [u8; HEADER_SIZE],
    /// The bytes of `header` that have arrived.
    filled: u8,
    /// The bytes of the current record's content that have yet to arrive.
    left: u16,
    /// The total plaintext size of the encrypted records, without alerts.
    plaintext: u16,
    is_finished: bool,
    has_data: bool,
}

impl RecordSizes {
    pub(super) fn push(&mut self, mut bytes: &[u8]) {
        loop {
            let skipped = self.left.min(u16::try_from(bytes.len()).unwrap_or(u16::MAX));
            self.left -= skipped;
            let Some((byte, rest)) = bytes[usize::from(skipped)..].split_first() else { return };
            self.header[usize::from(self.filled)] = *byte;
            bytes = rest;
            self.filled += 1;
            if usize::from(self.filled) == HEADER_SIZE {
                self.begin_record();
            }
        }
    }

    fn begin_record(&mut self) {
        let [kind, _, _, high, low] = self.header;
        self.filled = 0;
        self.left = u16::from_be_bytes([high, low]);
        let size = usize::from(self.left).saturating_sub(OVERHEAD);
        if kind == APPLICATION_DATA && size != ALERT_SIZE {
            let total = usize::from(self.plaintext) + size;
            self.has_data |= self.is_finished;
            self.is_finished |= ANONYMOUS_FLIGHT_SIZES.contains(&total);
            self.plaintext = u16::try_from(total).unwrap_or(u16::MAX);
        }
    }

    /// Whether the peer has finished a TLS 1.3 handshake without a certificate, and has sent no data since.
    pub(super) fn is_idle_after_handshake(&self) -> bool {
        self.is_finished && !self.has_data
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn is_idle(plaintext_sizes: &[u8], piece: usize) -> bool {
        let mut bytes = vec![0x16, 3, 1, 0, 2, 0x17, 0x17, 0x14, 3, 3, 0, 1, 1];
        for size in plaintext_sizes {
            bytes.extend([APPLICATION_DATA, 3, 3, 0, size + 17]);
            bytes.extend(vec![APPLICATION_DATA; usize::from(size + 17)]);
        }
        let mut sizes = RecordSizes::default();
        bytes.chunks(piece).for_each(|piece| sizes.push(piece));
        sizes.is_idle_after_handshake()
    }

    proptest! {
        #[test]
        fn only_a_finished_handshake_without_data_is_idle(piece in 1..200_usize) {
            for sizes in [&[8, 36][..], &[8, 52, 2], &[44], &[60, 2]] {
                prop_assert!(is_idle(sizes, piece), "{sizes:?}");
            }
            for sizes in [&[][..], &[2], &[8], &[8, 36, 16], &[44, 14, 2], &[200, 36]] {
                prop_assert!(!is_idle(sizes, piece), "{sizes:?}");
            }
        }

        #[test]
        fn the_result_does_not_depend_on_how_input_is_split(bytes: Vec<u8>, piece in 1..20_usize) {
            let mut whole = RecordSizes::default();
            let mut split = RecordSizes::default();
            whole.push(&bytes);
            bytes.chunks(piece).for_each(|piece| split.push(piece));
            prop_assert_eq!((whole.left, whole.plaintext), (split.left, split.plaintext));
        }
    }
}
