//! Sizes outgoing TLS records for devices with small buffers.
//!
//! rustls cuts everything that it sends at one size, even inside a handshake message. That is valid (RFC 8446
//! section 5.1), but mbedTLS before 3.6.3 cannot join the parts. Handshake messages are therefore joined again,
//! and each gets a record of its own, as with OpenSSL. This happens beneath rustls: for plaintext in
//! [`HandshakeRecords`], and for TLS 1.3 in [`super::encrypter`].

use rustls::ContentType;

use super::rejection;

/// The size of a record header (RFC 8446 section 5.1).
pub(super) const HEADER_SIZE: usize = 5;
/// The most content that TLS allows in a record, in bytes.
const CONTENT_MAX: usize = 16_384;
/// The most data in a TLS record unless `tls_record_size_max` is set, in bytes. An nRF91 modem reads 2,303.
const DEFAULT_DATA_MAX: usize = 2048; // limit: connections
/// The size of a handshake message's type and length.
const MESSAGE_HEADER_SIZE: usize = 4;

/// An unassigned content type, which never reaches the peer. The content of such a record is any number of
/// complete records, because rustls expects exactly one for each that it has encrypted.
pub(super) const BUNDLE: u8 = 0xff;

/// The most content in an outgoing record, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordLimits {
    pub(super) data: usize,
    /// A larger handshake message is cut.
    pub(super) handshake: usize,
}

impl RecordLimits {
    /// Without a configured size, handshake messages stay whole, because more devices fail on a fragmented
    /// handshake message than on a large record.
    pub(super) fn of(record_size_max: Option<usize>) -> RecordLimits {
        RecordLimits {
            data: record_size_max.unwrap_or(DEFAULT_DATA_MAX),
            handshake: record_size_max.unwrap_or(CONTENT_MAX),
        }
    }
}

/// Joins the fragments of outgoing handshake messages.
#[derive(Default)]
pub(super) struct MessageJoiner {
    /// The start of an incomplete message.
    partial: Vec<u8>,
}

impl MessageJoiner {
    /// Adds a fragment, and returns the messages that it completes.
    pub(super) fn push(&mut self, fragment: &[u8]) -> Vec<Vec<u8>> {
        self.partial.extend_from_slice(fragment);
        let mut messages = Vec::new();
        while let [_, high, middle, low, ..] = self.partial[..] {
            let size = MESSAGE_HEADER_SIZE + u32::from_be_bytes([0, high, middle, low]) as usize;
            if self.partial.len() < size {
                break;
            }
            let rest = self.partial.split_off(size);
            messages.push(std::mem::replace(&mut self.partial, rest));
        }
        messages
    }
}

/// Returns the contents of the records for one handshake message.
pub(super) fn contents(message: &[u8], size_max: usize) -> impl Iterator<Item = &[u8]> {
    if message.len() > size_max.min(DEFAULT_DATA_MAX) {
        rejection::record_large_message(LargeMessage {
            size: message.len(),
            is_cut: message.len() > size_max,
        });
    }
    message.chunks(size_max)
}

/// An outgoing handshake message that a small device may be unable to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LargeMessage {
    pub(super) size: usize,
    pub(super) is_cut: bool,
}

/// Turns the records that rustls writes during a handshake into those for the peer.
pub(super) struct HandshakeRecords {
    size_max: usize,
    /// `None` after the change cipher spec record, because TLS 1.2 then encrypts records of the handshake type.
    plaintext: Option<MessageJoiner>,
}

impl HandshakeRecords {
    pub(super) fn new(record_size_max: Option<usize>) -> HandshakeRecords {
        let size_max = RecordLimits::of(record_size_max).handshake;
        HandshakeRecords { size_max, plaintext: Some(MessageJoiner::default()) }
    }

    /// Appends to `output` what to send for one complete record.
    pub(super) fn convert(&mut self, record: &[u8], output: &mut Vec<u8>) {
        let Some((&[kind, major, minor, ..], content)) = record.split_first_chunk::<HEADER_SIZE>() else {
            return output.extend_from_slice(record);
        };
        match (ContentType::from(kind), &mut self.plaintext) {
            (ContentType::Handshake, Some(joiner)) => {
                for message in joiner.push(content) {
                    for content in contents(&message, self.size_max) {
                        let size = u16::try_from(content.len()).expect("a record holds at most 16 KiB");
                        output.extend_from_slice(&[kind, major, minor]);
                        output.extend_from_slice(&size.to_be_bytes());
                        output.extend_from_slice(content);
                    }
                }
            }
            (ContentType::Unknown(BUNDLE), _) => output.extend_from_slice(content),
            (ContentType::ChangeCipherSpec, plaintext) => {
                *plaintext = None;
                output.extend_from_slice(record);
            }
            _ => output.extend_from_slice(record),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record(kind: u8, content: &[u8]) -> Vec<u8> {
        let size = u16::try_from(content.len()).expect("a small record");
        [&[kind, 3, 3][..], &size.to_be_bytes(), content].concat()
    }

    proptest! {
        #[test]
        fn only_a_message_beyond_the_limit_is_cut(
            sizes in prop::collection::vec(0..1500_u16, 1..6),
            fragment in 1..3000_usize,
        ) {
            let message = |size: &u16| [&[11, 0][..], &size.to_be_bytes(), &vec![7; usize::from(*size)]].concat();
            let messages: Vec<_> = sizes.iter().map(message).collect();
            let mut records = HandshakeRecords::new(Some(1024));
            let mut output = Vec::new();
            for fragment in messages.concat().chunks(fragment) {
                records.convert(&record(0x16, fragment), &mut output);
            }
            let parts = messages.iter().flat_map(|message| message.chunks(1024));
            prop_assert_eq!(output, parts.flat_map(|part| record(0x16, part)).collect::<Vec<_>>());
        }
    }
}
