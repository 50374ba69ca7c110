//! Webhooks, which send messages and events to HTTP endpoints.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{
    CommittedChange, List, SkippedWebhookMessages, Webhook, WebhookBacklog, WebhookChange,
};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::api_client::{ApiClient, TenantParameter};
use super::response::{Created, JsonBodyExtractor, RestPathExtractor, RestQueryExtractor};
use super::texts::NameText;
use super::{JsonResult, Problem};

/// List a tenant's webhooks, with their status.
#[utoipa::path(get, path = AdminAction::ListWebhooks.path(), params(TenantParameter), responses((status = 200, body = List<Webhook>)))]
pub(super) async fn webhooks(ApiClient { api, caller, tenant }: ApiClient) -> JsonResult<List<Webhook>> {
    let found = api.list_webhooks(caller, v1::ListWebhooksRequest { tenant }).await?;
    Ok(Json(List::new(found.revision, found.webhooks)))
}

/// Show a webhook, with its backlog and its last error.
#[utoipa::path(get, path = AdminAction::ShowWebhook.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = Webhook)))]
pub(super) async fn webhook(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<Webhook> {
    Ok(Json(api.show_webhook(caller, v1::WebhookName { tenant, name }).await?.into()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewWebhook {
    name: NameText,
    /// The topic filter, such as `sensors/#` or `$revoq/events/#`.
    filter: String,
    /// The setting `outbound_allow` must allow its address.
    url: String,
    /// `whsec_` and 24 to 64 bytes in base64. By default, a secret is generated and returned.
    secret: Option<String>,
    /// The `Authorization` header of each request, such as `Bearer TOKEN`. It is never returned.
    authorization: Option<String>,
    /// The maximum number of messages in one request. Defaults to 500.
    #[schema(minimum = 1, maximum = 1000)]
    batch_size: Option<u32>,
}

/// Create a webhook. It receives the matching messages that are published after the response.
#[utoipa::path(post, path = AdminAction::CreateWebhook.path(), params(TenantParameter), request_body = NewWebhook, responses((status = 201, body = WebhookChange)))]
pub(super) async fn create_webhook(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(new): JsonBodyExtractor<NewWebhook>,
) -> Result<Created<WebhookChange>, Problem> {
    let NewWebhook { name: NameText(name), filter, url, secret, authorization, batch_size } = new;
    let message = v1::CreateWebhookRequest { tenant, name, filter, url, secret, batch_size, authorization };
    Ok(Created(api.create_webhook(caller, message).await?.into()))
}

/// Absent fields keep their values.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WebhookUpdate {
    url: Option<String>,
    /// `whsec_` and 24 to 64 bytes in base64.
    secret: Option<String>,
    /// The new `Authorization` header. An empty string removes it. If the webhook has one, a URL with another
    /// scheme, host or port needs this field.
    authorization: Option<String>,
    /// Generate and return a new secret.
    #[serde(default)]
    rotate_secret: bool,
    #[schema(minimum = 1, maximum = 1000)]
    batch_size: Option<u32>,
}

/// Update a webhook. It keeps its backlog, and repeats a failed request at once.
#[utoipa::path(post, path = AdminAction::UpdateWebhook.path(), params(("name" = inline(NameText), Path), TenantParameter), request_body = WebhookUpdate, responses((status = 200, body = WebhookChange)))]
pub(super) async fn update_webhook(
    RestPathExtractor(name): RestPathExtractor<String>,
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(update): JsonBodyExtractor<WebhookUpdate>,
) -> JsonResult<WebhookChange> {
    let WebhookUpdate { url, secret, rotate_secret, authorization, batch_size } = update;
    let message =
        v1::UpdateWebhookRequest { tenant, name, url, secret, rotate_secret, batch_size, authorization };
    Ok(Json(api.update_webhook(caller, message).await?.into()))
}

/// Delete a webhook and discard its backlog.
#[utoipa::path(delete, path = AdminAction::DeleteWebhook.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = CommittedChange)))]
pub(super) async fn delete_webhook(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.delete_webhook(caller, v1::WebhookName { tenant, name }).await?.into()))
}

/// List the oldest messages that a webhook has not delivered.
#[utoipa::path(get, path = AdminAction::ListWebhookBacklog.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = WebhookBacklog)))]
pub(super) async fn webhook_backlog(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<WebhookBacklog> {
    Ok(Json(api.list_webhook_backlog(caller, v1::WebhookName { tenant, name }).await?.into()))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SkipParameters {
    /// The ID of the last message to discard.
    pub(super) through: String,
}

/// Discard the oldest messages of a webhook, and repeat a failed request at once.
#[utoipa::path(delete, path = AdminAction::SkipWebhookMessages.path(), params(("name" = inline(NameText), Path), SkipParameters, TenantParameter), responses((status = 200, body = SkippedWebhookMessages)))]
pub(super) async fn skip_webhook_messages(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    RestQueryExtractor(SkipParameters { through }): RestQueryExtractor<SkipParameters>,
) -> JsonResult<SkippedWebhookMessages> {
    let skipped =
        api.skip_webhook_messages(caller, v1::SkipWebhookMessagesRequest { tenant, name, through }).await?;
    Ok(Json(SkippedWebhookMessages { count: skipped.count }))
}
