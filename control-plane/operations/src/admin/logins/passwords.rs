//! Device passwords.

use aws_lc_rs::rand;
use revoq_api::AdminAction;
use revoq_credentials::limits::SALT_BYTES_DEFAULT;
use revoq_credentials::login::scram;
use revoq_credentials::{Password, Verifier};
use revoq_proto::convert::{ConvertError, parse, parse_optional};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::query::{self, PasswordFilter};
use revoq_state::{NewPassword, Operation};
use zeroize::Zeroizing;

use super::tokens::random_text;
use crate::access::AuthorizationProof;
use crate::admin::pages::{self, next_page_token, optional_state};
use crate::admin::revocation::effective_state;
use crate::admin::tenants::conflicts;
use crate::admin::{AdminOperations, PageRequest};

/// Derives a verifier from a plaintext password. If none is given, generates a password and returns it too.
///
/// Returns `stored` if it verifies the password with as many iterations, so that a repeat is recognized.
pub(crate) async fn new_verifier(
    given: Option<String>,
    iterations: u32,
    stored: Option<Verifier>,
) -> Result<(Verifier, Option<String>), Error> {
    let generated = if given.is_none() { Some(random_text()?) } else { None };
    let password = Zeroizing::new(given.or_else(|| generated.clone()).unwrap_or_default());
    let mut salt = vec![0; SALT_BYTES_DEFAULT];
    rand::fill(&mut salt).map_err(|_| Error::Randomness)?;
    let verifier = run_blocking(move || {
        if let Some(Verifier::Scram(old)) = &stored {
            let repeated = scram::verifier(&password, old.salt().to_vec(), iterations)?;
            if stored.as_ref() == Some(&repeated) {
                return Ok(repeated);
            }
        }
        Ok(scram::verifier(&password, salt, iterations)?)
    });
    Ok((verifier.await?, generated))
}

impl AdminOperations {
    /// Sets a password and returns its record, or `None` if a concurrent call has already deleted it. Setting the
    /// same password again changes nothing.
    pub(crate) async fn set_password(
        &self,
        request: v1::SetPasswordRequest,
    ) -> Result<v1::SetPasswordResponse, Error> {
        let verifier = request.verifier.ok_or(ConvertError::missing("verifier"))?;
        let repeated = request.with_stored_salt.map(Verifier::try_from).transpose()?;
        let new = NewPassword {
            tenant: parse("tenant", &request.tenant)?,
            username: parse("username", &request.username)?,
            device: parse("device", &request.device)?,
            verifier: Verifier::try_from(verifier)?,
            client_id: Some(request.client_id).filter(|client_id| !client_id.is_empty()),
            as_token: None,
        };
        let permit = self.permit_in(AdminAction::SetPassword, &new.tenant)?;
        let new = NewPassword { as_token: Some(self.as_token(&new.username)), ..new };
        let reader = self.read(permit).await?;
        check_is_no_token(&reader, permit, &new)?;
        let tenant = new.tenant.clone();
        let username = new.username.clone();
        let is_repeat = query::password(&reader, &tenant, &username)?.is_some_and(|stored| {
            (stored.verifier == new.verifier || Some(stored.verifier) == repeated)
                && stored.device == new.device
                && stored.client_id == new.client_id
        });
        let operation = Operation::SetPassword { password: Box::new(new) };
        let applied = reader.applied();
        // A revoked password is refused even if it is the same.
        let is_repeat = is_repeat && self.outcome_in(&reader, permit, operation.clone())?.is_ok();
        drop(reader);
        let revision = if is_repeat {
            self.store_unchanged_outcome(permit).await?.map_or(applied, |revision| revision.0)
        } else {
            self.change_idempotently(permit, operation).await?.revision.0
        };
        let password = query::password(&self.read(permit).await?, &tenant, &username)?;
        Ok(v1::SetPasswordResponse { password: password.as_ref().map(Into::into), revision })
    }

    pub(crate) async fn show_password_salt(
        &self,
        request: v1::PasswordName,
    ) -> Result<v1::PasswordSalt, Error> {
        Ok(match self.stored_password(AdminAction::ShowPasswordSalt, &request).await? {
            Some(Password { verifier: Verifier::Scram(scram), fingerprint, .. }) => v1::PasswordSalt {
                salt: scram.salt().to_vec().into(),
                iterations: scram.iterations(),
                fingerprint: fingerprint.0.to_vec().into(),
            },
            _ => v1::PasswordSalt::default(),
        })
    }

    pub(crate) async fn stored_password(
        &self,
        action: AdminAction,
        name: &v1::PasswordName,
    ) -> Result<Option<Password>, Error> {
        let tenant = parse("tenant", &name.tenant)?;
        let username = parse("username", &name.username)?;
        Ok(query::password(&self.read_in(action, &tenant).await?, &tenant, &username)?)
    }

    pub(crate) async fn list_passwords(
        &self,
        request: v1::ListPasswordsRequest,
    ) -> Result<v1::ListPasswordsResponse, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let device = parse_optional("device", &request.device)?;
        let filter = PasswordFilter { device, state: optional_state(request.state)? };
        let paging = PageRequest::parse(request.page_size, &request.page_token)?;
        let reader = self.read_existing_tenant(AdminAction::ListPasswords, &tenant).await?;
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

    pub(crate) async fn show_password(&self, request: v1::PasswordName) -> Result<v1::Password, Error> {
        let tenant = parse("tenant", &request.tenant)?;
        let username = parse("username", &request.username)?;
        let reader = self.read_in(AdminAction::ShowPassword, &tenant).await?;
        let password = query::password(&reader, &tenant, &username)?.ok_or_else(|| Error::NotFound {
            what: "password".into(),
            value: format!("{tenant}/{username}"),
        })?;
        Ok(effective_state::password(&reader, password)?.into())
    }
}

/// Checked before `apply` as well, whose refusal would put the username in the audit log.
pub(crate) fn check_is_no_token(
    reader: &dyn Reader,
    permit: AuthorizationProof<'_>,
    new: &NewPassword,
) -> Result<(), Error> {
    if let Some(fingerprint) = &new.as_token
        && query::token(reader, fingerprint)?.is_some()
    {
        return Err(conflicts::secret_in_use(permit, "username", "it is the token of a device"));
    }
    Ok(())
}
