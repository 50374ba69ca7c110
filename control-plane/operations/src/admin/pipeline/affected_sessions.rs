//! Counts the sessions that a change would end.
//!
//! `revoqctl` and the console do a dry run before every revocation, so counting must succeed without the message
//! log and without some broker nodes.

use std::collections::{BTreeMap, BTreeSet};

use revoq_api::view::uncounted_nodes_warning;
use revoq_proto::v1;

use super::Cuts;
use crate::access::AuthorizationProof;
use crate::admin::{AdminOperations, sessions};

impl AdminOperations {
    /// Counts, per node, the live sessions that would be cut and the persistent sessions that would be discarded. Omits the
    /// nodes that have neither, and warns of missing counts.
    pub(crate) async fn count_for_dry_run(
        &self,
        permit: AuthorizationProof<'_>,
        cuts: Cuts,
        warnings: &mut Vec<String>,
    ) -> Vec<v1::SessionCount> {
        let filters = cuts.into_filters();
        let in_the_log = self.count_discarded(permit, &filters).await.unwrap_or_else(|error| {
            warnings.push(format!(
                "offline sessions are not counted, because the message log is unavailable: {error}"
            ));
            None
        });
        let mut nodes = BTreeMap::new();
        let mut missing = BTreeSet::new();
        for (filter, discards) in filters {
            let counted = self.brokers.count_sessions(filter).await;
            missing.extend(counted.missing);
            for v1::SessionCount { node, node_name, sessions, away, waiting } in counted.items {
                let none = v1::SessionCount { node, node_name, ..Default::default() };
                let known = nodes.entry(node).or_insert(none);
                known.sessions += sessions;
                if discards {
                    known.away += away;
                    known.waiting += waiting;
                }
            }
        }
        warnings.extend(uncounted_nodes_warning(&Vec::from_iter(missing)));
        nodes.into_values().chain(in_the_log).filter(sessions::has_sessions).collect()
    }
}
