//! The stored form of a journal entry: its size, a header, and then fields with a kind and a length.
//!
//! A record needs no checksum, because its second digest is a hash of everything else.

use revoq_rows::{Entry, Write};

use crate::digest::{self, Digest};

const HEADER_BYTES: usize = 8 + 8 + 32 + 32;
const FIELD_HEADER_BYTES: usize = 1 + 4;

#[derive(Clone, Copy)]
pub(crate) struct RecordHeader {
    pub(crate) index: u64,
    pub(crate) before: Digest,
    pub(crate) after: Digest,
}

/// A record of the right length, whose content may be damaged.
pub(super) struct Record<'a> {
    pub(super) header: RecordHeader,
    /// The whole record.
    pub(super) bytes: &'a [u8],
}

impl Record<'_> {
    /// Decodes the entry, unless it is damaged.
    pub(super) fn verify(&self) -> Option<Entry> {
        let RecordHeader { index, before, after } = self.header;
        let mut rest = self.bytes.get(HEADER_BYTES..)?;
        let mut writes = Vec::new();
        let mut change = None;
        while !rest.is_empty() {
            match take_field(&mut rest)? {
                (b'p', key) => writes.push(Write::Put(key, take_field(&mut rest)?.1)),
                (b'd', key) => writes.push(Write::Delete(key)),
                (b'o', key) => writes.push(Write::DeleteOnce(key)),
                (b'c', row) => change = Some(row),
                _ => return None,
            }
        }
        let is_intact = digest::advance(&before, index, &writes, change.as_deref()) == after;
        is_intact.then_some(Entry { index, writes, change })
    }
}

fn take_field(bytes: &mut &[u8]) -> Option<(u8, Vec<u8>)> {
    let (kind, rest) = bytes.split_first()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (field, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *bytes = rest;
    Some((*kind, field.to_vec()))
}

fn each_field(writes: &[Write], change: Option<&[u8]>, mut visit: impl FnMut(u8, &[u8])) {
    for write in writes {
        match write {
            Write::Put(key, value) => {
                visit(b'p', key);
                visit(b'v', value);
            }
            Write::Delete(key) => visit(b'd', key),
            Write::DeleteOnce(key) => visit(b'o', key),
        }
    }
    if let Some(change) = change {
        visit(b'c', change);
    }
}

/// Returns the size of an entry's record in bytes.
pub(super) fn size(writes: &[Write], change: Option<&[u8]>) -> u64 {
    let mut size = HEADER_BYTES;
    each_field(writes, change, |_, field| size += FIELD_HEADER_BYTES + field.len());
    size as u64
}

/// Appends a record to `out`.
pub(super) fn encode(out: &mut Vec<u8>, header: &RecordHeader, writes: &[Write], change: Option<&[u8]>) {
    out.extend_from_slice(&size(writes, change).to_be_bytes());
    out.extend_from_slice(&header.index.to_be_bytes());
    out.extend_from_slice(&header.before);
    out.extend_from_slice(&header.after);
    each_field(writes, change, |kind, field| {
        let length = u32::try_from(field.len()).expect("the journal limits the size of an entry");
        out.push(kind);
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(field);
    });
}

/// Returns the records in `content`, up to the first incomplete one.
pub(super) fn split(mut content: &[u8]) -> impl Iterator<Item = Record<'_>> {
    std::iter::from_fn(move || {
        let size = usize::try_from(u64::from_be_bytes(*content.first_chunk()?)).ok()?;
        let (bytes, following) = content.split_at_checked(size)?;
        let (index, rest) = bytes.get(8..)?.split_first_chunk()?;
        let (before, rest) = rest.split_first_chunk()?;
        let header =
            RecordHeader { index: u64::from_be_bytes(*index), before: *before, after: *rest.first_chunk()? };
        content = following;
        Some(Record { header, bytes })
    })
}
