//! Topic maps, which map a common topic to a per-device topic.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{List, TopicMap, TopicMapChange};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::JsonResult;
use super::api_client::{ApiClient, TenantParameter};
use super::guard::DryRun;
use super::response::{JsonBodyExtractor, RestQueryExtractor};

/// List a tenant's topic maps.
#[utoipa::path(get, path = AdminAction::ListTopicMaps.path(), params(TenantParameter), responses((status = 200, body = List<TopicMap>)))]
pub(super) async fn topic_maps(ApiClient { api, caller, tenant }: ApiClient) -> JsonResult<List<TopicMap>> {
    let found = api.list_topic_maps(caller, v1::ListTopicMapsRequest { tenant }).await?;
    Ok(Json(List::new(found.revision, found.maps)))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTopicMap {
    /// The common topic filter that clients use, such as `v1/devices/me/#`.
    theirs: String,
    /// The per-device topic filter, such as `devices/${device}/#`.
    ours: String,
}

/// Create or replace the map of a common topic filter.
#[utoipa::path(put, path = AdminAction::SetTopicMap.path(), params(TenantParameter, DryRun), request_body = NewTopicMap, responses((status = 200, body = TopicMapChange)))]
pub(super) async fn set_topic_map(
    ApiClient { api, caller, tenant }: ApiClient,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(NewTopicMap { theirs, ours }): JsonBodyExtractor<NewTopicMap>,
) -> JsonResult<TopicMapChange> {
    let message = v1::SetTopicMapRequest { map: Some(v1::TopicMap { tenant, theirs, ours }), dry_run };
    Ok(Json(TopicMapChange::new(dry_run, &api.set_topic_map(caller, message).await?)))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TopicMapQuery {
    /// The common topic filter.
    theirs: String,
}

/// Delete a topic map.
#[utoipa::path(delete, path = AdminAction::DeleteTopicMap.path(), params(TenantParameter, TopicMapQuery, DryRun), responses((status = 200, body = TopicMapChange)))]
pub(super) async fn delete_topic_map(
    ApiClient { api, caller, tenant }: ApiClient,
    DryRun { dry_run }: DryRun,
    RestQueryExtractor(TopicMapQuery { theirs }): RestQueryExtractor<TopicMapQuery>,
) -> JsonResult<TopicMapChange> {
    let map = Some(v1::TopicMap { tenant, theirs, ours: String::new() });
    let response = api.delete_topic_map(caller, v1::SetTopicMapRequest { map, dry_run }).await?;
    Ok(Json(TopicMapChange::new(dry_run, &response)))
}
