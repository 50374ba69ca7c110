//! Pagination.

use revoq_credentials::ids::PageToken;
use revoq_rows::{ReadError, Reader};

use super::KeyRange;
use crate::limits::{PAGE_SIZE_MAX, count};

/// The maximum number of page-sized batches that are scanned to fill one page. A filter that matches few rows
/// then causes many short calls rather than a single long call.
const SCAN_BATCHES_MAX: usize = count!(20, model: 2);
/// The maximum number of rows that are scanned for a page of any size. Each row of an index costs a random
/// read.
const SCAN_ROWS_MAX: usize = 2 * PAGE_SIZE_MAX;

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    /// The items. A page may be short or empty even if more pages follow.
    pub items: Vec<T>,
    /// The token for the next page; `None` on the last page.
    pub next: Option<PageToken>,
}

impl<T> Page<T> {
    /// Maps each item with a fallible function.
    ///
    /// # Errors
    /// The first error that the function returns.
    pub fn try_map<U, E>(self, turn: impl FnMut(T) -> Result<U, E>) -> Result<Page<U>, E> {
        Ok(Page { items: self.items.into_iter().map(turn).collect::<Result<_, _>>()?, next: self.next })
    }
}

/// A page of the rows under a prefix. `item` converts a row or skips it.
pub(crate) fn list<T>(
    reader: &dyn Reader,
    prefix: Vec<u8>,
    size: usize,
    token: Option<&PageToken>,
    item: impl FnMut(&[u8], &[u8]) -> Result<Option<T>, ReadError>,
) -> Result<Page<T>, ReadError> {
    list_range(reader, KeyRange::prefix(prefix), size, token, item)
}

/// Like [`list`], for a range of keys.
pub(crate) fn list_range<T>(
    reader: &dyn Reader,
    KeyRange { mut from, to }: KeyRange,
    size: usize,
    token: Option<&PageToken>,
    mut item: impl FnMut(&[u8], &[u8]) -> Result<Option<T>, ReadError>,
) -> Result<Page<T>, ReadError> {
    let size = size.clamp(1, PAGE_SIZE_MAX);
    if let Some(PageToken(after)) = token {
        from = from.max(successor(after));
    }
    let mut items = Vec::new();
    for _ in 0..SCAN_BATCHES_MAX.min(SCAN_ROWS_MAX / size) {
        let rows = reader.scan(&from, &to, size)?;
        let exhausted = rows.len() < size;
        for (key, bytes) in rows {
            items.extend(item(&key, &bytes)?);
            if items.len() == size {
                return Ok(Page { items, next: Some(PageToken(key)) });
            }
            from = successor(&key);
        }
        if exhausted {
            return Ok(Page { items, next: None });
        }
    }
    from.pop();
    Ok(Page { items, next: Some(PageToken(from)) })
}

/// The first key after this one.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    let mut next = key.to_vec();
    next.push(0);
    next
}
