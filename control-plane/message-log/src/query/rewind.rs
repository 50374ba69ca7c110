//! Moves the audit cursor back after a recovery, which reuses the numbers of lost audit entries.

use revoq_credentials::epoch::Epoch;
use revoq_rows::{ReadError, Reader, decode_row};

use crate::events::{AuditCursor, EventBatch};
use crate::{Position, keys};

/// Returns the batch that rewinds the cursor, if it was last moved before `epoch` and points at a lost entry.
/// The log must have reached the index `epoch.first`, as it does when it is recovered.
///
/// # Errors
/// Fails if the cursor cannot be read.
pub fn rewind_audit_cursor(log: &dyn Reader, epoch: &Epoch) -> Result<Option<EventBatch>, ReadError> {
    let key = keys::audit_cursor();
    let Some(bytes) = log.get(&key)? else { return Ok(None) };
    let (from, moved): (AuditCursor, Position) = decode_row(&key, &bytes)?;
    let [credentials, fences] = [from.credentials, from.fences].map(|number| number.min(epoch.last_entry));
    let to = AuditCursor { credentials, fences };
    Ok((moved.index() < epoch.first.0 && to != from).then(|| EventBatch { from, to, events: Vec::new() }))
}
