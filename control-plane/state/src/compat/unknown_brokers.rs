//! Broker nodes that may still serve, although release 0.3.0 has lost track of them.
//!
//! Only the audit log recorded the earlier values of `lease` and `stale_grace`, and the removal of a broker node before
//! [`Feature::NodeFencing`]. That release could prune the log, and did not read the values from it when it fenced a node.

use std::ops::Range;
use std::time::Duration;

use revoq_credentials::{Feature, LeaseGracePeriod, NodeFencing, NodeKind, Revision, Settings};
use revoq_rows::{ReadError, Reader};

use crate::cluster::epoch::{self, PastSetting};
use crate::query;

/// The lowest revision that can remove a broker node: it follows the bootstrap, a join token and the join. A cluster
/// that release 0.3.0 bootstrapped has enabled node fencing by then.
const FIRST_REMOVAL: u64 = 5;

/// How long release 0.3.0 keeps the row of a fenced node.
const FENCED_ROW_KEPT: Duration = Duration::from_hours(24);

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

/// Whether a broker node that is not declared dead may have a view from the time of the pruned entries.
pub(super) fn may_be_hidden_by_pruning(reader: &dyn Reader) -> Result<bool, ReadError> {
    let Some(until) = pruned_until(reader)? else { return Ok(false) };
    let (nodes, fences) = (query::nodes(reader)?, query::node_fences(reader)?);
    let unfenced = nodes
        .iter()
        .filter(|node| node.kind == NodeKind::Broker && fences.iter().all(|row| row.node != node.id));
    let undeclared = fences.iter().filter(|row| !matches!(row.state, NodeFencing::DeclaredDead(_)));
    let mut joins = unfenced.map(|node| node.revision).chain(undeclared.map(|row| row.joined));
    Ok(!unfenced_revisions(reader)?.is_empty() || joins.any(|joined| joined < Some(until)))
}

/// Whether a node may have been fenced under shorter lease settings than it knows. Call it in format 4.
pub(super) fn may_be_fenced_early(reader: &dyn Reader) -> Result<bool, ReadError> {
    let (mut settings, mut lowered) = (Settings::default(), None);
    for PastSetting { revision, key, value } in epoch::lease_settings(reader)? {
        let (lease, grace) = (settings.lease, settings.stale_grace);
        _ = settings.set(&key, Some(&value));
        if settings.stale_grace < grace && grace > LeaseGracePeriod::Bounded(FENCED_ROW_KEPT) {
            return Ok(true);
        }
        if settings.stale_grace < grace || settings.lease < lease {
            lowered = Some(revision);
        }
    }
    Ok(query::node_fences(reader)?.iter().any(|row| row.state == NodeFencing::Fenced && row.joined < lowered))
}
