//! Describes a page of the journal as a segment.

use revoq_archive::{History, SegmentHeader, SegmentName};
use revoq_consensus::JournalPage;
use revoq_credentials::Millis;
use revoq_rows::{Entry, ReadError, Reader, Rows, Write};
use revoq_state::query;

/// A segment ends with the entry that reaches this size.
pub(crate) const SEGMENT_BYTES: usize = 4 * 1024 * 1024; // limit: archive

/// The header for the page that follows the revision `after`.
pub(crate) fn segment_header(
    history: History,
    after: u64,
    page: &JournalPage,
    time: Millis,
) -> Result<SegmentHeader, ReadError> {
    let name = SegmentName { history, after, last: page.entries.last().map_or(after, |entry| entry.index) };
    let audit = query::audit_head(&WrittenRows(&page.entries))?.map(|head| head.number);
    Ok(SegmentHeader { name, time, digest_before: page.before, digest: page.after, audit })
}

/// The last value that some entries put in each row.
pub(crate) struct WrittenRows<'a>(pub(crate) &'a [Entry]);

impl Reader for WrittenRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        Ok(self.0.iter().flat_map(|entry| &entry.writes).rev().find_map(|write| match write {
            Write::Put(written, value) if written == key => Some(value.clone()),
            _ => None,
        }))
    }

    fn scan(&self, _: &[u8], _: &[u8], _: usize) -> Result<Rows, ReadError> {
        Err(ReadError("journal entries cannot be scanned".to_owned()))
    }
}
