//! The `events` setting.

use revoq_rows::{ReadError, Reader};

use super::{row, rows};
use crate::keys;
use crate::names::TenantName;
use crate::settings::events::{EventSettingRow, EventSettings};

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
    let all: Vec<EventSettingRow> = rows(reader, keys::table(keys::EVENT_SETTINGS), usize::MAX)?;
    let name = |tenant: Option<TenantName>| tenant.map(|tenant| tenant.to_string()).unwrap_or_default();
    Ok(all.into_iter().map(|row| (name(row.tenant), row.since)).collect())
}
