//! Reads and decodes rows.

pub(crate) mod page;

use minicbor::Decode;
use revoq_credentials::{ObjectKind, Refusal};
use revoq_rows::{ReadError, Reader, decode_row};

pub use page::Page;
pub(crate) use page::successor;

/// A half-open range of keys.
#[derive(Default)]
pub(crate) struct KeyRange {
    pub(crate) from: Vec<u8>,
    pub(crate) to: Vec<u8>,
}

impl KeyRange {
    /// All keys that start with `prefix`.
    pub(crate) fn prefix(prefix: Vec<u8>) -> KeyRange {
        let (from, to) = revoq_rows::prefix(prefix);
        KeyRange { from, to }
    }
}

pub(crate) fn row<T: for<'b> Decode<'b, ()>>(
    reader: &dyn Reader,
    key: &[u8],
) -> Result<Option<T>, ReadError> {
    reader.get(key)?.map(|bytes| decode_row(key, &bytes)).transpose()
}

/// Decodes at most `limit` rows under a prefix.
pub(crate) fn rows<T: for<'b> Decode<'b, ()>>(
    reader: &dyn Reader,
    prefix: Vec<u8>,
    limit: usize,
) -> Result<Vec<T>, ReadError> {
    reader.scan_prefix(prefix, limit)?.iter().map(|(key, bytes)| decode_row(key, bytes)).collect()
}

pub(crate) fn expect_found<T>(
    found: Option<T>,
    what: impl Into<ObjectKind>,
    value: &str,
) -> Result<T, Refusal> {
    found.ok_or_else(|| Refusal::not_found(what, value))
}
