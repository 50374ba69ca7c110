//! The messages that the peer of a bridge or the receiver of a webhook has refused.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{SetAsideChange, SetAsideList};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::IntoParams;

use super::JsonResult;
use super::api_client::{ApiClient, TenantParameter};
use super::response::RestQueryExtractor;

#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(super) struct SetAsidePage {
    /// The bridge. Give either this or `webhook`.
    bridge: String,
    webhook: String,
    /// The ID of the message after which the list starts.
    after: String,
}

/// List the messages that a bridge or a webhook has set aside, with the reason for each.
#[utoipa::path(get, path = AdminAction::ListSetAside.path(), params(SetAsidePage, TenantParameter), responses((status = 200, body = SetAsideList)))]
pub(super) async fn set_aside(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(SetAsidePage { bridge, webhook, after }): RestQueryExtractor<SetAsidePage>,
) -> JsonResult<SetAsideList> {
    Ok(Json(
        api.list_set_aside(caller, v1::ListSetAsideRequest { tenant, bridge, webhook, after }).await?.into(),
    ))
}

#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(super) struct SetAsideSelection {
    /// The bridge. Give either this or `webhook`.
    bridge: String,
    webhook: String,
    /// The ID of one message. Give either this or `all=true`.
    id: String,
    all: bool,
}

impl SetAsideSelection {
    fn into_request(self, tenant: String) -> v1::SetAsideSelection {
        v1::SetAsideSelection {
            tenant,
            bridge: self.bridge,
            webhook: self.webhook,
            id: self.id,
            all: self.all,
        }
    }
}

/// Move messages that were set aside to the end of the backlog, where they get new IDs.
#[utoipa::path(post, path = AdminAction::ResendSetAside.path(), params(SetAsideSelection, TenantParameter), responses((status = 200, body = SetAsideChange)))]
pub(super) async fn resend_set_aside(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(selection): RestQueryExtractor<SetAsideSelection>,
) -> JsonResult<SetAsideChange> {
    Ok(Json(SetAsideChange {
        count: api.resend_set_aside(caller, selection.into_request(tenant)).await?.count,
    }))
}

/// Discard messages that were set aside.
#[utoipa::path(delete, path = AdminAction::DiscardSetAside.path(), params(SetAsideSelection, TenantParameter), responses((status = 200, body = SetAsideChange)))]
pub(super) async fn discard_set_aside(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(selection): RestQueryExtractor<SetAsideSelection>,
) -> JsonResult<SetAsideChange> {
    Ok(Json(SetAsideChange {
        count: api.discard_set_aside(caller, selection.into_request(tenant)).await?.count,
    }))
}
