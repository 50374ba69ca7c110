//! Device passwords.

use aws_lc_rs::rand;
use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::Verifier;
use revoq_credentials::limits::SALT_BYTES_DEFAULT;
use revoq_proto::convert::{ConvertError, parse, parse_optional};
use revoq_proto::{scram, v1};
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_state::query::{self, PasswordFilter};
use revoq_state::{NewPassword, Operation};
use zeroize::Zeroizing;

use super::tokens::random_text;
use crate::admin::pages::{self, next_page_token, optional_state};
use crate::admin::revocation::effective_state;
use crate::admin::tenants::conflicts;
use crate::admin::{AdminOperations, PageRequest};

/// Derives a verifier from a plaintext password. If none is given, generates a password and returns it too.
pub(crate) async fn new_verifier(
    given: Option<String>,
    iterations: u32,
) -> Result<(Verifier, Option<String>), Error> {
    let generated = if given.is_none() { Some(random_text()?) } else { None };
    let password = Zeroizing::new(given.or_else(|| generated.clone()).unwrap_or_default());
    let mut salt = vec![0; SALT_BYTES_DEFAULT];
    rand::fill(&mut salt).map_err(|_| Error::Randomness)?;
    let verifier = run_blocking(move || Ok(scram::verifier(&password, salt, iterations)?)).await?;
    Ok((verifier, generated))
}

impl AdminOperations {
    /// Sets a password and returns its record, or `None` if a concurrent call has already deleted it.
    pub(crate) async fn set_password(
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
        let permit = self.access.permit_in(caller, AdminAction::SetPassword, &new.tenant)?;
        let new = NewPassword { as_token: self.as_token(&new.username), ..new };
        // Checked here as well as in `apply`, whose refusal would put the username in the audit log.
        if let Some(fingerprint) = &new.as_token
            && query::token(&self.read(permit).await?, fingerprint)?.is_some()
        {
            return Err(conflicts::secret_in_use(permit, "username", "it is the token of a device"));
        }
        let (tenant, username) = (new.tenant.clone(), new.username.clone());
        let outcome =
            self.change_idempotently(permit, Operation::SetPassword { password: Box::new(new) }).await?;
        let password = query::password(&self.read(permit).await?, &tenant, &username)?;
        let password = password.as_ref().map(Into::into);
        Ok(v1::SetPasswordResponse { password, revision: outcome.revision.0 })
    }

    pub(crate) async fn list_passwords(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListPasswordsRequest,
    ) -> Result<v1::ListPasswordsResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device = parse_optional("device", &request.device)?;
        let filter = PasswordFilter { device, state: optional_state(request.state)? };
        let paging = PageRequest::parse(request.page_size, &request.page_token)?;
        let reader = self.read_existing_tenant(caller, AdminAction::ListPasswords, &tenant).await?;
        let read = |rows| {
            let page = query::list_passwords(&reader, &tenant, &filter, rows, paging.token.as_ref())?;
            page.try_map(|password| effective_state::password(&reader, password))
        };
        let page = pages::read_page(paging.rows, read)?;
        let passwords = page.items.into_iter().map(Into::into).collect();
        Ok(v1::ListPasswordsResponse {
            passwords,
            next_page_token: next_page_token(page.next),
            revision: reader.applied(),
        })
    }

    pub(crate) async fn show_password(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::PasswordName,
    ) -> Result<v1::Password, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let username = parse("username", &request.username)?;
        let reader = self.read_in(caller, AdminAction::ShowPassword, &tenant).await?;
        let password = query::password(&reader, &tenant, &username)?
            .ok_or_else(|| Error::NotFound { what: "password", value: format!("{tenant}/{username}") })?;
        Ok(effective_state::password(&reader, password)?.into())
    }
}
