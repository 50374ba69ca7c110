//! Finds broker nodes that an earlier release may have fenced, removed or lost in a recovery while they could still serve.
//!
//! Before format 4, only the audit log records the earlier values of `lease` and `stale_grace`. Earlier releases did not
//! read them from it, so after a restart they could wait for a node under shorter settings than the node knew.

use std::collections::BTreeMap;
use std::time::Duration;

use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_credentials::records::node_fence::UNKNOWN_BROKERS;
use revoq_credentials::{
    AuditEntry, Feature, LeaseGracePeriod, Millis, NodeFence, NodeFencing, NodeId, NodeKind, Revision,
    Settings,
};
use revoq_rows::{ReadError, Reader};

use super::node_removal::{NodeRemoval, RemovedBy, node_id};
use super::unknown_brokers::{are_declared_dead, time_at};
use super::unrecorded_recovery::RecoverySearch;
use crate::cluster::epoch::{self, PastSetting, ReplacedSetting};
use crate::{FenceEnd, KeptFenceNode, query};

/// The revision of a presumed end that has no audit entry.
const UNCOMMITTED: Revision = Revision(u64::MAX);

/// A time since which no duration has elapsed.
const UNKNOWN_TIME: Millis = Millis(u64::MAX);

/// A stored fence lists every broker node, so few of them are read at a time.
const FENCES_PER_READ: usize = 100;

/// The joins, fences and removals of nodes, and the changes of lease settings, read from the audit log and the stored fences.
#[derive(Debug, Default)]
pub struct NodeHistory {
    /// The number of the last entry that was read.
    last_entry: u64,
    /// The revision of the last stored fence that was read.
    last_fence: Revision,
    /// The revision of the first entry after those that were pruned before they could be read.
    pruned_until: Option<Revision>,
    settings: Vec<ReplacedSetting>,
    nodes: BTreeMap<NodeId, NodeLifetime>,
    /// The number of removed nodes that have provably stopped, or whose join the log records.
    traced_removals: u64,
    /// Whether the pruned entries may have recorded the removal of a node that still serves.
    has_untraced_removal: bool,
    /// A recovery that began no epoch may have lost the join of a node, and an increase of the settings.
    recovery: RecoverySearch,
}

#[derive(Clone, Copy, Debug, Default)]
struct NodeLifetime {
    /// `None` if that entry was pruned.
    joined: Option<Revision>,
    /// When a leader concluded from the lease settings that the node had stopped.
    presumed_end: Option<(Revision, Millis)>,
    /// The revision and the time of the expiry, if the node's latest stored fence lists it as expired. Without node
    /// fencing, that is the only record of a presumed end.
    stored_expiry: Option<(Revision, Millis)>,
    /// The latest reversal of the node's fence.
    returned: Revision,
    is_declared_dead: bool,
}

impl NodeHistory {
    /// Reads the whole history. Returns `None` in format 4, whose migration has recorded the result.
    pub fn read(reader: &dyn Reader) -> Result<Option<NodeHistory>, ReadError> {
        if query::has_format_4(reader)? {
            return Ok(None);
        }
        let mut history = NodeHistory::default();
        history.catch_up(reader)?;
        Ok(Some(history))
    }

    /// Like [`epoch::lease_settings`]. Pruned values count as an unbounded grace period.
    pub fn lease_settings(&self, reader: &dyn Reader) -> Result<Vec<PastSetting>, ReadError> {
        let known = epoch::past_settings(&query::settings(reader)?, &self.settings);
        let Some(until) = self.pruned_until else { return Ok(known) };
        let (key, value) = ("stale_grace".to_owned(), LeaseGracePeriod::Never.to_string());
        let known = known.into_iter().map(|past| PastSetting { revision: past.revision.max(until), ..past });
        Ok([PastSetting { revision: Revision(0), key, value }].into_iter().chain(known).collect())
    }

