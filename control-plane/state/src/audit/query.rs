//! Queries about the audit log.

use revoq_credentials::records::AuditHead;
use revoq_credentials::{AuditEntry, Revision, audit};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::keys;
use crate::limits::PAGE_SIZE_MAX;
use crate::query::row;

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
    let (_, to) = revoq_rows::prefix(keys::table(keys::AUDIT));
    let rows = reader.scan(&from, &to, limit.min(PAGE_SIZE_MAX))?;
    rows.iter().map(|(key, bytes)| decode_row(key, bytes)).collect()
}

/// The first audit entry of a revision, unless it was pruned.
pub fn audit_of(reader: &dyn Reader, revision: Revision) -> Result<Option<AuditEntry>, ReadError> {
    let (mut low, mut high) =
        (audit_pruned(reader)?.number, audit_head(reader)?.map_or(0, |head| head.number));
    while low < high {
        let middle = low.midpoint(high);
        match audit(reader, middle, 1)?.pop() {
            Some(entry) if entry.revision < revision => low = middle + 1,
            _ => high = middle,
        }
    }
    Ok(audit(reader, low, 1)?.pop().filter(|entry| entry.revision == revision))
}
