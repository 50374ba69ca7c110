//! Readers and writers for the primitive data types (MQTT 1.5).

mod reader;
mod writer;

pub(crate) use reader::FrameReader;
pub(crate) use writer::{put_binary, put_prefixed, put_string, put_varint, varint_len};

/// The largest Variable Byte Integer (1.5.5).
pub(crate) const VARINT_MAX: u32 = 268_435_455;

/// Parses a Variable Byte Integer at the start of `bytes`, and returns its value and encoded length.
///
/// Returns `Ok(None)` if the input is incomplete, and `Err(())` if the fourth byte has its continuation bit
/// set.
#[inline]
pub(crate) fn parse_varint(bytes: &[u8]) -> Result<Option<(u32, usize)>, ()> {
    let mut value = 0;
    for (index, &byte) in bytes.iter().take(4).enumerate() {
        value |= u32::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(Some((value, index + 1)));
        }
    }
    if bytes.len() < 4 { Ok(None) } else { Err(()) }
}
