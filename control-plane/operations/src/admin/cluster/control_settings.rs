//! Validates the settings that only replicas read, which `apply` stores unchecked.

use revoq_credentials::Refusal;
use revoq_credentials::settings::control::{OUTBOUND_ALLOW, REVOCATION_URL};
use revoq_credentials::settings::{SettingError, to_replicated_form};
use revoq_replica::outbound::AllowList;

/// Returns the value to propose for any setting.
pub(super) fn canonical(key: &str, value: String) -> Result<String, Refusal> {
    let parsed = match key {
        _ if key == REVOCATION_URL.key => crate::admin::authorities::published_crls::base_url(&value),
        _ if key == OUTBOUND_ALLOW.key => value.parse::<AllowList>().map(|list| list.to_string()),
        _ => return Ok(to_replicated_form(key, value)),
    };
    parsed.map_err(|remedy| SettingError { key: key.to_owned(), value, remedy }.into())
}
