//! Retained messages.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{RetainedDeleted, RetainedList, RetainedMessage, non_empty};
use revoq_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::JsonResult;
use super::api_client::{ApiClient, TenantParameter};
use super::guard::DryRun;
use super::response::{BoundedU32, RestQueryExtractor};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RetainedQuery {
    /// A topic filter, such as `site/#`.
    filter: String,
    /// The `next` value of the previous response.
    #[serde(default)]
    cursor: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PageSize {
    /// The page size. 0 selects the default, 100.
    #[serde(default)]
    #[param(value_type = u32, maximum = 1000)]
    limit: BoundedU32<1000>,
}

/// List retained messages, ordered by topic. Pages before the last may be short or empty.
#[utoipa::path(get, path = AdminAction::ListRetained.path(), params(TenantParameter, RetainedQuery, PageSize), responses((status = 200, body = RetainedList)))]
pub(super) async fn retained(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(RetainedQuery { filter, cursor }): RestQueryExtractor<RetainedQuery>,
    RestQueryExtractor(PageSize { limit }): RestQueryExtractor<PageSize>,
) -> JsonResult<RetainedList> {
    let message = v1::ListRetainedRequest {
        tenant: tenant.clone(),
        filter,
        after: cursor,
        page_size: limit.0,
        payload_bytes_max: 0,
    };
    let v1::ListRetainedResponse { messages, next, time_ms } = api.list_retained(caller, message).await?;
    let items = messages.into_iter().map(|message| RetainedMessage::new(tenant.clone(), message, time_ms));
    Ok(Json(RetainedList { next: non_empty(next), items: items.collect() }))
}

#[derive(Serialize, ToSchema)]
pub(super) struct RetainedBatchDeleted {
    #[serde(flatten)]
    deleted: RetainedDeleted,
    /// The `cursor` of the next request, or null if no topics remain.
    next: Option<String>,
}

/// Delete at most 10,000 retained messages. Repeat the request until `next` is null.
#[utoipa::path(delete, path = AdminAction::DeleteRetained.path(), params(TenantParameter, RetainedQuery, DryRun), responses((status = 200, body = RetainedBatchDeleted)))]
pub(super) async fn delete_retained(
    ApiClient { api, caller, tenant }: ApiClient,
    DryRun { dry_run }: DryRun,
    RestQueryExtractor(RetainedQuery { filter, cursor }): RestQueryExtractor<RetainedQuery>,
) -> JsonResult<RetainedBatchDeleted> {
    let message = v1::DeleteRetainedRequest { tenant, filter, after: cursor, dry_run };
    let v1::DeleteRetainedResponse { messages, bytes, next } = api.delete_retained(caller, message).await?;
    let next = non_empty(next);
    Ok(Json(RetainedBatchDeleted { deleted: RetainedDeleted { dry_run, messages, bytes }, next }))
}
