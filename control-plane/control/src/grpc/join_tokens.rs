//! Issues join tokens to broker nodes that know the shared secret.

use revoq_operations::{NodeOperations, check_proof};
use revoq_pki::AcceptedSecrets;
use revoq_proto::v1;
use revoq_proto::v1::joining_server::Joining;
use tonic::{Request, Response, Status};

/// The `Joining` service of a replica that is configured with the broker nodes' secret.
pub(super) struct JoinTokenService {
    pub(super) nodes: NodeOperations,
    pub(super) secret: AcceptedSecrets,
}

#[tonic::async_trait]
impl Joining for JoinTokenService {
    async fn invite(
        &self,
        request: Request<v1::InviteRequest>,
    ) -> Result<Response<v1::InviteResponse>, Status> {
        check_proof(Some(&self.secret), &request.get_ref().proof, "broker nodes")?;
        Ok(Response::new(v1::InviteResponse { token: self.nodes.invite_broker().await? }))
    }
}
