//! Draining broker nodes, rebalancing sessions, and declaring nodes dead.

use revoq_credentials::{NodeId, NodeName, Revision};
use revoq_proto::v1;
use revoq_proto::v1::nodes_server::Nodes;
use tonic::{Request, Response, Status, async_trait};

use super::{GrpcApi, respond, unpack_request};
use crate::operations::{NodeRebalancePlan, RebalancePlan};

#[async_trait]
impl Nodes for GrpcApi {
    async fn drain(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::DrainNodeResponse>, Status> {
        let (caller, v1::DrainNodeRequest { node, duration_ms }) = unpack_request(request);
        respond(async { Ok(drained(self.operations.drain_node(&caller, &node, duration_ms).await?)) }).await
    }

    async fn undrain(
        &self,
        request: Request<v1::UndrainNodeRequest>,
    ) -> Result<Response<v1::DrainNodeResponse>, Status> {
        let (caller, v1::UndrainNodeRequest { node }) = unpack_request(request);
        respond(async { Ok(drained(self.operations.undrain_node(&caller, &node).await?)) }).await
    }

    async fn declare_dead(
        &self,
        request: Request<v1::DeclareDeadRequest>,
    ) -> Result<Response<v1::DeclareDeadResponse>, Status> {
        let (caller, v1::DeclareDeadRequest { node, dry_run }) = unpack_request(request);
        respond(async {
            let (name, revision) = self.operations.declare_dead(&caller, NodeId(node), dry_run).await?;
            Ok(v1::DeclareDeadResponse { revision: revision.map_or(0, |revision| revision.0), name })
        })
        .await
    }

    async fn rebalance(
        &self,
        request: Request<v1::RebalanceRequest>,
    ) -> Result<Response<v1::RebalanceResponse>, Status> {
        let (caller, v1::RebalanceRequest { duration_ms, dry_run }) = unpack_request(request);
        respond(async {
            let RebalancePlan { share, nodes } =
                self.operations.rebalance(&caller, duration_ms, dry_run).await?;
            Ok(v1::RebalanceResponse { share, nodes: nodes.into_iter().map(node_share).collect() })
        })
        .await
    }
}

fn drained((name, revision): (NodeName, Revision)) -> v1::DrainNodeResponse {
    v1::DrainNodeResponse { revision: revision.0, name: name.to_string() }
}

fn node_share(of: NodeRebalancePlan) -> v1::rebalance_response::Node {
    let NodeRebalancePlan { node, name, sessions, surplus, is_drained: drained } = of;
    v1::rebalance_response::Node { node: node.0, name, sessions, surplus, drained }
}
