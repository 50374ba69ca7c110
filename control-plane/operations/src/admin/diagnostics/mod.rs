//! The diagnosis of clients. Each operation shows as much as it can if a broker node or the message log is missing.

mod diagnosis;
mod lists;
mod presence;
mod problems;
mod remedies;
mod status;
mod trace;

use std::time::Duration;

use revoq_api::AdminAction;
use revoq_api::view::shell_word;
use revoq_consensus::StateReader;
use revoq_credentials::{Device, SessionStorageMode, TenantName};
use revoq_proto::convert::parse_optional;
use revoq_proto::diagnostics::ClientKey;
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_rows::Reader;
use revoq_state::query;

use super::sessions::persistent::{CredentialAndMessageState, SESSIONS_NOT_IN_LOG};
use super::{AdminOperations, ensure_tenant_exists};
use crate::access::{AccessTarget, AuthorizationProof};

const LOG_TIMEOUT: Duration = Duration::from_secs(2);

impl AdminOperations {
    /// Authorizes an action in an existing tenant, or in all that the caller can see if `tenant` is empty.
    async fn read_visible(
        &self,
        action: AdminAction,
        tenant: &str,
    ) -> Result<(AuthorizationProof<'_>, Option<TenantName>, StateReader), Error> {
        let tenant = parse_optional("tenant", tenant)?.or_else(|| self.caller().scope().cloned());
        let permit =
            self.permit_on(action, tenant.as_ref().map_or(AccessTarget::Visible, AccessTarget::Tenant))?;
        let reader = self.read(permit).await?;
        tenant.iter().try_for_each(|tenant| ensure_tenant_exists(&reader, tenant))?;
        Ok((permit, tenant, reader))
    }

    /// Reads the message log, if it stores the sessions. Returns `None` if it does not respond.
    pub(super) async fn read_log<T: Default + Send + 'static>(
        &self,
        permit: AuthorizationProof<'_>,
        read: impl FnOnce(CredentialAndMessageState) -> Result<T, Error> + Send + 'static,
    ) -> Option<T> {
        if query::settings(&self.state.stale_read().ok()?).ok()?.sessions == SessionStorageMode::Node {
            return Some(T::default());
        }
        let states = tokio::time::timeout(LOG_TIMEOUT, self.read_messages(permit, SESSIONS_NOT_IN_LOG))
            .await
            .ok()?
            .ok()?;
        run_blocking(move || read(states)).await.ok()
    }
}

fn existing_device(reader: &dyn Reader, tenant: &TenantName, name: &str) -> Result<Device, Error> {
    query::device(reader, tenant, &name.parse()?)?
        .ok_or_else(|| Error::NotFound { what: "device".into(), value: format!("{tenant}/{name}") })
}

fn key_of(device: &Device) -> ClientKey {
    ClientKey::new(device.tenant.as_str(), device.name.as_str(), "")
}

/// Returns the keys under which broker nodes may know a device.
fn keys_of(reader: &dyn Reader, device: &Device) -> Result<Vec<ClientKey>, Error> {
    let certificates = query::certificates_of_device(reader, &device.tenant, &device.name)?;
    Ok([key_of(device)].into_iter().chain(certificates.iter().map(|one| one.fingerprint.into())).collect())
}

/// Returns a `revoqctl` command whose last argument is a device's name.
fn command(words: &str, v1::ClientName { tenant, device, .. }: &v1::ClientName) -> String {
    match shell_word(device) {
        name if device.starts_with('-') => format!("revoqctl {words} --tenant {tenant} -- {name}"),
        name => format!("revoqctl {words} {name} --tenant {tenant}"),
    }
}