    /// Reads the new entries, and returns whether a node may still serve although no fence waits for it.
    ///
    /// `expired` are nodes that a leader presumes to have stopped, even if it has not committed that. `has_elapsed` tells
    /// whether a duration has certainly passed since a time.
    pub fn has_unknown_brokers(
        &mut self,
        reader: &dyn Reader,
        expired: &[NodeId],
        has_elapsed: impl Fn(Millis, Duration) -> bool,
    ) -> Result<bool, ReadError> {
        self.catch_up(reader)?;
        if are_declared_dead(reader)? {
            return Ok(false);
        }
        let is_fenced_in_gap =
            |row: &NodeFence| row.state == NodeFencing::Fenced && row.joined < self.pruned_until;
        if self.recovery.is_found
            || self.has_untraced_removal
            || query::node_fences(reader)?.iter().any(is_fenced_in_gap)
        {
            return Ok(true);
        }
        let settings = self.lease_settings(reader)?;
        let expired = expired.iter().map(|id| {
            let node = self.nodes.get(id).copied().unwrap_or_default();
            NodeLifetime { presumed_end: node.presumed_end.or(Some((UNCOMMITTED, UNKNOWN_TIME))), ..node }
        });
        for node in self.nodes.values().copied().chain(expired) {
            if node.may_outlast_its_end(reader, &settings, &has_elapsed)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn catch_up(&mut self, reader: &dyn Reader) -> Result<(), ReadError> {
        self.read_audit_log(reader)?;
        self.read_stored_fences(reader)
    }

    fn read_audit_log(&mut self, reader: &dyn Reader) -> Result<(), ReadError> {
        loop {
            let entries = query::audit(reader, self.last_entry, PAGE_SIZE_MAX)?;
            let (Some(first), Some(last)) = (entries.first(), entries.last()) else { break };
            if first.number > self.last_entry + 1 {
                self.pruned_until = Some(first.revision);
            }
            self.last_entry = last.number;
            for entry in entries.iter().filter(|entry| entry.outcome == "ok") {
                self.record(entry);
                self.recovery.record(reader, entry)?;
            }
        }
        let counts = query::counts(reader)?;
        self.has_untraced_removal |=
            self.pruned_until.is_some() && counts.last_node.0 > counts.nodes + self.traced_removals;
        Ok(())
    }

    fn read_stored_fences(&mut self, reader: &dyn Reader) -> Result<(), ReadError> {
        loop {
            let fences = query::kept_fences_after(reader, self.last_fence, FENCES_PER_READ)?;
            let Some(last) = fences.last() else { return Ok(()) };
            for fence in &fences {
                fence.nodes.iter().try_for_each(|line| self.record_fence(reader, fence.revision, line))?;
            }
            self.last_fence = last.revision;
        }
    }

    fn record_fence(
        &mut self,
        reader: &dyn Reader,
        revision: Revision,
        line: &KeptFenceNode,
    ) -> Result<(), ReadError> {
        let has_expired = line.end == FenceEnd::Fenced && line.declared_dead_by.is_none();
        let expiry = has_expired.then_some((revision, line.until.unwrap_or(UNKNOWN_TIME)));
        // A node without an entry has either left, or joined in the pruned part of the log.
        if self.nodes.contains_key(&line.node) || has_expired && query::node(reader, line.node)?.is_some() {
            self.nodes.entry(line.node).or_default().stored_expiry = expiry;
        }
        Ok(())
    }

    fn record(&mut self, entry: &AuditEntry) {
        self.settings.extend(ReplacedSetting::from_audit(entry));
        let is_join = entry.action == "node.join";
        let id = node_id(if is_join { &entry.detail } else { &entry.subject });
        let Some(id) = id.filter(|id| *id != UNKNOWN_BROKERS) else { return };
        let (node, now) = (self.nodes.entry(id).or_default(), (entry.revision, entry.time));
        match (entry.before.as_str(), entry.after.as_str(), NodeRemoval::from_audit(entry)) {
            _ if is_join => node.joined = Some(entry.revision),
            ("fencing", "fenced" | "stopped", _) => node.presumed_end = Some(now),
            (_, "unfenced", _) => {
                (node.presumed_end, node.is_declared_dead, node.returned) = (None, false, entry.revision);
            }
            (_, "declared dead", _) => node.is_declared_dead = true,
            (.., Some(removal))
                if removal.kind == NodeKind::Replica || removal.by == RemovedBy::BrokerNode =>
            {
                self.nodes.remove(&id);
                self.traced_removals += 1;
            }
            (.., Some(removal)) => {
                self.traced_removals += u64::from(node.joined.is_some() || node.is_declared_dead);
                if removal.by == RemovedBy::ControlPlane {
                    node.presumed_end.get_or_insert(now);
                }
            }
            _ => {}
        }
    }
}

impl NodeLifetime {
    /// Whether a setting was lowered between the join and the presumed end, and the longer values have yet to expire.
    fn may_outlast_its_end(
        &self,
        reader: &dyn Reader,
        history: &[PastSetting],
        has_elapsed: impl Fn(Millis, Duration) -> bool,
    ) -> Result<bool, ReadError> {
        let stored = self.stored_expiry.filter(|(fence, _)| *fence > self.returned);
        let end = self.presumed_end.or(stored.map(|(_, time)| (UNCOMMITTED, time)));
        let Some((end, ended)) = end.filter(|_| !self.is_declared_dead) else {
            return Ok(false);
        };
        let (mut settings, mut decrease) = (Settings::default(), None);
        let (mut lease_max, mut grace_max) = (Duration::ZERO, LeaseGracePeriod::Bounded(Duration::ZERO));
        for past in history.iter().take_while(|past| past.revision <= end) {
            let (lease, grace) = (settings.lease, settings.stale_grace);
            _ = settings.set(&past.key, Some(&past.value));
            if past.revision > self.joined.unwrap_or_default() {
                if settings.lease < lease || settings.stale_grace < grace {
                    decrease = Some(past.revision);
                }
                lease_max = lease_max.max(lease).max(settings.lease);
                grace_max = grace_max.max(grace).max(settings.stale_grace);
            }
        }
        let Some(decrease) = decrease else { return Ok(false) };
        let LeaseGracePeriod::Bounded(grace_max) = grace_max else { return Ok(true) };
        if has_elapsed(ended, lease_max + grace_max) {
            return Ok(false);
        }
        // A node that has missed the decrease gets no further lease. Cluster time began with node fencing, so an
        // earlier time may come from a clock that was behind.
        let since = query::in_use_since(reader, Feature::NodeFencing)?.unwrap_or_default().max(decrease);
        Ok(!time_at(reader, since)?.is_some_and(|time| has_elapsed(time, lease_max + grace_max)))
    }
}
