//! Replicated settings.

use revoq_proto::v1;
use revoq_proto::v1::settings_server::Settings;
use tonic::{Request, Response, Status, async_trait};

use super::sessions::{live_session, truncate_to_fit};
use super::{GrpcApi, respond, unpack_request};

#[async_trait]
impl Settings for GrpcApi {
    async fn list(
        &self,
        request: Request<v1::ListSettingsRequest>,
    ) -> Result<Response<v1::ListSettingsResponse>, Status> {
        let (caller, _) = unpack_request(request);
        respond(async {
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
        let (caller, v1::SetSettingRequest { key, value, before }) = unpack_request(request);
        let value = Some(value).filter(|value| !value.is_empty());
        respond(async {
            let (revision, warnings) = self.operations.set_setting(&caller, key, value, before).await?;
            Ok(v1::ChangeResponse { revision: revision.0, warnings })
        })
        .await
    }

    async fn rehearse(
        &self,
        request: Request<v1::RehearseSettingRequest>,
    ) -> Result<Response<v1::ListSessionsResponse>, Status> {
        let (caller, v1::RehearseSettingRequest { key, value, limit }) = unpack_request(request);
        let value = Some(value).filter(|value| !value.is_empty());
        respond(async {
            let (cut, total) = self.operations.dry_run_setting(&caller, &key, value, limit).await?;
            let sessions = truncate_to_fit(cut.items.into_iter().map(live_session));
            Ok(v1::ListSessionsResponse { sessions, total, missing: cut.missing })
        })
        .await
    }
}
