//! Pagination, with limits on rows and bytes.

use prost::Message;
use revoq_credentials::ids::PageToken;
use revoq_credentials::{AuditEntry, Certificate, Device, Password, State, Token};
use revoq_proto::convert::values;
use revoq_replica::Error;
use revoq_rows::ReadError;
use revoq_state::query::Page;

use super::WithInheritedDenial;

/// The default page size.
const ROWS_DEFAULT: usize = 100;
/// The maximum number of items in a page.
const ROWS_MAX: usize = 1_000; // limit: lists
/// The maximum size of a page. Leaves room in a gRPC message for the other fields.
pub(crate) const BYTES_MAX: usize = 3 * 1_024 * 1_024; // limit: lists
/// The allowance for an item's size, excluding its long fields.
const ITEM_OVERHEAD_BYTES: usize = 512;

/// A request for a page.
pub(crate) struct PageRequest {
    /// 0 selects the default page size.
    pub(crate) rows: u32,
    /// The start of the page; `None` for the first page.
    pub(crate) token: Option<PageToken>,
}

impl PageRequest {
    pub(super) fn parse(rows: u32, token: &str) -> Result<PageRequest, Error> {
        Ok(PageRequest { rows, token: if token.is_empty() { None } else { Some(token.parse()?) } })
    }
}

/// An item of a list.
pub(super) trait PageItem {
    /// An upper bound on the encoded size.
    fn bytes(&self) -> usize;
}

impl PageItem for Certificate {
    fn bytes(&self) -> usize {
        let names = self.issuer.len() + self.issuer_text.len() + self.subject_text.len();
        ITEM_OVERHEAD_BYTES + names + self.der.len()
    }
}

impl PageItem for Device {
    fn bytes(&self) -> usize {
        let labels = self.labels.iter().map(|(key, value)| 16 + key.as_str().len() + value.as_str().len());
        ITEM_OVERHEAD_BYTES + labels.sum::<usize>()
    }
}

impl PageItem for Password {
    fn bytes(&self) -> usize {
        ITEM_OVERHEAD_BYTES + self.client_id.as_ref().map_or(0, String::len)
    }
}

impl PageItem for Token {
    fn bytes(&self) -> usize {
        ITEM_OVERHEAD_BYTES
    }
}

impl PageItem for AuditEntry {
    fn bytes(&self) -> usize {
        let AuditEntry { actor, action, subject, before, after, detail, outcome, .. } = self;
        let texts = [actor, action, subject, before, after, detail, outcome];
        ITEM_OVERHEAD_BYTES
            + texts.iter().map(|text| text.len()).sum::<usize>()
            + self.record.as_ref().map_or(0, Vec::len)
    }
}

impl<T: PageItem> PageItem for WithInheritedDenial<T> {
    fn bytes(&self) -> usize {
        ITEM_OVERHEAD_BYTES + self.item.bytes()
    }
}

/// Applies the default and the maximum to a requested page size.
pub(super) fn rows(requested: u32) -> usize {
    match usize::try_from(requested) {
        Ok(0) => ROWS_DEFAULT,
        Ok(rows) => rows.min(ROWS_MAX),
        Err(_) => ROWS_MAX,
    }
}

/// Reads a page, halving the number of rows until it fits in [`BYTES_MAX`].
pub(super) fn read_page<T: PageItem>(
    requested: u32,
    read: impl Fn(usize) -> Result<Page<T>, ReadError>,
) -> Result<Page<T>, ReadError> {
    let mut rows = rows(requested);
    loop {
        let page = read(rows)?;
        if rows == 1 || page.items.iter().map(PageItem::bytes).sum::<usize>() <= BYTES_MAX {
            return Ok(page);
        }
        rows /= 2;
    }
}

/// Truncates `items` to the longest prefix that fits in `bytes_max`.
pub(crate) fn truncate_to_bytes<T>(items: &mut Vec<T>, bytes_max: usize, bytes_of: impl Fn(&T) -> usize) {
    let mut bytes = 0;
    let fit = items.iter().take_while(|item| {
        bytes += bytes_of(item);
        bytes <= bytes_max
    });
    let fit = fit.count();
    items.truncate(fit);
}

/// Calls `shorten` on the items beyond the first [`BYTES_MAX`] bytes.
pub(super) fn shorten<T: PageItem>(items: &mut [T], shorten: impl Fn(&mut T)) {
    let mut bytes = 0;
    for item in items {
        bytes += item.bytes();
        if bytes > BYTES_MAX {
            shorten(item);
        }
    }
}

/// Encodes the token of the next page. Empty on the last page.
pub(super) fn next_page_token(next: Option<PageToken>) -> String {
    next.map_or_default(|token| token.to_string())
}

/// Parses a state filter. 0 matches every state.
pub(super) fn optional_state(number: i32) -> Result<Option<State>, Error> {
    match number {
        0 => Ok(None),
        number => Ok(Some(values::state("state", number)?)),
    }
}

/// Returns the longest prefix of `items` that fits in a response.
pub(super) fn truncate_to_fit<T: Message>(mut items: Vec<T>) -> Vec<T> {
    truncate_to_bytes(&mut items, BYTES_MAX, Message::encoded_len);
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    struct LargeItem;

    impl PageItem for LargeItem {
        fn bytes(&self) -> usize {
            16_000
        }
    }

    #[test]
    fn pages_are_limited_by_rows_and_bytes() -> Result<(), ReadError> {
        assert_eq!([0, 1, 1_000, 1_001, u32::MAX].map(rows), [100, 1, 1_000, 1_000, 1_000]);
        let read = |rows: usize| Ok(Page { items: (0..rows).map(|_| LargeItem).collect(), next: None });
        assert_eq!(read_page(1_000, read)?.items.len(), 125, "as many as fit");
        let mut many = vec![(); 1_000];
        truncate_to_bytes(&mut many, BYTES_MAX, |()| 16_000);
        assert_eq!(many.len(), 196);
        Ok(())
    }

    #[test]
    fn responses_are_truncated_to_fit_a_grpc_message() {
        let session = revoq_proto::v1::Session { client_id: "c".repeat(65_535), ..Default::default() };
        let fit = truncate_to_fit(vec![session; 100]);
        assert_eq!(fit.len(), 47);
    }

    #[test]
    fn a_page_reads_at_most_twice_the_rows_that_are_requested() -> Result<(), ReadError> {
        for requested in [100, 1_000] {
            let total = std::cell::Cell::new(0);
            read_page(requested, |rows| {
                total.update(|total| total + rows);
                Ok(Page { items: (0..rows).map(|_| LargeItem).collect(), next: None })
            })?;
            assert!(total.get() <= 2 * rows(requested));
        }
        Ok(())
    }
}
