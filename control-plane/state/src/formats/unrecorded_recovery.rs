//! Recognizes the recoveries by release 0.3.0 or earlier, which began no epoch.
//!
//! A forced recovery removed all replicas but one. That leaves the same audit entries as scaling in to one
//! replica, so both count. So do pruned entries, unless the rows show that they had no such removal.

use revoq_credentials::{AuditEntry, Feature, NodeId, NodeKind};
use revoq_rows::{ReadError, Reader};

use super::node_removal::{NodeRemoval, RemovedBy};
use crate::{audit, cluster, counts, format};

/// Whether an entry may be the first stored one after a recovery.
pub(super) fn follows_gap(reader: &dyn Reader, entry: &AuditEntry) -> Result<bool, ReadError> {
    if entry.action == "restore" {
        return Ok(true);
    }
    if entry.number > 1 && entry.number == audit::query::audit_pruned(reader)?.number + 1 {
        let restored = format::in_use_since(reader, Feature::Restore)?;
        let is_restore_pruned = restored.is_some_and(|restored| restored < entry.revision);
        return Ok(is_restore_pruned || lost_replica_bound(reader)?.is_some());
    }
    match NodeRemoval::from_audit(entry) {
        Some(NodeRemoval { node, kind: NodeKind::Replica, by: RemovedBy::ControlPlane, .. }) => {
            Ok(Some(node) < lost_replica_bound(reader)?)
        }
        _ => Ok(false),
    }
}

/// An id above that of every replica that a forced recovery has removed; `None` if no node below it is missing.
/// Ids only rise, and of any two current replicas, one joined after the recovery.
fn lost_replica_bound(reader: &dyn Reader) -> Result<Option<NodeId>, ReadError> {
    let nodes = cluster::query::nodes(reader)?;
    let next = NodeId(counts::counts(reader)?.last_node.0 + 1);
    let bound =
        nodes.iter().filter(|node| node.kind == NodeKind::Replica).nth(1).map_or(next, |node| node.id);
    let present = nodes.iter().filter(|node| node.id < bound).count() as u64;
    Ok((present + 1 < bound.0).then_some(bound))
}
