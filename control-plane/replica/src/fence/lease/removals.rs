//! Finds the broker nodes that were removed before [`Feature::NodeFencing`] was in use.
//!
//! Such a removal leaves no row, although a partitioned node serves until its grace period ends. A replica that never
//! saw the row learns of the node from the audit log, which unlike the events is part of every snapshot.

use std::ops::RangeInclusive;
use std::time::Duration;

use revoq_api::is_broker_node;
use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_credentials::{AuditEntry, Feature, Revision};
use revoq_rows::{ReadError, Reader};
use revoq_state::query;

use crate::clock::millis;
use crate::state::cluster_clock::ClusterClock;

/// The removals to look for.
pub struct RemovalSearch<'a> {
    pub revisions: RangeInclusive<u64>,
    /// A node that was removed longer ago than this has stopped serving.
    pub age_max: Duration,
    pub clock: &'a ClusterClock,
}

impl RemovalSearch<'_> {
    /// Returns the id of each node, with the revision of its removal.
    pub(super) fn run(&self, reader: &dyn Reader) -> Result<Vec<(u64, Revision)>, ReadError> {
        let fenced_from =
            query::in_use_since(reader, Feature::NodeFencing)?.map_or(u64::MAX, |since| since.0);
        let (first, last) = (*self.revisions.start(), fenced_from.min(*self.revisions.end()));
        let mut found = Vec::new();
        if first > last {
            return Ok(found);
        }
        let head = query::audit_head(reader)?.map_or(0, |head| head.number);
        let Some(latest) = query::audit(reader, head.saturating_sub(1), 1)?.pop() else { return Ok(found) };
        // A wall clock that is ahead must not make a removal look old.
        let now = self.clock.verified().unwrap_or_else(|| self.clock.now().min(latest.time));
        let oldest = now.minus(millis(self.age_max));
        let mut after =
            query::last_audit_where(reader, |entry| entry.revision.0 < first || entry.time < oldest)?;
        while after < head {
            let entries = query::audit(reader, after, PAGE_SIZE_MAX)?;
            after =
                entries.last().filter(|entry| entry.revision.0 <= last).map_or(head, |entry| entry.number);
            // A node that removes itself, or that its successor removes, has stopped serving.
            let unproven =
                entries.iter().filter(|entry| entry.revision.0 <= last && !is_broker_node(&entry.actor));
            found.extend(unproven.filter_map(|entry| Some((departure(entry)?.0, entry.revision))));
        }
        Ok(found)
    }
}

/// Returns the id and name of the broker node whose removal an entry records.
pub(crate) fn departure(entry: &AuditEntry) -> Option<(u64, &str)> {
    Some((entry.subject.strip_prefix("node ")?.parse().ok()?, entry.before.strip_prefix("broker ")?))
}
