//! Replicated settings.

use revoq_proto::v1;
use revoq_proto::v1::settings_server::Settings;
use tonic::{Request, Response, Status, async_trait};

use super::sessions::{fitting, live_session};
use super::{Api, answer, call};

#[async_trait]
impl Settings for Api {
    async fn list(
        &self,
        request: Request<v1::ListSettingsRequest>,
    ) -> Result<Response<v1::ListSettingsResponse>, Status> {
        let (caller, _) = call(request);
        answer(async {
            let listed = self.operations.list_settings(&caller).await?;
            let settings = listed.items.into_iter().map(|setting| v1::Setting {
                key: setting.key.to_owned(),
                value: setting.value,
                default: setting.default.to_owned(),
                description: setting.description.to_owned(),
            });
            Ok(v1::ListSettingsResponse { settings: settings.collect(), revision: listed.revision.0 })
        })
        .await
    }

    async fn set(
        &self,
        request: Request<v1::SetSettingRequest>,
    ) -> Result<Response<v1::ChangeResponse>, Status> {
        let (caller, v1::SetSettingRequest { key, value, before }) = call(request);
        let value = Some(value).filter(|value| !value.is_empty());
        answer(async {
            let (revision, warnings) = self.operations.set_setting(&caller, key, value, before).await?;
            Ok(v1::ChangeResponse { revision: revision.0, warnings })
        })
        .await
    }

    async fn rehearse(
        &self,
        request: Request<v1::RehearseSettingRequest>,
    ) -> Result<Response<v1::ListSessionsResponse>, Status> {
        let (caller, v1::RehearseSettingRequest { key, value, limit }) = call(request);
        let value = Some(value).filter(|value| !value.is_empty());
        answer(async {
            let (cut, total) = self.operations.rehearse_setting(&caller, &key, value, limit).await?;
            let sessions = fitting(cut.items.into_iter().map(live_session));
            Ok(v1::ListSessionsResponse { sessions, total, missing: cut.missing })
        })
        .await
    }
}
