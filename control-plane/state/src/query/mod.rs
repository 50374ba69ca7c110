//! Queries over the rows. All queries through one reader see the same consistent state.
//!
//! Lists are returned in pages of at most [`PAGE_SIZE_MAX`](revoq_credentials::limits::PAGE_SIZE_MAX) rows. A
//! page token is the key after which the next page begins, so concurrent insertions and deletions do not
//! cause other rows to be repeated or skipped.

pub(crate) mod page;

use minicbor::Decode;
use revoq_rows::{ReadError, Reader, decode_row};

pub use crate::audit::query::*;
pub use crate::authorities::query::*;
pub use crate::bridges::query::*;
pub use crate::certificates::query::*;
pub use crate::cluster::query::*;
pub use crate::compat::query::*;
pub use crate::logins::query::*;
pub use crate::policies::query::*;
pub use crate::revocation::query::*;
pub use crate::sso::query::*;
pub use crate::tenants::query::*;
pub use crate::webhooks::query::*;
pub use page::Page;
pub(crate) use page::successor;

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
