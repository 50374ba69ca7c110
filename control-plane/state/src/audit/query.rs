//! Queries about the audit log.

use revoq_credentials::records::AuditHead;
use revoq_credentials::{AuditEntry, Revision, audit};
use revoq_rows::{ReadError, Reader, Write, decode_row};

use super::keys;
use crate::keys::table;
use crate::limits::PAGE_SIZE_MAX;
use crate::read::row;

/// The last audit entry's number and hash; `None` before the first.
pub fn audit_head(reader: &dyn Reader) -> Result<Option<AuditHead>, ReadError> {
    row(reader, &keys::audit_head())
}

/// The number and hash of the last pruned audit entry; 0 and the genesis hash if none was pruned.
pub fn audit_pruned(reader: &dyn Reader) -> Result<AuditHead, ReadError> {
    Ok(row(reader, &keys::audit_pruned())?.unwrap_or(AuditHead { number: 0, hash: audit::GENESIS }))
}

/// The audit entries with a number above `after`, at most `limit`. Pruned entries are skipped.
pub fn audit(reader: &dyn Reader, after: u64, limit: usize) -> Result<Vec<AuditEntry>, ReadError> {
    // A scan from a pruned entry would step over every tombstone in the store.
    let from = keys::audit(after.max(audit_pruned(reader)?.number).saturating_add(1));
    let (_, to) = revoq_rows::prefix(table(keys::AUDIT));
    let rows = reader.scan(&from, &to, limit.min(PAGE_SIZE_MAX))?;
    rows.iter().map(|(key, bytes)| decode_row(key, bytes)).collect()
}

/// The audit entry that a write stores, if any.
pub fn audit_entry_in(write: &Write) -> Result<Option<AuditEntry>, ReadError> {
    match write {
        Write::Put(key, value) if key.starts_with(&keys::AUDIT) => decode_row(key, value).map(Some),
        _ => Ok(None),
    }
}

/// The first audit entries of the command at `revision`, at most `limit`.
pub fn audit_at(reader: &dyn Reader, revision: Revision, limit: usize) -> Result<Vec<AuditEntry>, ReadError> {
    let mut after = last_audit_where(reader, |entry| entry.revision < revision)?;
    let mut found = Vec::new();
    loop {
        // Only a batch has many entries, so the pages start small.
        let page = audit(reader, after, (found.len() + 2).min(limit - found.len()))?;
        let Some(last) = page.last() else { return Ok(found) };
        let has_more = last.revision == revision;
        after = last.number;
        found.extend(page.into_iter().take_while(|entry| entry.revision == revision));
        if !has_more || found.len() == limit {
            return Ok(found);
        }
    }
}

/// The number of the last audit entry that matches, or else of the last pruned one. The matching entries must
/// precede all others.
pub fn last_audit_where(
    reader: &dyn Reader,
    matches: impl Fn(&AuditEntry) -> bool,
) -> Result<u64, ReadError> {
    let mut low = audit_pruned(reader)?.number;
    let mut high = audit_head(reader)?.map_or(0, |head| head.number);
    while low < high {
        let middle = low.midpoint(high);
        match audit(reader, middle, 1)?.first().is_some_and(&matches) {
            true => low = middle + 1,
            false => high = middle,
        }
    }
    Ok(low)
}
