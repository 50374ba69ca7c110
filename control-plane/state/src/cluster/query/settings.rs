//! The effective values of settings.

use std::collections::BTreeMap;

use revoq_credentials::settings::events::{self, EventSettings};
use revoq_credentials::settings::quota::QuotaSettings;
use revoq_credentials::settings::released::{self, FIELDS, ReleasedStorage};
use revoq_credentials::settings::{Setting, table};
use revoq_credentials::{MessageAccess, Settings, TenantName};
use revoq_rows::{ReadError, Reader, decode_row, prefix};

use crate::cluster::keys;
use crate::cluster::rows::EventSettingRow;
use crate::read::{row, rows};
use crate::tenants::query::tenant;

/// The effective value of a setting for a tenant, or for the cluster.
pub fn setting(
    reader: &dyn Reader,
    setting: &Setting,
    tenant: Option<&TenantName>,
) -> Result<String, ReadError> {
    match stored_setting(reader, setting, tenant)? {
        Some(value) => Ok(value),
        None if tenant.is_some() => self::setting(reader, setting, None),
        None => Ok(released::field(setting.key).map_or(setting.default, |field| field.unset).to_owned()),
    }
}

/// The value of a setting that is a count or a size; `None` if it is unlimited.
pub fn limit(reader: &dyn Reader, setting: &Setting, tenant: &TenantName) -> Result<Option<u64>, ReadError> {
    Ok(setting.value_type.number(&self::setting(reader, setting, Some(tenant))?))
}

/// The value that is set for a tenant itself, or for the cluster.
pub fn stored_setting(
    reader: &dyn Reader,
    setting: &Setting,
    tenant: Option<&TenantName>,
) -> Result<Option<String>, ReadError> {
    match (ReleasedStorage::of(setting.key), tenant) {
        (_, Some(_)) if !setting.is_per_tenant() => Ok(None),
        (None | Some(ReleasedStorage::Switch(_)), _) => {
            let stored: Option<(String, String)> = row(reader, &keys::setting_value(setting, tenant))?;
            Ok(stored.map(|(_, value)| value))
        }
        (Some(ReleasedStorage::Field(_)), None) => row(reader, &keys::setting(setting.key)),
        (Some(ReleasedStorage::Field(_)), Some(tenant)) => row(reader, &keys::message_access(tenant)),
        (Some(ReleasedStorage::Quota(field)), _) => Ok(quota_settings(reader, tenant)?.value(field)),
        (Some(ReleasedStorage::Control), _) => row(reader, &keys::control_setting(setting.key)),
        (Some(ReleasedStorage::Events), _) => {
            let stored: Option<EventSettingRow> = row(reader, &keys::event_setting(tenant))?;
            Ok(stored.map(|stored| events::show(stored.since.is_some()).to_owned()))
        }
    }
}

/// The effective values of the fields of [`Settings`].
pub fn settings(reader: &dyn Reader) -> Result<Settings, ReadError> {
    let mut settings = Settings::default();
    for field in &FIELDS {
        let stored: Option<String> = row(reader, &keys::setting(field.setting.key))?;
        settings
            .set(field.setting.key, Some(stored.as_deref().unwrap_or(field.unset)))
            .map_err(|error| ReadError(format!("stored setting: {error}")))?;
    }
    Ok(settings)
}

/// The effective value of `message_access` for a tenant, or for the cluster.
pub fn message_access(reader: &dyn Reader, tenant: Option<&TenantName>) -> Result<MessageAccess, ReadError> {
    parse_message_access(&setting(reader, &table::MESSAGE_ACCESS, tenant)?)
}

/// The value of `message_access` that applies to a view of all tenants.
pub fn strictest_message_access(reader: &dyn Reader) -> Result<MessageAccess, ReadError> {
    let own: Vec<String> = rows(reader, crate::keys::table(keys::MESSAGE_ACCESS), usize::MAX)?;
    own.iter()
        .try_fold(message_access(reader, None)?, |least, value| Ok(least.min(parse_message_access(value)?)))
}

fn parse_message_access(value: &str) -> Result<MessageAccess, ReadError> {
    MessageAccess::parse(value).map_err(|error| ReadError(format!("stored setting: {error}")))
}

/// Returns the number of the audit entry that enabled events for a tenant, or for the cluster. `None` if they
/// are disabled.
pub fn events_since(reader: &dyn Reader, tenant: Option<&TenantName>) -> Result<Option<u64>, ReadError> {
    match row::<EventSettingRow>(reader, &keys::event_setting(tenant))? {
        None if tenant.is_some() => events_since(reader, None),
        own => Ok(own.and_then(|own| own.since)),
    }
}

/// Returns all values that are set.
pub fn event_settings(reader: &dyn Reader) -> Result<EventSettings, ReadError> {
    let all: Vec<EventSettingRow> = rows(reader, crate::keys::table(keys::EVENT_SETTINGS), usize::MAX)?;
    let name = |tenant: Option<TenantName>| tenant.map_or_default(|tenant| tenant.to_string());
    Ok(all.into_iter().map(|row| (name(row.tenant), row.since)).collect())
}

/// Returns the values that are set for a tenant, or for the cluster.
pub fn quota_settings(reader: &dyn Reader, tenant: Option<&TenantName>) -> Result<QuotaSettings, ReadError> {
    Ok(row(reader, &keys::quota(tenant))?.unwrap_or_default())
}

/// Returns the quota settings of each existing tenant that overrides the cluster's settings.
pub fn tenant_quota_settings(reader: &dyn Reader) -> Result<BTreeMap<String, QuotaSettings>, ReadError> {
    let (from, to) = prefix(crate::keys::table(keys::QUOTAS));
    let mut all = BTreeMap::new();
    for (key, bytes) in reader.scan(&from, &to, usize::MAX)? {
        // The cluster's row has an empty name, which does not parse.
        let name = String::from_utf8_lossy(&key[from.len()..key.len() - 1]).parse::<TenantName>();
        if let Ok(name) = name
            && tenant(reader, &name)?.is_some()
        {
            all.insert(name.to_string(), decode_row(&key, &bytes)?);
        }
    }
    Ok(all)
}
