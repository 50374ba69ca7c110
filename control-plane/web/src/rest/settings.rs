//! The cluster's settings.

use axum::Json;
use axum::http::{HeaderMap, StatusCode, header};
use revoq_api::view::{List, Setting};
use revoq_api::{AdminAction, ErrorCode};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::api_client::ApiClient;
use super::cuts::ChangeOrCuts;
use super::guard::DryRun;
use super::response::{JsonBodyExtractor, RestPathExtractor};
use super::{JsonResult, Problem, etags};

/// List the cluster's settings.
#[utoipa::path(get, path = AdminAction::ListSettings.path(), responses((status = 200, body = List<Setting>)))]
pub(super) async fn settings(ApiClient { api, caller, .. }: ApiClient) -> JsonResult<List<Setting>> {
    let answer = api.list_settings(caller, v1::ListSettingsRequest {}).await?;
    Ok(Json(List::new(answer.revision, answer.settings)))
}

/// Get a setting.
#[utoipa::path(get, path = "/api/v1/settings/{key}", params(("key" = String, Path)), responses((status = 200, body = Setting)))]
pub(super) async fn setting(
    client: ApiClient,
    RestPathExtractor(key): RestPathExtractor<String>,
) -> JsonResult<Setting> {
    find(&client, &key).await.map(Json)
}

async fn find(client: &ApiClient, key: &str) -> Result<Setting, Problem> {
    let answer = client.api.list_settings(client.caller.clone(), v1::ListSettingsRequest {}).await?;
    let found = answer.settings.into_iter().find(|setting| setting.key == key);
    found
        .map(Setting::from)
        .ok_or_else(|| Problem::not_found("there is no such setting; see /api/v1/settings"))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = PutSetting)]
pub(super) struct SettingValueBody {
    #[schema(min_length = 1, max_length = 256)]
    value: String,
}

/// Change a setting.
#[utoipa::path(put, path = AdminAction::SetSetting.path(), params(("key" = String, Path), DryRun, ("If-Match" = Option<String>, Header, description = "The `ETag` from an earlier read. If the setting has changed since, the response is 412")), request_body = SettingValueBody, responses((status = 200, body = ChangeOrCuts)))]
pub(super) async fn put_setting(
    client: ApiClient,
    RestPathExtractor(key): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    headers: HeaderMap,
    JsonBodyExtractor(SettingValueBody { value }): JsonBodyExtractor<SettingValueBody>,
) -> JsonResult<ChangeOrCuts> {
    if value.is_empty() {
        return Err(Problem::invalid_field("value", "it is empty; to restore the default, use DELETE"));
    }
    set(client, &headers, key, value, dry_run).await
}

/// Reset a setting to its default.
#[utoipa::path(delete, path = "/api/v1/settings/{key}", params(("key" = String, Path), DryRun, ("If-Match" = Option<String>, Header, description = "The `ETag` from an earlier read. If the setting has changed since, the response is 412")), responses((status = 200, body = ChangeOrCuts)))]
pub(super) async fn delete_setting(
    client: ApiClient,
    RestPathExtractor(key): RestPathExtractor<String>,
    DryRun { dry_run }: DryRun,
    headers: HeaderMap,
) -> JsonResult<ChangeOrCuts> {
    set(client, &headers, key, String::new(), dry_run).await
}

async fn set(
    client: ApiClient,
    headers: &HeaderMap,
    key: String,
    value: String,
    dry_run: bool,
) -> JsonResult<ChangeOrCuts> {
    let changed = || {
        let text = "the setting no longer matches `If-Match`; read it again";
        Problem::new(StatusCode::PRECONDITION_FAILED, text)
    };
    let mut before = None;
    if headers.contains_key(header::IF_MATCH) {
        let setting = find(&client, &key).await?;
        let tag = etags::tag(&serde_json::to_vec(&setting).expect("views have string keys"));
        if !etags::header_matches(headers, header::IF_MATCH, &tag) {
            return Err(changed());
        }
        before = Some(setting.value);
    }
    if dry_run {
        let message = v1::RehearseSettingRequest { key, value, limit: 0 };
        return Ok(Json(client.api.rehearse_setting(client.caller, message).await?.into()));
    }
    let is_conditional = before.is_some();
    let message = v1::SetSettingRequest { key, value, before };
    match client.api.set_setting(client.caller, message).await {
        // A concurrent request changed the setting.
        Err(status) if is_conditional && status.code() == ErrorCode::FailedPrecondition => Err(changed()),
        answer => Ok(Json(ChangeOrCuts::Changed(answer?.into()))),
    }
}
