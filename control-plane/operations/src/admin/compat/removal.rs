//! Refuses to delete what fences need to know of a broker node, until the upgrade that stores it elsewhere is final.

use revoq_credentials::NodeId;
use revoq_lease::NodeLeaseState;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::fence::may_serve;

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

    /// Fails if a node may serve without a lease. Before format 4, only the audit log has the earlier values of `lease`
    /// and `stale_grace`, which that node may use.
    pub(crate) async fn check_none_unreachable(&self) -> Result<(), Error> {
        let mut brokers = self.fencing.broker_status().await.into_iter();
        let unreachable =
            brokers.find(|broker| may_serve(broker) && broker.status != NodeLeaseState::Fresh.name());
        let Some(v1::NodeStatus { name, node, .. }) = unreachable else { return Ok(()) };
        Err(Error::Precondition(format!(
            "nothing was pruned: {name} (node {node}) is unreachable but may still serve clients, and fences need the \
             audit log until the upgrade is final; finalize the upgrade, or wait until `revoqctl cluster status` shows \
             the node as fresh or fenced"
        )))
    }
}
