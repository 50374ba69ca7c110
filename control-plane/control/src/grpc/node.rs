//! The `Node` service: joining, watching, server certificates and leaving.

use std::pin::Pin;
use std::sync::Arc;

use revoq_api::AuthenticatedCaller;
use revoq_operations::NodeOperations;
use revoq_proto::v1;
use revoq_proto::v1::node_server::Node;
use revoq_replica::fence::Fencing;
use revoq_replica::peers::caller;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming, async_trait};

pub(super) struct NodeService {
    pub(super) nodes: NodeOperations,
    pub(super) fencing: Arc<Fencing>,
}

#[async_trait]
impl Node for NodeService {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        Ok(Response::new(self.nodes.join_node(request.get_ref()).await?))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::ControlMessage, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<Streaming<v1::BrokerMessage>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (AuthenticatedCaller::Broker { node, .. }, messages) = (caller(&request), request.into_inner())
        else {
            return Err(Status::permission_denied("only broker nodes may call Node.Watch"));
        };
        let epoch = self.fencing.state.epoch()?;
        let mut response: Response<Self::WatchStream> =
            Response::new(Box::pin(self.fencing.clone().watch(node, messages)));
        response.metadata_mut().insert(revoq_proto::WATCH_EPOCH, epoch.0.into());
        Ok(response)
    }

    async fn issue_server_certificate(
        &self,
        request: Request<v1::IssueServerCertificateRequest>,
    ) -> Result<Response<v1::IssueServerCertificateResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        Ok(Response::new(self.nodes.issue_server(&caller, &request).await?))
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> Result<Response<v1::LeaveResponse>, Status> {
        Ok(Response::new(self.nodes.leave_cluster(&caller(&request)).await?))
    }

    async fn report_exit(
        &self,
        request: Request<v1::ExitProof>,
    ) -> Result<Response<v1::ReportExitResponse>, Status> {
        let caller = caller(&request);
        let proof = request.into_inner();
        let removed = self.nodes.remove_exited(&caller, &proof).await?;
        Ok(Response::new(v1::ReportExitResponse { node: removed.unwrap_or(0) }))
    }
}
