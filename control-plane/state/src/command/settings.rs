//! Selects the operation for a change of a setting.

use revoq_credentials::MessageAccess;
use revoq_credentials::settings::released::ReleasedStorage;
use revoq_credentials::settings::table;

use super::Operation;
use crate::cluster::{
    ControlSettingChange, EventSettingChange, MessageAccessChange, SettingChange, SwitchChange,
};

impl Operation {
    /// Returns the operation that sets a value of the cluster in any format, as a replay of an old audit log must.
    pub fn set_setting(key: String, value: Option<String>, before: Option<String>) -> Operation {
        let change = SettingChange { tenant: None, key, value, before };
        change.released_operation().unwrap_or(Operation::ChangeSetting(change))
    }
}

impl SettingChange {
    /// The operation of release 0.6.0 with the same effect. `None` if that release lacks the setting.
    pub(crate) fn released_operation(&self) -> Option<Operation> {
        let SettingChange { tenant, key, value, before } = self.clone();
        Some(match (ReleasedStorage::of(&key)?, tenant) {
            (ReleasedStorage::Quota(_), tenant) => Operation::SetQuota { tenant, key, value, before },
            (ReleasedStorage::Events, tenant) => {
                Operation::SetEvents(EventSettingChange { tenant, value, before })
            }
            (ReleasedStorage::Switch(switch), tenant) => {
                Operation::SetSwitch(SwitchChange { switch, tenant, value, before })
            }
            (ReleasedStorage::Field(_), Some(tenant)) if key == table::MESSAGE_ACCESS.key => {
                Operation::SetTenantMessageAccess(MessageAccessChange { tenant, value, before })
            }
            (ReleasedStorage::Field(_) | ReleasedStorage::Control, Some(_)) => return None,
            (ReleasedStorage::Control, None) => {
                Operation::SetControlSetting(ControlSettingChange { key, value, before })
            }
            (ReleasedStorage::Field(_), None) if key == table::TOPIC_TOKEN.key => {
                Operation::SetTopicToken { value, before }
            }
            (ReleasedStorage::Field(_), None)
                if key == table::MESSAGE_ACCESS.key && value == Some(MessageAccess::Withhold.to_string()) =>
            {
                Operation::WithholdPayloads { before }
            }
            (ReleasedStorage::Field(_), None) => Operation::SetSetting { key, value, before },
        })
    }
}
