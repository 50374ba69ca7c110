//! Device passwords.

use revoq_api::AuthenticatedCaller;
use revoq_credentials::query::PasswordFilter;
use revoq_credentials::{NewPassword, Password, Verifier};
use revoq_proto::convert::{ConvertError, parse, parse_optional};
use revoq_proto::v1;
use revoq_replica::Error;

use super::{Handlers, denied_by, next_page_token, optional_state, page_request};
use crate::admin::WithInheritedDenial;

impl Handlers {
    pub(super) async fn set_password(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SetPasswordRequest,
    ) -> Result<v1::SetPasswordResponse, Error> {
        let verifier = request.verifier.ok_or(ConvertError::missing("verifier"))?;
        let new = NewPassword {
            tenant: parse("tenant", &request.tenant)?,
            username: parse("username", &request.username)?,
            device: parse("device", &request.device)?,
            verifier: Verifier::try_from(verifier)?,
            client_id: Some(request.client_id).filter(|client_id| !client_id.is_empty()),
            as_token: None,
        };
        let (password, revision) = self.operations.set_password(caller, new).await?;
        let password = password.as_ref().map(v1::Password::from);
        Ok(v1::SetPasswordResponse { password, revision: revision.0 })
    }

    pub(super) async fn list_passwords(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListPasswordsRequest,
    ) -> Result<v1::ListPasswordsResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device = parse_optional("device", &request.device)?;
        let filter = PasswordFilter { device, state: optional_state(request.state)? };
        let paging = page_request(request.page_size, &request.page_token)?;
        let listed = self.operations.list_passwords(caller, &tenant, &filter, &paging).await?;
        Ok(v1::ListPasswordsResponse {
            passwords: listed.items.into_iter().map(effective).collect(),
            next_page_token: next_page_token(listed.next),
            revision: listed.revision.0,
        })
    }

    pub(super) async fn show_password(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::PasswordName,
    ) -> Result<v1::Password, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let username = parse("username", &request.username)?;
        Ok(effective(self.operations.show_password(caller, &tenant, &username).await?))
    }
}

pub(super) fn effective(effective: WithInheritedDenial<Password>) -> v1::Password {
    let (denied_by, effective_state) = denied_by(effective.denied_by);
    v1::Password { denied_by, effective_state, ..v1::Password::from(&effective.item) }
}
