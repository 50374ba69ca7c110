//! Moves the audit cursor back after a recovery, which reuses the numbers of lost audit entries.

use revoq_rows::{ReadError, Reader, decode_row};

use crate::events::{AuditCursor, EventBatch};
use crate::{Position, keys};

/// Returns the batch that rewinds the cursor, if it was last moved before the index `first`, at which a recovery
/// continued, and points beyond `last_entry`, the last audit entry that survived. The log must have reached `first`.
///
/// # Errors
/// Fails if the cursor cannot be read.
pub fn rewind_audit_cursor(
    log: &dyn Reader,
    first: u64,
    last_entry: u64,
) -> Result<Option<EventBatch>, ReadError> {
    let key = keys::audit_cursor();
    let Some(bytes) = log.get(&key)? else { return Ok(None) };
    let (from, moved): (AuditCursor, Position) = decode_row(&key, &bytes)?;
    let [credentials, fences] = [from.credentials, from.fences].map(|number| number.min(last_entry));
    let to = AuditCursor { credentials, fences };
    Ok((moved.index() < first && to != from).then(|| EventBatch { from, to, events: Vec::new() }))
}
