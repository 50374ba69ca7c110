//! Finds broker nodes that an earlier release may have fenced or removed while they could still serve.
//!
//! Before format 4, only the audit log records the earlier values of `lease` and `stale_grace`. Earlier releases did not
//! read them from it, so after a restart they could wait for a node under shorter settings than the node knew.

use std::collections::BTreeMap;
use std::time::Duration;

use revoq_credentials::limits::PAGE_SIZE_MAX;
use revoq_credentials::records::node_fence::UNKNOWN_BROKERS;
use revoq_credentials::{
    AuditEntry, LeaseGracePeriod, Millis, NodeFence, NodeFencing, NodeId, Revision, Settings,
};
use revoq_rows::{ReadError, Reader};

use crate::cluster::epoch::{self, PastSetting, ReplacedSetting};
use crate::query;

/// What the audit log records about nodes and their lease settings.
#[derive(Clone, Debug, Default)]
pub struct NodeHistory {
    /// The number of the last entry that was read.
    last_entry: u64,
    /// The revision of the first entry after those that were pruned before they could be read.
    pruned_until: Option<Revision>,
    settings: Vec<ReplacedSetting>,
    nodes: BTreeMap<NodeId, NodeLifetime>,
    /// The number of removed nodes that have provably stopped, or whose join the log records.
    traced_removals: u64,
    /// Whether the pruned entries may have recorded the removal of a node that still serves.
    has_untraced_removal: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct NodeLifetime {
    /// `None` if that entry was pruned.
    joined: Option<Revision>,
    /// When a leader concluded from the lease settings that the node had stopped.
    presumed_end: Option<(Revision, Millis)>,
    is_declared_dead: bool,
}

impl NodeHistory {
    /// Reads the whole audit log. Returns `None` in format 4, whose migration has recorded the result.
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
    /// `has_elapsed` tells whether a duration has certainly passed since a time.
    pub fn has_unknown_brokers(
        &mut self,
        reader: &dyn Reader,
        has_elapsed: impl Fn(Millis, Duration) -> bool,
    ) -> Result<bool, ReadError> {
        self.catch_up(reader)?;
        let settings = self.lease_settings(reader)?;
        let is_fenced_in_gap =
            |row: &NodeFence| row.state == NodeFencing::Fenced && row.joined < self.pruned_until;
        Ok(self.has_untraced_removal
            || query::node_fences(reader)?.iter().any(is_fenced_in_gap)
            || self.nodes.values().any(|node| node.may_outlast_its_end(&settings, &has_elapsed)))
    }

    fn catch_up(&mut self, reader: &dyn Reader) -> Result<(), ReadError> {
        loop {
            let entries = query::audit(reader, self.last_entry, PAGE_SIZE_MAX)?;
            let (Some(first), Some(last)) = (entries.first(), entries.last()) else { break };
            if first.number > self.last_entry + 1 {
                self.pruned_until = Some(first.revision);
            }
            self.last_entry = last.number;
            entries.iter().filter(|entry| entry.outcome == "ok").for_each(|entry| self.record(entry));
        }
        let counts = query::counts(reader)?;
        self.has_untraced_removal |=
            self.pruned_until.is_some() && counts.last_node.0 > counts.nodes + self.traced_removals;
        Ok(())
    }

    fn record(&mut self, entry: &AuditEntry) {
        self.settings.extend(ReplacedSetting::from_audit(entry));
        let is_join = entry.action == "node.join";
        let Some(id) = node_id(if is_join { &entry.detail } else { &entry.subject }) else { return };
        let (node, now) = (self.nodes.entry(id).or_default(), (entry.revision, entry.time));
        match (entry.before.split(' ').next().unwrap_or_default(), entry.after.as_str()) {
            _ if is_join => node.joined = Some(entry.revision),
            ("fencing", "fenced" | "stopped") => node.presumed_end = Some(now),
            (_, "unfenced") => (node.presumed_end, node.is_declared_dead) = (None, false),
            (_, "declared dead") => node.is_declared_dead = true,
            // A broker node removes itself or its predecessor once that has stopped.
            (kind @ ("broker" | "replica"), _) if kind == "replica" || entry.actor.starts_with("broker ") => {
                self.nodes.remove(&id);
                self.traced_removals += 1;
            }
            ("broker", _) => {
                self.traced_removals += u64::from(node.joined.is_some() || node.is_declared_dead);
                if entry.actor == "control-plane" {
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
        history: &[PastSetting],
        has_elapsed: impl Fn(Millis, Duration) -> bool,
    ) -> bool {
        let Some((end, time)) = self.presumed_end.filter(|_| !self.is_declared_dead) else { return false };
        let (mut settings, mut is_lowered) = (Settings::default(), false);
        let (mut lease_max, mut grace_max) = (Duration::ZERO, LeaseGracePeriod::Bounded(Duration::ZERO));
        for past in history.iter().take_while(|past| past.revision <= end) {
            let (lease, grace) = (settings.lease, settings.stale_grace);
            _ = settings.set(&past.key, Some(&past.value));
            if past.revision > self.joined.unwrap_or_default() {
                is_lowered |= settings.lease < lease || settings.stale_grace < grace;
                lease_max = lease_max.max(lease).max(settings.lease);
                grace_max = grace_max.max(grace).max(settings.stale_grace);
            }
        }
        is_lowered
            && match grace_max {
                LeaseGracePeriod::Bounded(grace) => !has_elapsed(time, lease_max + grace),
                LeaseGracePeriod::Never => true,
            }
    }
}

/// Parses the start of `node 7` or `node 7, fingerprint …`.
fn node_id(text: &str) -> Option<NodeId> {
    let id = text.strip_prefix("node ")?.split(',').next()?.parse().ok().map(NodeId);
    id.filter(|id| *id != UNKNOWN_BROKERS)
}
