//! The usage of tenants.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{UsageList, non_empty};
use revoq_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::JsonResult;
use super::api_client::ApiClient;
use super::response::{BoundedU32, PageCursor, RestQueryExtractor};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct UsageQuery {
    /// The page size. 0 selects the default, 100.
    #[serde(default)]
    #[param(value_type = u32, maximum = 1000)]
    limit: BoundedU32<1000>,
    /// The `next` value of the previous page.
    #[serde(default)]
    #[param(value_type = String, pattern = "^([0-9a-f]{2}){0,1024}$")]
    cursor: PageCursor,
}

#[derive(Serialize, ToSchema)]
pub(super) struct UsagePage {
    #[serde(flatten)]
    list: UsageList,
    /// The `cursor` of the next page, or null on the last page.
    next: Option<String>,
}

/// List the usage and the quotas of tenants, ordered by name.
#[utoipa::path(get, path = AdminAction::ListUsage.path(), params(UsageQuery), responses((status = 200, body = UsagePage)))]
pub(super) async fn usage(
    ApiClient { api, caller, .. }: ApiClient,
    RestQueryExtractor(UsageQuery { limit, cursor }): RestQueryExtractor<UsageQuery>,
) -> JsonResult<UsagePage> {
    let request = v1::ListUsageRequest { page_size: limit.0, page_token: cursor.0, ..Default::default() };
    let page = api.list_usage(caller, request).await?;
    let items = page.tenants.into_iter().map(Into::into).collect();
    let list = UsageList { revision: page.revision, items, missing: page.missing };
    Ok(Json(UsagePage { list, next: non_empty(page.next_page_token) }))
}
