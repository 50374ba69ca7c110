//! Replicated settings.

use std::time::Duration;

use revoq_api::AdminAction;
use revoq_credentials::settings::{Scope, Setting, SettingError, released, table};
use revoq_credentials::{ClientCertificateMode, Refusal, SessionStorageMode, Settings, TenantName};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::brokers::sessions::SessionFilter;
use revoq_rows::{ReadError, Reader};
use revoq_state::cluster::SettingChange;
use revoq_state::{Operation, query};

use super::outbound::allow_list;
use super::{setting_values, warnings};
use crate::access::AccessTarget;
use crate::admin::AdminOperations;

/// How long a change of `events` waits for the message log to apply it, and how often it checks.
const EVENTS_TIMEOUT: Duration = Duration::from_secs(3);
const EVENTS_POLL_INTERVAL: Duration = Duration::from_millis(10);
const EVENTS_PENDING: &str =
    "the message log has not applied this change yet; check `revoqctl cluster status`";
const EVENTS_PAUSED: &str = "events are enabled, but none are published while `sessions` is node";

/// Returns a filter for the sessions that the `current` settings accept and the `proposed` settings reject.
pub(crate) fn newly_rejected_sessions(current: &Settings, proposed: &Settings) -> Option<SessionFilter> {
    let needs_certificate =
        |settings: &Settings| settings.client_certificate == ClientCertificateMode::Required;
    match () {
        () if needs_certificate(proposed) && !needs_certificate(current) => {
            Some(SessionFilter::WithoutCertificate)
        }
        () if current.admits_anonymous() && !proposed.admits_anonymous() => {
            Some(SessionFilter::WithoutCredential)
        }
        () => None,
    }
}

/// Rewrites the error for an invalid value to list all valid ones. The refusal from `apply` lists only those that every
/// release supports.
pub(crate) fn with_all_valid_values(error: Error, key: &str, value: Option<&str>) -> Error {
    let invalid: Option<SettingError> =
        released::field(key).and_then(|_| Settings::default().set(key, value).err());
    match (error, invalid) {
        (Error::Refused(Refusal::Invalid { .. }), Some(invalid)) => Refusal::from(invalid).into(),
        (error, _) => error,
    }
}

/// Returns the effective settings of a tenant or of the cluster, sorted by key.
pub(crate) fn all_settings(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
    shows_infrastructure: bool,
) -> Result<Vec<v1::Setting>, ReadError> {
    let visible =
        table::ALL.iter().filter(|setting| shows_infrastructure || setting.scope != Scope::Infrastructure);
    visible
        .map(|setting| {
            Ok(v1::Setting {
                key: setting.key.to_owned(),
                value: query::setting(reader, setting, tenant)?,
                default: setting.default.to_owned(),
                description: setting.help(),
            })
        })
        .collect()
}

impl AdminOperations {
    /// Returns the required scope of access and the operation for a change. A call that is limited to a tenant
    /// changes that tenant's own value.
    pub(crate) fn setting_change(
        &self,
        setting: &Setting,
        value: Option<String>,
        before: Option<String>,
    ) -> (AccessTarget<'_>, Operation) {
        let tenant = self.caller().scope().filter(|_| setting.is_per_tenant());
        let reach = match tenant {
            None => AccessTarget::Cluster,
            Some(tenant) if setting.is_chosen_by_tenant() => AccessTarget::Tenant(tenant),
            Some(tenant) => AccessTarget::TenantItself(tenant),
        };
        let has_new_default =
            released::field(setting.key).is_some_and(|field| field.reset() != setting.default);
        let value = value.or_else(|| has_new_default.then(|| setting.default.to_owned()));
        let change = SettingChange { tenant: tenant.cloned(), key: setting.key.to_owned(), value, before };
        (reach, Operation::ChangeSetting(change))
    }

    /// Returns every setting, sorted by key. A call that is limited to a tenant gets that tenant's values.
    pub(crate) async fn list_settings(
        &self,
        _: v1::ListSettingsRequest,
    ) -> Result<v1::ListSettingsResponse, Error> {
        let permit = self.permit(AdminAction::ListSettings)?;
        let reader = self.read(permit).await?;
        let settings = all_settings(&reader, permit.tenant(), self.caller().bound_to().is_none())?;
        Ok(v1::ListSettingsResponse { settings, revision: reader.applied() })
    }

