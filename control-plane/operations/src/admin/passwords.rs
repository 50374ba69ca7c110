//! Device passwords.

use aws_lc_rs::rand;
use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_credentials::limits::SALT_BYTES_DEFAULT;
use revoq_credentials::query::PasswordFilter;
use revoq_credentials::{NewPassword, Operation, Password, Revision, TenantName, Username, Verifier, query};
use revoq_proto::scram;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use zeroize::Zeroizing;

use super::tokens::random_text;
use super::{
    AdminOperations, PageRequest, ResultPage, WithInheritedDenial, conflicts, effective_state,
    ensure_tenant_exists, pages,
};
use crate::access::AccessTarget;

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
        new: NewPassword,
    ) -> Result<(Option<Password>, Revision), Error> {
        let permit =
            self.access.permit_on(caller, AdminAction::SetPassword, AccessTarget::Tenant(&new.tenant))?;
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
        Ok((password, outcome.revision))
    }

    pub(crate) async fn list_passwords(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        filter: &PasswordFilter,
        paging: &PageRequest,
    ) -> Result<ResultPage<WithInheritedDenial<Password>>, Error> {
        let reader = self
            .read(self.access.permit_on(caller, AdminAction::ListPasswords, AccessTarget::Tenant(tenant))?)
            .await?;
        ensure_tenant_exists(&reader, tenant)?;
        let read = |rows| {
            let page = query::list_passwords(&reader, tenant, filter, rows, paging.token.as_ref())?;
            page.try_map(|password| effective_state::password(&reader, password))
        };
        Ok(ResultPage::of(pages::read_page(paging.rows, read)?, reader.applied()))
    }

    pub(crate) async fn show_password(
        &self,
        caller: &AuthenticatedCaller,
        tenant: &TenantName,
        username: &Username,
    ) -> Result<WithInheritedDenial<Password>, Error> {
        let reader = self
            .read(self.access.permit_on(caller, AdminAction::ShowPassword, AccessTarget::Tenant(tenant))?)
            .await?;
        let password = query::password(&reader, tenant, username)?
            .ok_or_else(|| Error::NotFound { what: "password", value: format!("{tenant}/{username}") })?;
        Ok(effective_state::password(&reader, password)?)
    }
}
