//! The position in a paginated list.

use std::fmt;
use std::str::FromStr;

use super::hex_bytes;
use crate::names::NameError;

/// The key after which a page starts. Opaque to the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageToken(pub Vec<u8>);

impl fmt::Display for PageToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl FromStr for PageToken {
    type Err = NameError;

    fn from_str(text: &str) -> Result<PageToken, NameError> {
        hex_bytes(text).filter(|bytes| bytes.len() <= 1_024).map(PageToken).ok_or_else(|| {
            NameError::new(
                "page token",
                text,
                "the next_page_token of the previous page, or empty for the first page",
            )
        })
    }
}
