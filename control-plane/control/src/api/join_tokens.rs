//! Issues join tokens to broker nodes that know the shared secret.

use revoq_credentials::NodeKind;
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_proto::v1::joining_server::Joining;
use tonic::{Request, Response, Status};

use super::{GrpcApi, respond};
use crate::access::check_proof;

/// The `Joining` service of a replica that is configured with the broker nodes' secret.
pub(crate) struct JoinTokenService {
    api: GrpcApi,
    secret: Secret,
}

impl JoinTokenService {
    pub(crate) fn new(api: GrpcApi, secret: Secret) -> JoinTokenService {
        JoinTokenService { api, secret }
    }
}

#[tonic::async_trait]
impl Joining for JoinTokenService {
    async fn invite(
        &self,
        request: Request<v1::InviteRequest>,
    ) -> Result<Response<v1::InviteResponse>, Status> {
        check_proof(Some(&self.secret), &request.get_ref().proof, "broker nodes")?;
        respond(async {
            let (token, _) = self.api.operations.create_single_use_join_token(NodeKind::Broker).await?;
            Ok(v1::InviteResponse { token })
        })
        .await
    }
}
