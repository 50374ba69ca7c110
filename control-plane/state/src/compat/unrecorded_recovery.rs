//! Recognizes the recoveries by release 0.3.0 or earlier, which began no epoch.
//!
//! A forced recovery removed all replicas but one. That leaves the same audit entries as scaling in to one
//! replica, so both count. So do pruned entries, unless the rows show that they had no such removal.

use revoq_credentials::{AuditEntry, Feature, NodeId, NodeKind};
use revoq_rows::{ReadError, Reader};

use super::{NodeRemoval, RemovedBy};
use crate::cluster::epoch;
use crate::limits::PAGE_SIZE_MAX;
use crate::{keys, query};

/// Finds these recoveries in consecutive audit entries. It counts the replicas, so unlike [`follows_gap`], it does not take
/// the replacement of one replica for a recovery.
#[derive(Debug, Default)]
pub(super) struct RecoverySearch {
    /// A lower bound on the number of replicas besides the first.
    other_replicas: u64,
    pub(super) is_found: bool,
}

impl RecoverySearch {
    pub(super) fn record(&mut self, reader: &dyn Reader, entry: &AuditEntry) -> Result<(), ReadError> {
        let is_recovery = match (entry.action.as_str(), NodeRemoval::from_audit(entry)) {
            ("node.join", _) => {
                self.other_replicas += u64::from(entry.subject.starts_with("replica "));
                false
            }
            ("restore", _) => {
                self.other_replicas = 0;
                true
            }
            (_, Some(NodeRemoval { kind: NodeKind::Replica, by, .. })) => {
                self.other_replicas = self.other_replicas.saturating_sub(1);
                self.other_replicas == 0 && by == RemovedBy::ControlPlane
            }
            _ => false,
        };
        self.is_found |= is_recovery && reader.get(&keys::epoch(entry.revision))?.is_none();
        Ok(())
    }
}

/// Whether any release may have recovered the cluster. Skips the audit entries up to the number `searched`, and
/// advances it past those that show no recovery.
pub fn may_be_recovered(reader: &dyn Reader, searched: &mut u64) -> Result<bool, ReadError> {
    if epoch::current(reader)?.is_some() || query::is_in_use(reader, Feature::Restore)? {
        return Ok(true);
    }
    if lost_replica_bound(reader)?.is_none() {
        return Ok(false);
    }
    loop {
        let page = query::audit(reader, *searched, PAGE_SIZE_MAX)?;
        if page.is_empty() {
            return Ok(false);
        }
        for entry in page {
            if follows_gap(reader, &entry)? {
                return Ok(true);
            }
            *searched = entry.number;
        }
    }
}

/// Whether an entry may be the first stored one after a recovery.
pub(super) fn follows_gap(reader: &dyn Reader, entry: &AuditEntry) -> Result<bool, ReadError> {
    if entry.action == "restore" {
        return Ok(true);
    }
    if entry.number > 1 && entry.number == query::audit_pruned(reader)?.number + 1 {
        let restored = query::in_use_since(reader, Feature::Restore)?;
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
    let (nodes, next) = (query::nodes(reader)?, NodeId(query::counts(reader)?.last_node.0 + 1));
    let bound =
        nodes.iter().filter(|node| node.kind == NodeKind::Replica).nth(1).map_or(next, |node| node.id);
    let present = nodes.iter().filter(|node| node.id < bound).count() as u64;
    Ok((present + 1 < bound.0).then_some(bound))
}
