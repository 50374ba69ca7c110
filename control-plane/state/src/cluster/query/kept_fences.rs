//! Reads the results of completed fences.

use revoq_credentials::{Feature, Revision};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::cluster::kept_fence::{KeptFence, StoredFenceRange};
use crate::cluster::keys;
use crate::format;
use crate::keys::table;
use crate::limits::{KEPT_FENCE_NODES_MAX, NODES_MAX};
use crate::read::row;

/// The range of stored fence results. It starts at the revision at which the cluster began to support them.
pub fn kept_fences(reader: &dyn Reader) -> Result<StoredFenceRange, ReadError> {
    if let Some(kept) = row(reader, &keys::kept_fences())? {
        return Ok(kept);
    }
    let since = format::in_use_since(reader, Feature::Access)?;
    Ok(StoredFenceRange { until: since.unwrap_or_default(), nodes: 0 })
}

/// The revision before which fences may have been deleted to make room. Returns `None` if none can have been.
pub fn deleted_fences_before(reader: &dyn Reader) -> Result<Option<Revision>, ReadError> {
    // Deletion stops at the first fence that makes enough room.
    if kept_fences(reader)?.nodes + NODES_MAX <= KEPT_FENCE_NODES_MAX {
        return Ok(None);
    }
    Ok(kept_fences_after(reader, Revision(0), 1)?.first().map(|oldest| oldest.revision))
}

/// The stored result of a fence.
pub fn kept_fence(reader: &dyn Reader, revision: Revision) -> Result<Option<KeptFence>, ReadError> {
    row(reader, &keys::kept_fence(revision))
}

/// The oldest stored fences after a revision.
pub fn kept_fences_after(
    reader: &dyn Reader,
    Revision(after): Revision,
    limit: usize,
) -> Result<Vec<KeptFence>, ReadError> {
    let (_, to) = revoq_rows::prefix(table(keys::KEPT_FENCES));
    let rows = reader.scan(&keys::kept_fence(Revision(after + 1)), &to, limit)?;
    rows.iter().map(|(key, bytes)| decode_row(key, bytes)).collect()
}