    /// Returns up to `limit` sessions that a new setting value would cut, and warns of the messages that it would delete.
    pub(crate) async fn rehearse_setting(
        &self,
        request: v1::RehearseSettingRequest,
    ) -> Result<v1::ListSessionsResponse, Error> {
        let v1::RehearseSettingRequest { key, value, limit } = request;
        let value = Some(value).filter(|value| !value.is_empty());
        let setting = setting_values::find(&key, value.as_deref())?;
        let value = value.map(|value| setting_values::canonical(setting, value)).transpose()?;
        let (reach, operation) = self.setting_change(setting, value.clone(), None);
        let permit = self.permit_on(AdminAction::RehearseSetting, reach)?;
        let mut rehearsal = self.rehearsal(permit).await?;
        rehearsal
            .perform(&operation)
            .map_err(|error| with_all_valid_values(error, &key, value.as_deref()))?;
        let warnings = match key == table::OUTBOUND_ALLOW.key {
            true => self.rehearse_allow_list(permit, value).await?,
            false => self.evictions(permit, &rehearsal).await?,
        };
        let cut = match newly_rejected_sessions(
            &query::settings(&*rehearsal.current)?,
            &query::settings(&rehearsal)?,
        ) {
            Some(filter) => self.matching_sessions(filter, limit).await,
            None => v1::ListSessionsResponse::default(),
        };
        Ok(v1::ListSessionsResponse { warnings, ..cut })
    }

    /// Changes a setting, or resets it to its default if `value` is empty.
    ///
    /// Fails if `before` is given and differs from the current value. Returns the revision, and warnings
    /// about the resulting settings.
    pub(crate) async fn set_setting(
        &self,
        request: v1::SetSettingRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let v1::SetSettingRequest { key, value, before } = request;
        let value = Some(value).filter(|value| !value.is_empty());
        let setting = setting_values::find(&key, value.as_deref())?;
        let value = value.map(|value| setting_values::canonical(setting, value)).transpose()?;
        let (reach, operation) = self.setting_change(setting, value.clone(), before);
        let permit = self.permit_on(AdminAction::SetSetting, reach)?;
        let allowed_before = match key == table::OUTBOUND_ALLOW.key {
            true => Some(allow_list(&self.read(permit).await?)?),
            false => None,
        };
        let changed = self.change(permit, operation).await;
        let revision =
            changed.map_err(|error| with_all_valid_values(error, &key, value.as_deref()))?.revision;
        let reader = self.read(permit).await?;
        let settings = query::settings(&reader)?;
        let decides_admission = [table::ANONYMOUS.key, table::CLIENT_CERTIFICATE.key].contains(&key.as_str());
        let mut warnings = if decides_admission { warnings::of_settings(&settings) } else { Vec::new() };
        if let Some(before) = &allowed_before {
            warnings.extend(self.allow_list_warnings(permit, before).await?);
        }
        if settings.sessions == SessionStorageMode::Node {
            let is_paused =
                key == "sessions" && query::event_settings(&reader)?.values().any(Option::is_some);
            warnings.extend(is_paused.then(|| EVENTS_PAUSED.to_owned()));
        } else if key == table::EVENTS.key {
            let is_enabled = query::events_since(&reader, self.caller().scope())?.is_some();
            let applied = tokio::time::timeout(
                EVENTS_TIMEOUT,
                self.until_events_are(self.caller().scope(), is_enabled),
            );
            warnings.extend(applied.await.is_err().then(|| EVENTS_PENDING.to_owned()));
        }
        Ok(v1::ChangeResponse { revision: revision.0, warnings })
    }

    /// Waits until the message log applies a value of `events`, so that it holds for the next connection.
    async fn until_events_are(&self, tenant: Option<&TenantName>, is_enabled: bool) {
        let applied = || {
            let log = self.messages.group()?.reader().ok()?;
            revoq_message_log::query::has_events(&log, tenant.map_or("", TenantName::as_str)).ok()
        };
        while applied() != Some(is_enabled) {
            tokio::time::sleep(EVENTS_POLL_INTERVAL).await;
        }
    }
}
