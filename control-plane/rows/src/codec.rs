//! Row encoding: CBOR with numbered fields, so that later releases can add fields.

use bytes::Bytes;
use minicbor::decode::Error;
use minicbor::{Decode, Encode};

use crate::ReadError;

/// The initial capacity of an encoded value, in bytes.
const SMALL_VALUE_BYTES: usize = 64;
/// The size from which copying costs more than keeping a receive buffer in use.
const SHARED_BYTES_MIN: usize = 16 * 1024;

/// Encodes a value. This cannot fail, because the output is a `Vec`.
pub fn encode<T: Encode<()>>(value: &T) -> Vec<u8> {
    let mut out = Vec::with_capacity(SMALL_VALUE_BYTES);
    encode_into(value, &mut out);
    out
}

/// Appends an encoded value to `out`.
#[expect(clippy::missing_panics_doc, reason = "writing to memory does not fail")]
pub fn encode_into<T: Encode<()>>(value: &T, out: &mut Vec<u8>) {
    minicbor::encode(value, InlineWriter(out)).expect("writing to memory does not fail");
}

/// The encoder writes a few bytes at a time, and minicbor's own writer for `Vec` is not marked for inlining.
struct InlineWriter<'a>(&'a mut Vec<u8>);

impl minicbor::encode::Write for InlineWriter<'_> {
    type Error = !;

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> Result<(), !> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Decodes a value that occupies all of `bytes`.
///
/// # Errors
/// Fails if `bytes` is not a valid encoding of `T`, or has trailing bytes.
pub fn decode<'b, T: Decode<'b, ()>>(bytes: &'b [u8]) -> Result<T, Error> {
    let mut decoder = minicbor::Decoder::new(bytes);
    let value = decoder.decode()?;
    match bytes.len() - decoder.position() {
        0 => Ok(value),
        rest => Err(Error::message(format!("{rest} bytes follow the value"))),
    }
}

/// Decodes the value of a row.
///
/// # Errors
/// Fails if the row is corrupt or was written in a newer format. The error includes the key.
pub fn decode_row<'b, T: Decode<'b, ()>>(key: &[u8], bytes: &'b [u8]) -> Result<T, ReadError> {
    decode(bytes).map_err(|error| ReadError(format!("row {} cannot be decoded: {error}", key.escape_ascii())))
}

/// Returns `part`, which was decoded from `received`. A small part is copied, so that it does not keep a large buffer
/// in memory.
#[must_use]
pub fn share_if_large(received: &Bytes, part: &[u8]) -> Bytes {
    if part.len() >= SHARED_BYTES_MIN { received.slice_ref(part) } else { Bytes::copy_from_slice(part) }
}
