//! Replicated settings.

use revoq_api::AuthenticatedCaller;
use revoq_proto::v1;
use revoq_replica::Error;

use super::Handlers;
use super::sessions::{live_session, truncate_to_fit};

impl Handlers {
    pub(super) async fn list_settings(
        &self,
        caller: &AuthenticatedCaller,
        _: v1::ListSettingsRequest,
    ) -> Result<v1::ListSettingsResponse, Error> {
        let listed = self.operations.list_settings(caller).await?;
        let settings = listed.items.into_iter().map(|setting| v1::Setting {
            key: setting.key.to_owned(),
            value: setting.value,
            default: setting.default.to_owned(),
            description: setting.description.to_owned(),
        });
        Ok(v1::ListSettingsResponse { settings: settings.collect(), revision: listed.revision.0 })
    }

    pub(super) async fn set_setting(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::SetSettingRequest,
    ) -> Result<v1::ChangeResponse, Error> {
        let v1::SetSettingRequest { key, value, before } = request;
        let value = Some(value).filter(|value| !value.is_empty());
        let (revision, warnings) = self.operations.set_setting(caller, key, value, before).await?;
        Ok(v1::ChangeResponse { revision: revision.0, warnings })
    }

    pub(super) async fn rehearse_setting(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::RehearseSettingRequest,
    ) -> Result<v1::ListSessionsResponse, Error> {
        let v1::RehearseSettingRequest { key, value, limit } = request;
        let value = Some(value).filter(|value| !value.is_empty());
        let (cut, total) = self.operations.dry_run_setting(caller, &key, value, limit).await?;
        let sessions = truncate_to_fit(cut.items.into_iter().map(live_session));
        Ok(v1::ListSessionsResponse { sessions, total, missing: cut.missing })
    }
}
