//! Tracks the broker nodes that may be restarting with an earlier release.
//!
//! A node that crashes keeps its row. A node that shuts down leaves only an audit entry, which a replica can
//! read even if it was being upgraded at the time.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::{Millis, NodeKind};
use revoq_rows::{ReadError, Reader};
use revoq_state::formats::NodeRemoval;
use revoq_state::query;

/// How long an absent broker node postpones the features of a new release.
pub(super) const ABSENCE_MINUTES: u64 = 5;
const ABSENCE_MS: u64 = ABSENCE_MINUTES * 60_000;
const AUDIT_PAGE: u16 = 256;

#[derive(Default)]
pub(super) struct AbsentBrokers {
    /// The name of each node, and the time until which it counts. That time is 0 for an upgraded node.
    nodes: BTreeMap<u64, (String, Millis)>,
    /// The number of the last audit entry that was examined.
    examined: u64,
}

impl AbsentBrokers {
    /// Returns the names of the absent nodes that still count. `connected` says whether each connected node is
    /// upgraded.
    pub(super) fn update(
        &mut self,
        reader: &dyn Reader,
        now: Millis,
        connected: &BTreeMap<u64, bool>,
    ) -> Result<BTreeSet<String>, ReadError> {
        self.read_departures(reader, now)?;
        let brokers = query::nodes(reader)?.into_iter().filter(|node| node.kind == NodeKind::Broker);
        Ok(self.compare(now, &brokers.map(|node| (node.id.0, node.name.to_string())).collect(), connected))
    }

    /// Reads the audit log backwards, until its entries are too old or were already examined.
    fn read_departures(&mut self, reader: &dyn Reader, now: Millis) -> Result<(), ReadError> {
        let head = query::audit_head(reader)?.map_or(0, |head| head.number);
        let oldest = self.examined.max(query::audit_pruned(reader)?.number);
        let mut after = head;
        while after > oldest {
            after = after.saturating_sub(AUDIT_PAGE.into()).max(oldest);
            let entries = query::audit(reader, after, AUDIT_PAGE.into())?;
            for entry in &entries {
                if let Some(NodeRemoval { node, kind: NodeKind::Broker, name, .. }) =
                    NodeRemoval::from_audit(entry)
                {
                    self.record_absence(node.0, name, entry.time.min(now));
                }
            }
            if entries.first().is_none_or(|entry| entry.time.plus(ABSENCE_MS) <= now) {
                break;
            }
        }
        self.examined = self.examined.max(head);
        Ok(())
    }

    fn record_absence(&mut self, node: u64, name: &str, since: Millis) {
        self.nodes.entry(node).or_insert_with(|| (name.to_owned(), since.plus(ABSENCE_MS)));
    }

    fn compare(
        &mut self,
        now: Millis,
        members: &BTreeMap<u64, String>,
        connected: &BTreeMap<u64, bool>,
    ) -> BTreeSet<String> {
        for (node, name) in members {
            match connected.get(node) {
                Some(true) => drop(self.nodes.insert(*node, (name.clone(), Millis(0)))),
                Some(false) => drop(self.nodes.remove(node)),
                None => self.record_absence(*node, name, now),
            }
        }
        self.nodes.retain(|node, (_, until)| *until > now || members.contains_key(node));
        // A restarted process joins as a new node, which counts in place of its predecessor.
        let newest: BTreeMap<&String, &u64> = members.iter().map(|(node, name)| (name, node)).collect();
        let absent = self.nodes.iter().filter(|(node, (name, until))| {
            *until > now && newest.get(name).is_none_or(|newest| newest <= node)
        });
        absent.map(|(_, (name, _))| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(absent: &mut AbsentBrokers, now: u64, members: &[u64], connected: &[(u64, bool)]) -> bool {
        let members = members.iter().map(|node| (*node, "edge".to_owned())).collect();
        !absent.compare(Millis(now), &members, &connected.iter().copied().collect()).is_empty()
    }

    #[test]
    fn each_absence_counts_for_a_limited_time() {
        let absent = &mut AbsentBrokers::default();
        assert!(counts(absent, 0, &[1], &[]));
        assert!(!counts(absent, 1, &[1], &[(1, false)]));
        assert!(counts(absent, 2, &[1], &[]));
        assert!(counts(absent, ABSENCE_MS + 1, &[1], &[]));
        assert!(!counts(absent, ABSENCE_MS + 2, &[1], &[]));
        assert!(!counts(absent, ABSENCE_MS + 3, &[1], &[]));
        assert!(!counts(absent, ABSENCE_MS + 4, &[], &[]) && absent.nodes.is_empty());
    }

    #[test]
    fn a_node_counts_until_it_returns_upgraded() {
        let absent = &mut AbsentBrokers::default();
        absent.record_absence(1, "edge", Millis(0));
        assert!(counts(absent, 1, &[], &[]));
        assert!(counts(absent, 2, &[2], &[]), "the successor has not reported its features");
        assert!(!counts(absent, 3, &[2], &[(2, true)]));
        assert!(!counts(absent, 4, &[2], &[]));
    }
}
