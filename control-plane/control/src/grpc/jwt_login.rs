//! The `JwtLogin` service, which verifies JWTs for broker nodes.

use revoq_operations::NodeOperations;
use revoq_proto::v1;
use revoq_proto::v1::jwt_login_server::JwtLogin;
use revoq_replica::peers::caller;
use tonic::{Request, Response, Status, async_trait};

pub(super) struct JwtLoginService(pub(super) NodeOperations);

#[async_trait]
impl JwtLogin for JwtLoginService {
    async fn verify(
        &self,
        request: Request<v1::JwtLoginRequest>,
    ) -> Result<Response<v1::JwtLoginResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        if request.refreshes_keys {
            self.0.refresh_jwt_keys(&request).await?;
        }
        Ok(Response::new(self.0.verify_jwts(&caller, vec![request]).await?.remove(0)?))
    }
}
