//! Device passwords.

use revoq_credentials::query::PasswordFilter;
use revoq_credentials::{NewPassword, Password, Verifier};
use revoq_proto::convert::{ConvertError, parse, parse_optional};
use revoq_proto::v1;
use revoq_proto::v1::passwords_server::Passwords;
use tonic::{Request, Response, Status, async_trait};

use super::{GrpcApi, denied_by, next_page_token, optional_state, page_request, respond, unpack_request};
use crate::operations::WithInheritedDenial;

#[async_trait]
impl Passwords for GrpcApi {
    async fn set(
        &self,
        request: Request<v1::SetPasswordRequest>,
    ) -> Result<Response<v1::SetPasswordResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let verifier = request.verifier.ok_or(ConvertError::missing("verifier"))?;
            let new = NewPassword {
                tenant: parse("tenant", &request.tenant)?,
                username: parse("username", &request.username)?,
                device: parse("device", &request.device)?,
                verifier: Verifier::try_from(verifier)?,
                client_id: Some(request.client_id).filter(|client_id| !client_id.is_empty()),
                as_token: None,
            };
            let (password, revision) = self.operations.set_password(&caller, new).await?;
            let password = password.as_ref().map(v1::Password::from);
            Ok(v1::SetPasswordResponse { password, revision: revision.0 })
        })
        .await
    }

    async fn list(
        &self,
        request: Request<v1::ListPasswordsRequest>,
    ) -> Result<Response<v1::ListPasswordsResponse>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let tenant = parse("tenant", &request.tenant)?;
            let device = parse_optional("device", &request.device)?;
            let filter = PasswordFilter { device, state: optional_state(request.state)? };
            let paging = page_request(request.page_size, &request.page_token)?;
            let listed = self.operations.list_passwords(&caller, &tenant, &filter, &paging).await?;
            Ok(v1::ListPasswordsResponse {
                passwords: listed.items.into_iter().map(effective).collect(),
                next_page_token: next_page_token(listed.next),
                revision: listed.revision.0,
            })
        })
        .await
    }

    async fn show(&self, request: Request<v1::PasswordName>) -> Result<Response<v1::Password>, Status> {
        let (caller, request) = unpack_request(request);
        respond(async {
            let tenant = parse("tenant", &request.tenant)?;
            let username = parse("username", &request.username)?;
            Ok(effective(self.operations.show_password(&caller, &tenant, &username).await?))
        })
        .await
    }
}

pub(super) fn effective(effective: WithInheritedDenial<Password>) -> v1::Password {
    let (denied_by, effective_state) = denied_by(effective.denied_by);
    v1::Password { denied_by, effective_state, ..v1::Password::from(&effective.item) }
}
