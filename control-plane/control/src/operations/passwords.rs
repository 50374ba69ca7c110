//! Device passwords.

use aws_lc_rs::rand;
use revoq_credentials::limits::SALT_BYTES_DEFAULT;
use revoq_credentials::query::{self, PasswordFilter};
use revoq_credentials::{NewPassword, Operation, Password, Revision, TenantName, Username, Verifier};
use revoq_proto::scram;
use zeroize::Zeroizing;

use super::tokens::random_text;
use super::{Operations, Part, PartOf, Seen, conflicts, found_tenant, pages, seen};
use crate::access::{Action, Caller, Reach};
use crate::blocking::off_the_workers;
use crate::error::Error;

/// Derives a verifier from a plaintext password. If none is given, generates a password and returns it too.
pub(crate) async fn new_verifier(
    given: Option<String>,
    iterations: u32,
) -> Result<(Verifier, Option<String>), Error> {
    let made = if given.is_none() { Some(random_text()?) } else { None };
    let password = Zeroizing::new(given.or_else(|| made.clone()).unwrap_or_default());
    let mut salt = vec![0; SALT_BYTES_DEFAULT];
    rand::fill(&mut salt).map_err(|_| Error::Randomness)?;
    let verifier = off_the_workers(move || Ok(scram::verifier(&password, salt, iterations)?)).await?;
    Ok((verifier, made))
}

impl Operations {
    /// Sets a password and returns its record, or `None` if a concurrent call has already deleted it.
    pub(crate) async fn set_password(
        &self,
        caller: &Caller,
        new: NewPassword,
    ) -> Result<(Option<Password>, Revision), Error> {
        let permit = self.access.permit(caller, Action::SetPassword, Reach::Tenant(&new.tenant))?;
        let new = NewPassword { as_token: self.as_token(&new.username), ..new };
        // Checked here as well as in `apply`, whose refusal would put the username in the audit log.
        if let Some(fingerprint) = &new.as_token
            && query::token(&self.read(permit).await?, fingerprint)?.is_some()
        {
            return Err(conflicts::secret_in_use(permit, "username", "it is the token of a device"));
        }
        let (tenant, username) = (new.tenant.clone(), new.username.clone());
        let outcome = self.fulfil(permit, Operation::SetPassword { password: Box::new(new) }).await?;
        let password = query::password(&self.read(permit).await?, &tenant, &username)?;
        Ok((password, outcome.revision))
    }

    pub(crate) async fn list_passwords(
        &self,
        caller: &Caller,
        tenant: &TenantName,
        filter: &PasswordFilter,
        part: &Part,
    ) -> Result<PartOf<Seen<Password>>, Error> {
        let reader =
            self.read(self.access.permit(caller, Action::ListPasswords, Reach::Tenant(tenant))?).await?;
        found_tenant(&reader, tenant)?;
        let read = |rows| {
            let page = query::list_passwords(&reader, tenant, filter, rows, part.token.as_ref())?;
            page.try_map(|password| seen::password(&reader, password))
        };
        Ok(PartOf::of(pages::fit(part.rows, read)?, reader.applied()))
    }

    pub(crate) async fn show_password(
        &self,
        caller: &Caller,
        tenant: &TenantName,
        username: &Username,
    ) -> Result<Seen<Password>, Error> {
        let reader =
            self.read(self.access.permit(caller, Action::ShowPassword, Reach::Tenant(tenant))?).await?;
        let password = query::password(&reader, tenant, username)?
            .ok_or_else(|| Error::NotFound { what: "password", value: format!("{tenant}/{username}") })?;
        Ok(seen::password(&reader, password)?)
    }
}
