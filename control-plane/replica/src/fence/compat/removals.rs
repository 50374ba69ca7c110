//! Finds the broker nodes that were removed before [`Feature::NodeFencing`](revoq_credentials::Feature) was in use.
//!
//! Such a removal leaves no row, although a partitioned node serves until its grace period ends. A replica that never
//! saw the row learns of the node from the audit log, which unlike the events is part of every snapshot.

use std::ops::{Range, RangeInclusive};

use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_credentials::{AuditEntry, Millis, NodeId, NodeKind, Revision};
use revoq_lease::{LeaseTracker, with_margin};
use revoq_rows::{ReadError, Reader};
use revoq_state::compat::unknown_brokers::{time_at, unfenced_revisions};
use revoq_state::compat::{NodeHistory, NodeRemoval, RemovedBy};
use revoq_state::query;

use crate::clock::{millis, moment};
use crate::state::cluster_clock::ClusterClock;

/// The removals to look for.
pub struct RemovalSearch<'a> {
    pub revisions: RangeInclusive<u64>,
    pub leases: &'a LeaseTracker,
    pub clock: &'a ClusterClock,
}

impl RemovalSearch<'_> {
    /// Returns the id of each node, with the revision of its removal.
    pub(crate) fn run(&self, reader: &dyn Reader) -> Result<Vec<(u64, Revision)>, ReadError> {
        let Range { start, end: fenced_from } = unfenced_revisions(reader)?;
        let (first, last) =
            (start.max(*self.revisions.start()), fenced_from.saturating_sub(1).min(*self.revisions.end()));
        let mut found = Vec::new();
        if first > last || self.all_have_stopped(reader, fenced_from)? {
            return Ok(found);
        }
        let head = query::audit_head(reader)?.map_or(0, |head| head.number);
        let mut after = query::last_audit_where(reader, |entry| entry.revision.0 < first)?;
        while after < head {
            let entries = query::audit(reader, after, PAGE_SIZE_MAX)?;
            after =
                entries.last().filter(|entry| entry.revision.0 <= last).map_or(head, |entry| entry.number);
            found
                .extend(entries.iter().filter(|entry| entry.revision.0 <= last).filter_map(unproven_removal));
        }
        Ok(found)
    }

    /// Whether node fencing has been in use for longer than a removed node can serve. The time of a removal proves
    /// nothing, because it may predate cluster time and come from a clock that was behind.
    fn all_have_stopped(&self, reader: &dyn Reader, fenced_from: u64) -> Result<bool, ReadError> {
        let Some(fenced) = time_at(reader, Revision(fenced_from))? else { return Ok(false) };
        let now = earliest_now(reader, self.clock)?;
        Ok(self
            .leases
            .serving_time_max(moment(), fenced_from)
            .is_some_and(|time| fenced.plus(millis(time)) < now))
    }
}

/// See [`NodeHistory::has_unknown_brokers`]. Discards the history once the migration has recorded the result.
pub(crate) fn has_unknown_brokers(
    history: &mut Option<NodeHistory>,
    reader: &dyn Reader,
    clock: &ClusterClock,
    expired: &[NodeId],
) -> Result<bool, ReadError> {
    if query::has_format_4(reader)? {
        *history = None;
    }
    let Some(history) = history else { return Ok(false) };
    let now = earliest_now(reader, clock)?;
    history.has_unknown_brokers(reader, expired, |since, time| since.plus(millis(with_margin(time))) < now)
}

/// A time that has certainly been reached. The local wall clock may be ahead.
fn earliest_now(reader: &dyn Reader, clock: &ClusterClock) -> Result<Millis, ReadError> {
    let head = query::audit_head(reader)?.map_or(0, |head| head.number);
    let latest = query::audit(reader, head.saturating_sub(1), 1)?.pop().map_or(Millis(0), |entry| entry.time);
    Ok(clock.verified().unwrap_or_else(|| clock.now().min(latest)))
}

/// The broker node that an entry removes without proof that it has stopped. [`NodeHistory`] checks the leader's removals.
fn unproven_removal(entry: &AuditEntry) -> Option<(u64, Revision)> {
    let NodeRemoval { node, kind, by, .. } = NodeRemoval::from_audit(entry)?;
    (kind == NodeKind::Broker && by == RemovedBy::Other).then_some((node.0, entry.revision))
}
