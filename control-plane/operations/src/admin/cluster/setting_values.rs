//! Validates the keys and values of settings before they are proposed.

use revoq_credentials::Refusal;
use revoq_credentials::settings::released::ReleasedStorage;
use revoq_credentials::settings::table::{self, OUTBOUND_ALLOW, REVOCATION_URL};
use revoq_credentials::settings::{Setting, SettingError, to_replicated_form};
use revoq_integrations::outbound::AllowList;

use crate::admin::authorities::published_crls::base_url;

/// Returns the setting that a request names.
pub(crate) fn find(key: &str, value: Option<&str>) -> Result<&'static Setting, Refusal> {
    table::find(key).ok_or_else(|| {
        let keys: Vec<_> = table::ALL.iter().map(|setting| setting.key).collect();
        let remedy = format!("there is no such setting; there are {}", keys.join(", "));
        invalid(key, value.unwrap_or_default().to_owned(), remedy)
    })
}

/// Returns the value to propose.
pub(crate) fn canonical(setting: &Setting, value: String) -> Result<String, Refusal> {
    let canonical = match ReleasedStorage::of(setting.key) {
        _ if *setting == REVOCATION_URL => base_url(&value),
        _ if *setting == OUTBOUND_ALLOW => return Ok(allow_list(value)?.to_string()),
        None | Some(ReleasedStorage::Control) => setting.value_type.canonical(&value),
        // `apply` validates the other released settings.
        Some(_) => return Ok(to_replicated_form(setting.key, value)),
    };
    canonical.map_err(|remedy| invalid(setting.key, value, remedy))
}

pub(super) fn allow_list(value: String) -> Result<AllowList, Refusal> {
    value.parse().map_err(|remedy| invalid(OUTBOUND_ALLOW.key, value, remedy))
}

fn invalid(key: &str, value: String, remedy: String) -> Refusal {
    SettingError { key: key.to_owned(), value, remedy }.into()
}
