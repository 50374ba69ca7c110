//! Issues join tokens to broker nodes that know the shared secret.

use revoq_credentials::NodeKind;
use revoq_proto::secret::Secret;
use revoq_proto::v1;
use revoq_proto::v1::joining_server::Joining;
use tonic::{Request, Response, Status};

use super::{Api, answer};
use crate::access::check_proof;

/// The `Joining` service of a replica that is configured with the broker nodes' secret.
pub(crate) struct Invitations {
    api: Api,
    secret: Secret,
}

impl Invitations {
    pub(crate) fn new(api: Api, secret: Secret) -> Invitations {
        Invitations { api, secret }
    }
}

#[tonic::async_trait]
impl Joining for Invitations {
    async fn invite(
        &self,
        request: Request<v1::InviteRequest>,
    ) -> Result<Response<v1::InviteResponse>, Status> {
        check_proof(Some(&self.secret), &request.get_ref().proof, "broker nodes")?;
        answer(async {
            let (token, _) = self.api.operations.token_for_one(NodeKind::Broker).await?;
            Ok(v1::InviteResponse { token })
        })
        .await
    }
}
