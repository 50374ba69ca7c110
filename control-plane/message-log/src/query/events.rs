//! The `events` setting as the log applies it, and the progress of credential and fence events.

use std::collections::BTreeMap;

use revoq_rows::{ReadError, Reader, decode_row};

use super::{each_with_prefix, row};
use crate::events::AuditCursor;
use crate::{Position, keys};

/// Whether a tenant's clients have presence events. An empty name selects the cluster's value.
///
/// # Errors
/// Fails if a row cannot be read, as do the functions below.
pub fn has_events(reader: &dyn Reader, tenant: &str) -> Result<bool, ReadError> {
    match row(reader, &keys::event_setting(tenant))? {
        None if !tenant.is_empty() => has_events(reader, ""),
        own => Ok(own.unwrap_or(false)),
    }
}

/// Returns the values that [`crate::LogCommand::SetEvents`] has set.
pub fn event_settings(reader: &dyn Reader) -> Result<BTreeMap<String, bool>, ReadError> {
    let below = keys::event_setting("");
    let mut all = BTreeMap::new();
    let skip = below.len();
    each_with_prefix(reader, below, |key, bytes| {
        all.insert(String::from_utf8_lossy(&key[skip..]).into_owned(), decode_row(key, bytes)?);
        Ok(true)
    })?;
    Ok(all)
}

/// Returns the cursor for the next [`crate::LogCommand::PublishEvents`] and the last position of the previous batch,
/// or `None` until that batch has reached every broker node. Batches may pass through different nodes, and must not
/// overtake each other.
pub fn audit_cursor(reader: &dyn Reader) -> Result<Option<(AuditCursor, Position)>, ReadError> {
    let (cursor, last): (AuditCursor, Position) = row(reader, &keys::audit_cursor())?.unwrap_or_default();
    Ok(reader.get(&keys::unconfirmed_will(last))?.is_none().then_some((cursor, last)))
}
