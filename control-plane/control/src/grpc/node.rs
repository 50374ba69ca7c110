//! The `Node` service: joining, watching, credential lookups, server certificates and leaving.

use std::pin::Pin;
use std::sync::Arc;

use revoq_api::AuthenticatedCaller;
use revoq_operations::NodeOperations;
use revoq_proto::current::lookup_result::Found;
use revoq_proto::current::recode;
use revoq_proto::v1;
use revoq_proto::v1::credential_query::Query;
use revoq_proto::v1::node_server::Node;
use revoq_replica::fence::Fencing;
use revoq_replica::peers::caller;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming, async_trait};

pub(super) struct NodeService {
    pub(super) nodes: NodeOperations,
    pub(super) fencing: Arc<Fencing>,
}

impl NodeService {
    async fn find(&self, query: Query) -> Result<Found, Status> {
        Ok(self.nodes.find_credentials(vec![v1::CredentialQuery { query: Some(query) }]).await?.remove(0)?)
    }
}

fn mismatch() -> Status {
    Status::internal("the result does not match the kind of lookup")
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

    async fn look_up(
        &self,
        request: Request<v1::LookUpRequest>,
    ) -> Result<Response<v1::LookUpResponse>, Status> {
        let Found::Certificate(found) = self.find(Query::Certificate(request.into_inner())).await? else {
            return Err(mismatch());
        };
        Ok(Response::new(recode(&found)))
    }

    async fn first_use(
        &self,
        request: Request<v1::FirstUseRequest>,
    ) -> Result<Response<v1::LookUpResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        Ok(Response::new(recode(&self.nodes.register_on_first_use(&caller, vec![request]).await?.remove(0)?)))
    }

    async fn look_up_password(
        &self,
        request: Request<v1::PasswordName>,
    ) -> Result<Response<v1::LookUpPasswordResponse>, Status> {
        let Found::Password(found) = self.find(Query::Password(request.into_inner())).await? else {
            return Err(mismatch());
        };
        Ok(Response::new(found))
    }

    async fn look_up_user(
        &self,
        request: Request<v1::LookUpUserRequest>,
    ) -> Result<Response<v1::LookUpUserResponse>, Status> {
        let Found::User(found) = self.find(Query::User(request.into_inner())).await? else {
            return Err(mismatch());
        };
        Ok(Response::new(found))
    }

    async fn look_up_details(
        &self,
        request: Request<v1::LookUpDetailsRequest>,
    ) -> Result<Response<v1::LookUpDetailsResponse>, Status> {
        let Found::Details(found) = self.find(Query::Details(request.into_inner())).await? else {
            return Err(mismatch());
        };
        Ok(Response::new(found))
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
