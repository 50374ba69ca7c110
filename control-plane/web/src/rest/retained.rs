//! Retained messages.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{RetainedDeleted, RetainedList, non_empty};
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
        ..Default::default()
    };
    Ok(Json(RetainedList::new(&tenant, api.list_retained(caller, message).await?)))
}

#[derive(Serialize, ToSchema)]
pub(super) struct RetainedBatchDeleted {
    #[serde(flatten)]
    deleted: RetainedDeleted,
    /// The `cursor` of the next request, or null if no topics remain.
    next: Option<String>,
}

impl RetainedBatchDeleted {
    fn new(dry_run: bool, batch: v1::DeleteRetainedResponse) -> RetainedBatchDeleted {
        let v1::DeleteRetainedResponse { messages, bytes, next, unrecorded } = batch;
        RetainedBatchDeleted {
            deleted: RetainedDeleted { dry_run, messages, bytes, unrecorded },
            next: non_empty(next),
        }
    }
}

/// Delete at most 10,000 retained messages. Repeat the request until `next` is null.
#[utoipa::path(delete, path = AdminAction::DeleteRetained.path(), params(TenantParameter, RetainedQuery, DryRun), responses((status = 200, body = RetainedBatchDeleted)))]
pub(super) async fn delete_retained(
    ApiClient { api, caller, tenant }: ApiClient,
    DryRun { dry_run }: DryRun,
    RestQueryExtractor(RetainedQuery { filter, cursor }): RestQueryExtractor<RetainedQuery>,
) -> JsonResult<RetainedBatchDeleted> {
    let message = v1::DeleteRetainedRequest { tenant, filter, after: cursor, dry_run, ..Default::default() };
    Ok(Json(RetainedBatchDeleted::new(dry_run, api.delete_retained(caller, message).await?)))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct PublisherQuery {
    /// Selects the messages of this device. Give exactly one of `device`, `fingerprint`, `jti` and `unrecorded`.
    #[serde(default)]
    device: String,
    /// Selects the messages of the credential with this fingerprint.
    #[serde(default)]
    fingerprint: String,
    /// The name of the issuer of `jti`.
    #[serde(default)]
    jwt_issuer: String,
    /// Selects the messages of the JWT with this ID.
    #[serde(default)]
    jti: String,
    /// Selects the messages without a recorded publisher.
    #[serde(default)]
    unrecorded: bool,
    /// A topic filter. The default is all topics, including those that start with `$`.
    #[serde(default)]
    filter: String,
    /// The `next` value of the previous response.
    #[serde(default)]
    cursor: String,
}

/// List the retained messages of one device or credential. Pages before the last may be short or empty.
#[utoipa::path(get, path = "/api/v1/retained/by-publisher", params(TenantParameter, PublisherQuery, PageSize), responses((status = 200, body = RetainedList)))]
pub(super) async fn retained_by_publisher(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(query): RestQueryExtractor<PublisherQuery>,
    RestQueryExtractor(PageSize { limit }): RestQueryExtractor<PageSize>,
) -> JsonResult<RetainedList> {
    let PublisherQuery { device, fingerprint, jwt_issuer, jti, unrecorded, filter, cursor } = query;
    let message = v1::ListRetainedRequest {
        tenant: tenant.clone(),
        filter,
        after: cursor,
        page_size: limit.0,
        payload_bytes_max: 0,
        publisher: Some(v1::PublisherSelector { device, fingerprint, jwt_issuer, jti, unrecorded }),
    };
    Ok(Json(RetainedList::new(&tenant, api.list_retained(caller, message).await?)))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SkipQuery {
    /// Leave the messages that have no recorded publisher. Otherwise the request fails if it finds one.
    #[serde(default)]
    skip_unrecorded: bool,
}

/// Delete at most 10,000 retained messages of one device or credential. Repeat the request until `next` is null.
#[utoipa::path(delete, path = "/api/v1/retained/by-publisher", params(TenantParameter, PublisherQuery, SkipQuery, DryRun), responses((status = 200, body = RetainedBatchDeleted)))]
pub(super) async fn delete_retained_by_publisher(
    ApiClient { api, caller, tenant }: ApiClient,
    DryRun { dry_run }: DryRun,
    RestQueryExtractor(query): RestQueryExtractor<PublisherQuery>,
    RestQueryExtractor(SkipQuery { skip_unrecorded }): RestQueryExtractor<SkipQuery>,
) -> JsonResult<RetainedBatchDeleted> {
    let PublisherQuery { device, fingerprint, jwt_issuer, jti, unrecorded, filter, cursor } = query;
    let publisher = Some(v1::PublisherSelector { device, fingerprint, jwt_issuer, jti, unrecorded });
    let message =
        v1::DeleteRetainedRequest { tenant, filter, after: cursor, dry_run, publisher, skip_unrecorded };
    let deleted = api.delete_retained(caller, message).await?;
    Ok(Json(RetainedBatchDeleted::new(dry_run, deleted)))
}
