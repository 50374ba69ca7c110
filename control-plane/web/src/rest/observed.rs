//! Cluster status, sessions, refusals, the audit log and administrators.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{
    Administrator, ArchiveStatus, AuditEntry, ClusterStatusView, List, Refusal, SessionList, non_empty,
};
use revoq_proto::v1;
use revoq_proto::v1::selector::Selector;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::JsonResult;
use super::api_client::ApiClient;
use super::response::{BoundedU32, LogPosition, Page, PageCursor, RestQueryExtractor};
use super::texts::{DeviceText, given};

/// Get the status of the cluster and its nodes.
#[utoipa::path(get, path = AdminAction::ShowCluster.path(), responses((status = 200, body = ClusterStatusView)))]
pub(super) async fn status(ApiClient { api, caller, .. }: ApiClient) -> JsonResult<ClusterStatusView> {
    let answer = api.show_cluster(caller.clone(), v1::ClusterStatusRequest {}).await?;
    let mut status = ClusterStatusView::from(answer);
    if caller.scope().is_none() {
        status.archive = ArchiveStatus::new(api.show_archive(caller, v1::ShowArchiveRequest {}).await?);
    }
    Ok(Json(status))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SessionsQuery {
    /// Only sessions with this client identifier.
    #[serde(default)]
    client_id: String,
    /// Only sessions of this device, instead of `client_id`. `tenant` then defaults to the tenant that the token is
    /// bound to, or else to `default`.
    #[serde(default, deserialize_with = "given")]
    #[param(inline)]
    device: Option<DeviceText>,
    /// The page size. 0 selects the default, 100.
    #[serde(default)]
    #[param(value_type = u32, maximum = 10000)]
    limit: BoundedU32<10000>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(value_type = String, pattern = "^([0-9a-f]{32})?$")]
    cursor: PageCursor,
}

/// One page of the live sessions.
#[derive(Serialize, ToSchema)]
pub(super) struct SessionPage {
    #[serde(flatten)]
    list: SessionList,
    /// The `cursor` of the next page, or null on the last page.
    next: Option<String>,
}

/// List connected clients.
#[utoipa::path(get, path = AdminAction::ListSessions.path(), params(SessionsQuery), responses((status = 200, body = SessionPage)))]
pub(super) async fn sessions(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(query): RestQueryExtractor<SessionsQuery>,
) -> JsonResult<SessionPage> {
    let SessionsQuery { client_id, device, limit, cursor: PageCursor(page_token) } = query;
    let tenant = non_empty(tenant).unwrap_or_else(|| caller.default_tenant().to_string());
    let device = device.map(|DeviceText(name)| Selector::Device(v1::DeviceName { tenant, name }));
    let selector = device.map(|device| v1::Selector { selector: Some(device) });
    let message = v1::ListSessionsRequest { selector, client_id, limit: limit.0, page_token };
    let page = api.list_sessions(caller, message).await?;
    Ok(Json(SessionPage { next: non_empty(page.next_page_token.clone()), list: page.into() }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RefusalsQuery {
    /// The maximum number of results per broker node. 0 selects the default, 20.
    #[serde(default)]
    #[param(value_type = u32, maximum = 500)]
    limit: BoundedU32<500>,
}

/// Refused clients.
#[derive(Serialize, ToSchema)]
#[schema(as = List_Refusal)]
pub(super) struct RefusalList {
    /// Always absent, because refusals are not replicated.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    /// The refusals, newest first.
    items: Vec<Refusal>,
    /// The broker nodes that did not respond, or whose older refusals exceed the 3 MiB of a response.
    missing: Vec<String>,
}

/// List refused clients with the cause, newest first.
#[utoipa::path(get, path = AdminAction::ListRefusals.path(), params(RefusalsQuery), responses((status = 200, body = RefusalList)))]
pub(super) async fn refusals(
    ApiClient { api, caller, .. }: ApiClient,
    RestQueryExtractor(RefusalsQuery { limit }): RestQueryExtractor<RefusalsQuery>,
) -> JsonResult<RefusalList> {
    let answer = api.list_refusals(caller, v1::ListRefusalsRequest { limit: limit.0 }).await?;
    let items = answer.refusals.into_iter().map(Refusal::from).collect();
    Ok(Json(RefusalList { revision: None, items, missing: answer.missing }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AuditQuery {
    /// Only entries about this tenant.
    #[serde(default)]
    #[param(pattern = "^([a-z0-9][a-z0-9._-]{0,63})?$")]
    tenant: String,
    /// The maximum number of results. 0 selects the default, 100.
    #[serde(default)]
    #[param(value_type = u32, maximum = 1000)]
    limit: BoundedU32<1000>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(value_type = u64)]
    cursor: LogPosition,
}

/// List audit log entries, oldest first.
#[utoipa::path(get, path = AdminAction::ListAudit.path(), params(AuditQuery), responses((status = 200, body = Page<AuditEntry>)))]
pub(super) async fn audit(
    ApiClient { api, caller, .. }: ApiClient,
    RestQueryExtractor(AuditQuery { tenant, limit, cursor: LogPosition(cursor) }): RestQueryExtractor<
        AuditQuery,
    >,
) -> JsonResult<Page<AuditEntry>> {
    let message = v1::ListAuditRequest { after: cursor, page_size: limit.0, tenant };
    let answer = api.list_audit(caller, message).await?;
    let next = if answer.until < answer.last { answer.until.to_string() } else { String::new() };
    Ok(Json(Page::new(answer.revision, answer.entries, next)))
}

/// List administrators and API tokens.
#[utoipa::path(get, path = AdminAction::ListAdministrators.path(), responses((status = 200, body = List<Administrator>)))]
pub(super) async fn administrators(
    ApiClient { api, caller, .. }: ApiClient,
) -> JsonResult<List<Administrator>> {
    let message = v1::ListAdministratorsRequest {};
    let answer = api.list_administrators(caller, message).await?;
    Ok(Json(List::new(answer.revision, answer.administrators)))
}
