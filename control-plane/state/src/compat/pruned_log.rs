//! What fences must assume if release 0.3.0 has pruned the audit log.
//!
//! Only that log recorded the earlier values of `lease` and `stale_grace`, and the removal of a broker node before
//! [`Feature::NodeFencing`]. A node that has been unreachable since then may serve without any bound.

use std::ops::Range;

use revoq_credentials::{Feature, LeaseGracePeriod, NodeFencing, NodeKind, Revision};
use revoq_rows::{ReadError, Reader};

use crate::cluster::epoch::{self, PastSetting};
use crate::query;

/// The lowest revision that can remove a broker node: it follows the bootstrap, a join token and the join. A cluster
/// that release 0.3.0 bootstrapped has enabled node fencing by then.
const FIRST_REMOVAL: u64 = 5;

/// The revisions at which the removal of a broker node has left no row.
pub fn unfenced_revisions(reader: &dyn Reader) -> Result<Range<u64>, ReadError> {
    Ok(FIRST_REMOVAL..query::in_use_since(reader, Feature::NodeFencing)?.map_or(u64::MAX, |since| since.0))
}

/// The revision of the oldest audit entry, if earlier ones were pruned and the migration to format 4 is incomplete.
pub fn pruned_until(reader: &dyn Reader) -> Result<Option<Revision>, ReadError> {
    if query::has_format_4(reader)? || query::audit_pruned(reader)?.number == 0 {
        return Ok(None);
    }
    Ok(query::audit(reader, 0, 1)?.pop().map(|oldest| oldest.revision))
}

/// Like [`epoch::lease_settings`], but the pruned values count as an unbounded grace period.
pub fn possible_lease_settings(reader: &dyn Reader) -> Result<Vec<PastSetting>, ReadError> {
    let known = epoch::lease_settings(reader)?;
    let Some(until) = pruned_until(reader)? else { return Ok(known) };
    let (key, value) = ("stale_grace".to_owned(), LeaseGracePeriod::Never.to_string());
    let known = known.into_iter().map(|past| PastSetting { revision: past.revision.max(until), ..past });
    Ok([PastSetting { revision: Revision(0), key, value }].into_iter().chain(known).collect())
}

/// Whether a broker node that is not known to have stopped may have a view from the time of the pruned entries.
pub(super) fn may_hide_serving_node(reader: &dyn Reader) -> Result<bool, ReadError> {
    let Some(until) = pruned_until(reader)? else { return Ok(false) };
    let (nodes, fences) = (query::nodes(reader)?, query::node_fences(reader)?);
    let unfenced = nodes
        .iter()
        .filter(|node| node.kind == NodeKind::Broker && fences.iter().all(|row| row.node != node.id));
    let pending = fences.iter().filter(|row| row.state == NodeFencing::Pending);
    let mut joins = unfenced.map(|node| node.revision).chain(pending.map(|row| row.joined));
    Ok(!unfenced_revisions(reader)?.is_empty() || joins.any(|joined| joined < Some(until)))
}
