//! Draining broker nodes, rebalancing sessions, and declaring nodes dead.

use revoq_api::AuthenticatedCaller;
use revoq_credentials::{NodeId, NodeName, Revision};
use revoq_proto::v1;
use revoq_replica::Error;

use super::Handlers;
use crate::admin::{NodeRebalancePlan, RebalancePlan};

impl Handlers {
    pub(super) async fn drain_node(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::DrainNodeRequest,
    ) -> Result<v1::DrainNodeResponse, Error> {
        let v1::DrainNodeRequest { node, duration_ms } = request;
        Ok(drained(self.operations.drain_node(caller, &node, duration_ms).await?))
    }

    pub(super) async fn undrain_node(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::UndrainNodeRequest,
    ) -> Result<v1::DrainNodeResponse, Error> {
        let v1::UndrainNodeRequest { node } = request;
        Ok(drained(self.operations.undrain_node(caller, &node).await?))
    }

    pub(super) async fn declare_node_dead(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::DeclareDeadRequest,
    ) -> Result<v1::DeclareDeadResponse, Error> {
        let v1::DeclareDeadRequest { node, dry_run } = request;
        let (name, revision) = self.operations.declare_dead(caller, NodeId(node), dry_run).await?;
        Ok(v1::DeclareDeadResponse { revision: revision.map_or(0, |revision| revision.0), name })
    }

    pub(super) async fn rebalance(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::RebalanceRequest,
    ) -> Result<v1::RebalanceResponse, Error> {
        let v1::RebalanceRequest { duration_ms, dry_run } = request;
        let RebalancePlan { share, nodes } = self.operations.rebalance(caller, duration_ms, dry_run).await?;
        Ok(v1::RebalanceResponse { share, nodes: nodes.into_iter().map(node_share).collect() })
    }
}

fn drained((name, revision): (NodeName, Revision)) -> v1::DrainNodeResponse {
    v1::DrainNodeResponse { revision: revision.0, name: name.to_string() }
}

fn node_share(of: NodeRebalancePlan) -> v1::rebalance_response::Node {
    let NodeRebalancePlan { node, name, sessions, surplus, is_drained: drained } = of;
    v1::rebalance_response::Node { node: node.0, name, sessions, surplus, drained }
}
