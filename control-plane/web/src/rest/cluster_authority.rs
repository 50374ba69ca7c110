//! Renewal of the cluster authority.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::ClusterAuthority;
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::JsonResult;
use super::api_client::ApiClient;
use super::response::JsonBodyExtractor;

/// Show the cluster authority, and the nodes and administrators that still need the previous one.
#[utoipa::path(get, path = AdminAction::ShowClusterAuthority.path(), responses((status = 200, body = ClusterAuthority)))]
pub(super) async fn cluster_authority(
    ApiClient { api, caller, .. }: ApiClient,
) -> JsonResult<ClusterAuthority> {
    Ok(Json(api.show_cluster_authority(caller, v1::ShowClusterAuthorityRequest {}).await?.into()))
}

/// An empty object.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterAuthorityRenewal {}

/// Create a cluster authority with new keys. The previous one works until it is retired, and until then a repeat changes nothing.
#[utoipa::path(post, path = AdminAction::RenewClusterAuthority.path(), request_body = ClusterAuthorityRenewal, responses((status = 200, body = ClusterAuthority)))]
pub(super) async fn renew_cluster_authority(
    ApiClient { api, caller, .. }: ApiClient,
    _: JsonBodyExtractor<ClusterAuthorityRenewal>,
) -> JsonResult<ClusterAuthority> {
    Ok(Json(api.renew_cluster_authority(caller, v1::RenewClusterAuthorityRequest {}).await?.into()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterAuthorityRetirement {
    /// Lock out the broker nodes and administrators that still need the previous authority, instead of failing.
    #[serde(default)]
    force: bool,
}

/// Stop trusting the previous cluster authority. Devices that trust only its root can no longer connect.
#[utoipa::path(post, path = AdminAction::RetireClusterAuthority.path(), request_body = ClusterAuthorityRetirement, responses((status = 200, body = ClusterAuthority)))]
pub(super) async fn retire_cluster_authority(
    ApiClient { api, caller, .. }: ApiClient,
    JsonBodyExtractor(ClusterAuthorityRetirement { force }): JsonBodyExtractor<ClusterAuthorityRetirement>,
) -> JsonResult<ClusterAuthority> {
    Ok(Json(api.retire_cluster_authority(caller, v1::RetireClusterAuthorityRequest { force }).await?.into()))
}
