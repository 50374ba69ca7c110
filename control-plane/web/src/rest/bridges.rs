//! Bridges, which exchange messages with other MQTT brokers.

use axum::Json;
use revoq_api::AdminAction;
use revoq_api::view::{Bridge, BridgeRule, CommittedChange, List, SkippedWebhookMessages, WebhookBacklog};
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::api_client::{ApiClient, TenantParameter};
use super::response::{Created, JsonBodyExtractor, RestPathExtractor, RestQueryExtractor};
use super::texts::NameText;
use super::webhooks::SkipParameters;
use super::{JsonResult, Problem};

/// List a tenant's bridges, with their status.
#[utoipa::path(get, path = AdminAction::ListBridges.path(), params(TenantParameter), responses((status = 200, body = List<Bridge>)))]
pub(super) async fn bridges(ApiClient { api, caller, tenant }: ApiClient) -> JsonResult<List<Bridge>> {
    let found = api.list_bridges(caller, v1::ListBridgesRequest { tenant }).await?;
    Ok(Json(List::new(found.revision, found.bridges)))
}

/// Show a bridge, with its backlog and its last error.
#[utoipa::path(get, path = AdminAction::ShowBridge.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = Bridge)))]
pub(super) async fn bridge(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<Bridge> {
    Ok(Json(api.show_bridge(caller, v1::BridgeName { tenant, name }).await?.into()))
}

/// A new bridge needs `name`, `url` and `rules`. In an update, absent fields keep their values, and an empty
/// string removes `username`, `password`, `certificate`, `ca`, `alpn` or `state_topic`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct BridgeSettings {
    name: Option<NameText>,
    /// `mqtt://HOST[:PORT]` or `mqtts://HOST[:PORT]`. The setting `outbound_allow` must allow its address.
    url: Option<String>,
    /// Replaces all rules.
    rules: Option<Vec<BridgeRule>>,
    /// The device that publishes inbound messages. Defaults to `bridge-NAME`.
    device: Option<String>,
    /// `3.1.1` or `5`, which is the default.
    protocol: Option<String>,
    client_id: Option<String>,
    username: Option<String>,
    /// Must be given again when `url` changes.
    password: Option<String>,
    /// The client certificate and its intermediates, in PEM.
    certificate: Option<String>,
    /// Its unencrypted private key, in PEM.
    key: Option<String>,
    /// The CA certificates that verify the peer, in PEM.
    ca: Option<String>,
    /// Start a new session at the peer with each connection.
    clean_session: Option<bool>,
    /// Keep the RETAIN flag of outbound messages, which is the default.
    retain: Option<bool>,
    /// The maximum number of outbound messages per second, or 0 for no limit.
    rate: Option<u32>,
    /// The protocol to request in the TLS handshake.
    alpn: Option<String>,
    /// The topic at the peer that has `1` while the bridge is connected, and otherwise `0`.
    state_topic: Option<String>,
    /// The outbound messages that wait for the next connection: `all`, which is the default, `qos1` or `none`.
    offline_queue: Option<String>,
}

impl BridgeSettings {
    fn into_request(self, tenant: &str, name: String) -> Result<v1::ConfigureBridgeRequest, Problem> {
        if self.name.is_some_and(|NameText(given)| given != name) {
            return Err(Problem::invalid_field("name", "omit it, because a bridge cannot be renamed"));
        }
        if self.rules.as_ref().is_some_and(Vec::is_empty) {
            return Err(Problem::invalid_field("rules", "give at least one rule"));
        }
        let options = v1::BridgeOptions {
            clean_session: self.clean_session,
            retain: self.retain,
            rate: self.rate,
            alpn: self.alpn,
            state_topic: self.state_topic,
            offline_queue: self.offline_queue,
        };
        Ok(v1::ConfigureBridgeRequest {
            tenant: tenant.to_owned(),
            name,
            url: self.url,
            rules: self.rules.into_iter().flatten().map(Into::into).collect(),
            device: self.device,
            protocol: self.protocol,
            client_id: self.client_id,
            username: self.username,
            password: self.password,
            certificate: self.certificate,
            key: self.key,
            ca: self.ca,
            options: Some(options),
        })
    }
}

/// Create a bridge. It queues outbound messages until it can reach the peer.
#[utoipa::path(post, path = AdminAction::CreateBridge.path(), params(TenantParameter), request_body = BridgeSettings, responses((status = 201, body = CommittedChange)))]
pub(super) async fn create_bridge(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(mut settings): JsonBodyExtractor<BridgeSettings>,
) -> Result<Created<CommittedChange>, Problem> {
    let name = settings.name.take().map_or_default(|NameText(name)| name);
    let message = settings.into_request(&tenant, name)?;
    Ok(Created(api.create_bridge(caller, message).await?.into()))
}

/// Update a bridge. It keeps its backlog, and reconnects at once.
#[utoipa::path(post, path = AdminAction::UpdateBridge.path(), params(("name" = inline(NameText), Path), TenantParameter), request_body = BridgeSettings, responses((status = 200, body = CommittedChange)))]
pub(super) async fn update_bridge(
    RestPathExtractor(name): RestPathExtractor<String>,
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(settings): JsonBodyExtractor<BridgeSettings>,
) -> JsonResult<CommittedChange> {
    let message = settings.into_request(&tenant, name)?;
    Ok(Json(api.update_bridge(caller, message).await?.into()))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct BridgeDeletion {
    /// Discard the backlog. Required if there is one, or if the bridge has inbound rules and is not active.
    #[serde(default)]
    force: bool,
}

/// Delete a bridge. Its device remains.
#[utoipa::path(delete, path = AdminAction::DeleteBridge.path(), params(("name" = inline(NameText), Path), BridgeDeletion, TenantParameter), responses((status = 200, body = CommittedChange)))]
pub(super) async fn delete_bridge(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    RestQueryExtractor(BridgeDeletion { force }): RestQueryExtractor<BridgeDeletion>,
) -> JsonResult<CommittedChange> {
    Ok(Json(api.delete_bridge(caller, v1::DeleteBridgeRequest { tenant, name, force }).await?.into()))
}

/// List the oldest outbound messages that a bridge has not delivered.
#[utoipa::path(get, path = AdminAction::ListBridgeBacklog.path(), params(("name" = inline(NameText), Path), TenantParameter), responses((status = 200, body = WebhookBacklog)))]
pub(super) async fn bridge_backlog(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
) -> JsonResult<WebhookBacklog> {
    Ok(Json(api.list_bridge_backlog(caller, v1::BridgeName { tenant, name }).await?.into()))
}

/// Discard the oldest outbound messages of a bridge, and reconnect at once.
#[utoipa::path(delete, path = AdminAction::SkipBridgeMessages.path(), params(("name" = inline(NameText), Path), SkipParameters, TenantParameter), responses((status = 200, body = SkippedWebhookMessages)))]
pub(super) async fn skip_bridge_messages(
    ApiClient { api, caller, tenant }: ApiClient,
    RestPathExtractor(name): RestPathExtractor<String>,
    RestQueryExtractor(SkipParameters { through }): RestQueryExtractor<SkipParameters>,
) -> JsonResult<SkippedWebhookMessages> {
    let skipped =
        api.skip_bridge_messages(caller, v1::SkipWebhookMessagesRequest { tenant, name, through }).await?;
    Ok(Json(SkippedWebhookMessages { count: skipped.count }))
}
