//! Row encoding: CBOR with numbered fields, so that later releases can add fields.

use minicbor::decode::Error;
use minicbor::{Decode, Encode};

use crate::ReadError;

/// Encodes a value. This cannot fail, because the output is a `Vec`.
#[expect(clippy::missing_panics_doc, reason = "writing to memory does not fail")]
pub fn encode<T: Encode<()>>(value: &T) -> Vec<u8> {
    minicbor::to_vec(value).expect("writing to memory does not fail")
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
