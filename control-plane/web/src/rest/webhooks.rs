//! Webhooks, which send messages and events to HTTP endpoints.

use axum::Json;
use revoq_api::view::{CommittedChange, List, Webhook, WebhookChange};
use revoq_api::{AdminAction, Operations};
use revoq_credentials::Outcome;
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::ToSchema;

use super::api_client::{ApiClient, TenantParameter};
use super::post::{IdempotentPost, Made};
use super::response::RestPathExtractor;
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
    /// The maximum number of messages in one request. Defaults to 500.
    #[schema(minimum = 1, maximum = 1000)]
    batch_size: Option<u32>,
}

/// Create a webhook. It receives the matching messages that are published after the response.
#[utoipa::path(post, path = AdminAction::CreateWebhook.path(), params(TenantParameter), request_body = NewWebhook, responses((status = 201, body = Made<WebhookChange>)))]
pub(super) async fn create_webhook(
    IdempotentPost(client, new): IdempotentPost<NewWebhook>,
) -> Result<Made<WebhookChange>, Problem> {
    let NewWebhook { name: NameText(name), filter, url, secret, batch_size } = new;
    let message =
        v1::CreateWebhookRequest { tenant: client.tenant.clone(), name, filter, url, secret, batch_size };
    Ok(client.call(Operations::create_webhook, message, recall).await?.map(Into::into))
}

/// Absent fields keep their values.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WebhookUpdate {
    url: Option<String>,
    /// `whsec_` and 24 to 64 bytes in base64.
    secret: Option<String>,
    /// Generate and return a new secret.
    #[serde(default)]
    rotate_secret: bool,
    #[schema(minimum = 1, maximum = 1000)]
    batch_size: Option<u32>,
}

/// Update a webhook. It keeps its backlog, and repeats a failed request at once.
#[utoipa::path(post, path = AdminAction::UpdateWebhook.path(), params(("name" = inline(NameText), Path), TenantParameter), request_body = WebhookUpdate, responses((status = 200, body = Made<WebhookChange>)))]
pub(super) async fn update_webhook(
    RestPathExtractor(name): RestPathExtractor<String>,
    IdempotentPost(client, update): IdempotentPost<WebhookUpdate>,
) -> JsonResult<Made<WebhookChange>> {
    let (WebhookUpdate { url, secret, rotate_secret, batch_size }, tenant) = (update, client.tenant.clone());
    let message = v1::UpdateWebhookRequest { tenant, name, url, secret, rotate_secret, batch_size };
    Ok(Json(client.call(Operations::update_webhook, message, recall).await?.map(Into::into)))
}

/// Delete a webhook and discard its backlog.
#[utoipa::path(delete, path = AdminAction::DeleteWebhook.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = CommittedChange)))]
pub(super) async fn delete_webhook(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.delete_webhook(caller, v1::WebhookName { tenant, name }).await?.into()))
}

async fn recall(outcome: Outcome) -> Result<v1::WebhookChange, Problem> {
    Ok(v1::WebhookChange { revision: outcome.revision.0, ..Default::default() })
}
