//! Broker nodes that may still serve, although only the audit log has a record of that, or had one before it was pruned.

use std::ops::Range;

use revoq_credentials::records::node_fence::UNKNOWN_BROKERS;
use revoq_credentials::{Feature, NodeFencing, NodeKind};
use revoq_rows::{ReadError, Reader};

use crate::{audit, cluster, format};

/// The lowest revision that can remove a broker node: it follows the bootstrap, a join token and the join. A cluster
/// that release 0.3.0 bootstrapped has enabled node fencing by then.
const FIRST_REMOVAL: u64 = 5;

/// The revisions at which the removal of a broker node has left no row.
fn unfenced_revisions(reader: &dyn Reader) -> Result<Range<u64>, ReadError> {
    Ok(FIRST_REMOVAL..format::in_use_since(reader, Feature::NodeFencing)?.map_or(u64::MAX, |since| since.0))
}

/// Whether an administrator has declared the unknown broker nodes dead.
pub(super) fn are_declared_dead(reader: &dyn Reader) -> Result<bool, ReadError> {
    let row = cluster::query::node_fence(reader, UNKNOWN_BROKERS)?;
    Ok(row.is_some_and(|row| matches!(row.state, NodeFencing::DeclaredDead(_))))
}

/// Whether a broker node that is not declared dead may have a view from the time of the pruned entries.
pub(super) fn may_be_hidden_by_pruning(reader: &dyn Reader) -> Result<bool, ReadError> {
    let Some(oldest) = audit::query::audit(reader, 0, 1)?.pop().filter(|oldest| oldest.number > 1) else {
        return Ok(false);
    };
    let nodes = cluster::query::nodes(reader)?;
    let fences = cluster::query::node_fences(reader)?;
    let unfenced = nodes
        .iter()
        .filter(|node| node.kind == NodeKind::Broker && fences.iter().all(|row| row.node != node.id));
    let undeclared = fences.iter().filter(|row| !matches!(row.state, NodeFencing::DeclaredDead(_)));
    let mut joins = unfenced.map(|node| node.revision).chain(undeclared.map(|row| row.joined));
    Ok(!unfenced_revisions(reader)?.is_empty() || joins.any(|joined| joined < Some(oldest.revision)))
}
