//! The key-encryption key and the shared secrets.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{ClusterKeys, CommittedChange};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::JsonResult;
use super::api_client::ApiClient;
use super::response::JsonBodyExtractor;

/// Show which key-encryption keys and shared secrets each replica has, without revealing them.
#[utoipa::path(get, path = AdminAction::ShowKeys.path(), responses((status = 200, body = ClusterKeys)))]
pub(super) async fn keys(ApiClient { api, caller, .. }: ApiClient) -> JsonResult<ClusterKeys> {
    Ok(Json(api.show_keys(caller, v1::ShowKeysRequest {}).await?.into()))
}

/// An empty object.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyRotation {}

/// Replace the key-encryption key. All credentials keep their state.
#[utoipa::path(post, path = AdminAction::RotateKey.path(), request_body = KeyRotation, responses((status = 200, body = CommittedChange)))]
pub(super) async fn rotate_key(
    ApiClient { api, caller, .. }: ApiClient,
    _: JsonBodyExtractor<KeyRotation>,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.rotate_key(caller, v1::RotateKeyRequest {}).await?.into()))
}
