//! Replicated settings.

use revoq_credentials::settings::{SettingError, definitions, quota, replicated};
use revoq_credentials::{
    Anonymous, Applied, Change, ClientCertificate, Operation, Refusal, Revision, Settings, query,
};

use super::{Listed, Operations, sessions, warnings};
use crate::access::{Action, Caller, Reach};
use crate::error::Error;
use crate::sessions::{FromBrokers, LiveSession, SessionFilter};

/// Returns a filter for the sessions that the `current` settings accept and the `proposed` settings reject.
fn cut_off(now: &Settings, then: &Settings) -> Option<SessionFilter> {
    let needs_certificate = |settings: &Settings| settings.client_certificate == ClientCertificate::Required;
    let needs_credential =
        |settings: &Settings| needs_certificate(settings) || settings.anonymous == Anonymous::Refuse;
    match () {
        () if needs_certificate(then) && !needs_certificate(now) => Some(SessionFilter::WithoutCertificate),
        () if needs_credential(then) && !needs_credential(now) => Some(SessionFilter::WithoutCredential),
        () => None,
    }
}

/// Rewrites the error for an invalid setting to list all valid keys or values. The refusal from `apply` lists
/// only those that every release supports.
fn reworded(error: Error, key: &str, value: Option<&str>) -> Error {
    match (error, Settings::default().set(key, value)) {
        (Error::Refused(Refusal::Invalid { .. }), Err(mut invalid)) if quota::definition(key).is_none() => {
            if Settings::default().show(key).is_none() {
                let keys: Vec<_> = quota::DEFINITIONS.iter().map(|definition| definition.key).collect();
                invalid =
                    SettingError { remedy: format!("{}, {}", invalid.remedy, keys.join(", ")), ..invalid };
            }
            Refusal::from(invalid).into()
        }
        (error, _) => error,
    }
}

/// Returns the required scope of access and the operation for a change. A call that is limited to a tenant
/// changes that tenant's quota.
fn change_of<'a>(
    caller: &'a Caller,
    key: &str,
    value: Option<String>,
    before: Option<String>,
) -> (Reach<'a>, Operation) {
    let is_per_tenant = quota::definition(key).is_some_and(quota::Definition::is_per_tenant);
    let Some(tenant) = caller.scope().filter(|_| is_per_tenant) else {
        return (Reach::Cluster, Operation::set_setting(key.to_owned(), value, before));
    };
    // A tenant chooses its overflow policy, but not its limits.
    let reach = if key == quota::OVERFLOW { Reach::Tenant(tenant) } else { Reach::TenantItself(tenant) };
    (reach, Operation::SetQuota { tenant: Some(tenant.clone()), key: key.to_owned(), value, before })
}

/// A setting with the value in force.
pub(crate) struct Setting {
    pub(crate) key: &'static str,
    pub(crate) value: String,
    pub(crate) default: &'static str,
    pub(crate) description: &'static str,
}

impl Operations {
    /// Returns every setting, sorted by key. A call that is limited to a tenant gets that tenant's quotas.
    pub(crate) async fn list_settings(&self, caller: &Caller) -> Result<Listed<Setting>, Error> {
        let permit = self.access.permit(caller, Action::ListSettings, Reach::Visible)?;
        let (reader, mut items) = (self.read(permit).await?, Vec::new());
        for definition in definitions() {
            let (key, default, description) = (definition.key, definition.default, definition.description);
            items.push(Setting {
                key,
                value: query::setting(&reader, key)?.unwrap_or_default(),
                default,
                description,
            });
        }
        let quotas =
            query::quota_settings(&reader, permit.tenant())?.or(query::quota_settings(&reader, None)?);
        for definition in &quota::DEFINITIONS {
            let (key, default, description) = (definition.key, definition.default, definition.description);
            items.push(Setting { key, value: quotas.show(definition), default, description });
        }
        items.sort_by_key(|setting| setting.key);
        Ok(Listed { items, revision: Revision(reader.applied()) })
    }

    /// Returns up to `limit` sessions that a new setting value would cut, and their total count. Changes
    /// nothing.
    pub(crate) async fn rehearse_setting(
        &self,
        caller: &Caller,
        key: &str,
        value: Option<String>,
        limit: u32,
    ) -> Result<(FromBrokers<LiveSession>, u64), Error> {
        let value = value.map(|value| replicated(key, value));
        let (reach, operation) = change_of(caller, key, value.clone(), None);
        let permit = self.access.permit(caller, Action::RehearseSetting, reach)?;
        let limit = sessions::limit(limit);
        let reader = self.read(permit).await?;
        let now = query::settings(&reader)?;
        let event = match self.rehearse(&reader, permit, operation)? {
            Applied { result: Err(refusal), .. } => {
                return Err(reworded(refusal.into(), key, value.as_deref()));
            }
            Applied { event, .. } => event,
        };
        drop(reader);
        let mut then = now.clone();
        for change in event.iter().flat_map(|event| &event.changes) {
            if let Change::Setting { key, value } = change {
                then.set(key, Some(value)).map_err(|error| Error::corrupt("a setting", error))?;
            }
        }
        match cut_off(&now, &then) {
            Some(filter) => Ok(self.plane.list_sessions(filter, limit).await),
            None => Ok((FromBrokers { items: Vec::new(), missing: Vec::new() }, 0)),
        }
    }

    /// Changes a setting, or resets it to its default if `value` is `None`.
    ///
    /// Fails if `before` is given and differs from the current value. Returns the revision, and warnings
    /// about the resulting settings.
    pub(crate) async fn set_setting(
        &self,
        caller: &Caller,
        key: String,
        value: Option<String>,
        before: Option<String>,
    ) -> Result<(Revision, Vec<String>), Error> {
        let value = value.map(|value| replicated(&key, value));
        let (reach, operation) = change_of(caller, &key, value.clone(), before);
        let permit = self.access.permit(caller, Action::SetSetting, reach)?;
        let changed = self.change(permit, operation).await;
        let revision = changed.map_err(|error| reworded(error, &key, value.as_deref()))?.revision;
        Ok((revision, warnings::of(&query::settings(&self.read(permit).await?)?)))
    }
}
