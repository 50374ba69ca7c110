//! Broker nodes that have no row, because an earlier release removed them or must still be able to read the state.

use revoq_credentials::NodeId;
use revoq_credentials::records::node_fence::{UNKNOWN_BROKERS, UNKNOWN_BROKERS_ADVICE};
use revoq_replica::Error;
use revoq_replica::fence::may_serve;
use revoq_rows::Reader;
use revoq_state::query;

use crate::admin::AdminOperations;

impl AdminOperations {
    /// Fails if the node may have clients. Its removal would leave no row, so a replica of an earlier release that
    /// starts later would confirm fences without it.
    pub(crate) async fn check_not_serving(&self, node: NodeId) -> Result<(), Error> {
        let brokers = self.fencing.broker_status().await;
        if brokers.iter().any(|broker| broker.node == node.0 && !may_serve(broker)) {
            return Ok(());
        }
        Err(Error::Precondition(format!(
            "broker node {node} may still serve clients, and fences cannot wait for a removed node until the upgrade \
             is final; stop the node, finalize the upgrade, or wait until `revoqctl cluster status` shows it as fenced"
        )))
    }

    /// Warns of unknown broker nodes until the migration to format 4 has given them a row.
    pub(crate) fn lost_brokers_warning(&self, state: &dyn Reader) -> Result<Option<String>, Error> {
        let is_due = query::has_left_no_row(state, UNKNOWN_BROKERS)?
            && self.fencing.leases.has_unknown_brokers(state, &[])?;
        Ok(is_due.then(|| format!("{UNKNOWN_BROKERS_ADVICE}, after `revoqctl cluster finalize-upgrade`")))
    }
}

/// Fails for a node that has left no row, until every replica can store a declaration for it.
pub(crate) fn check_declarable(state: &dyn Reader, node: NodeId) -> Result<(), Error> {
    if query::has_format_4(state)? || !query::has_left_no_row(state, node)? {
        return Ok(());
    }
    Err(Error::Precondition(format!(
        "nothing changed: an earlier release has lost track of node {node}, so it can be declared dead only once the \
         upgrade is final; run `revoqctl cluster finalize-upgrade` first"
    )))
}
