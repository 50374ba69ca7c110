//! Follows and publishes MQTT messages.

use std::time::Duration;

use axum::Json;
use axum::response::Response;
use axum::response::sse::{Event, KeepAlive};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use revoq_api::view::{FollowedMessage, PublishedMessage, RateLimitedMessages, UnfollowedNodes};
use revoq_api::{AdminAction, ApiError};
use revoq_proto::v1;
use revoq_proto::v1::follow_request::Of;
use revoq_proto::v1::follow_update::Update;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::api_client::{ApiClient, TenantParameter};
use super::response::{JsonBodyExtractor, RestQueryExtractor, event_stream, json_event};
use super::{JsonResult, Problem};

/// The keep-alive interval. It detects a disconnected follower, which frees its slot.
pub(super) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct FollowQuery {
    /// Follow all messages that this device publishes.
    device: Option<String>,
    /// Follow all messages that match this topic filter, such as `site/+/state`.
    filter: Option<String>,
}

impl FollowQuery {
    fn into_request(self, tenant: String) -> Result<v1::FollowRequest, ApiError> {
        let of = match (self.device, self.filter) {
            (Some(device), None) => Of::Device(device),
            (None, Some(filter)) => Of::Filter(filter),
            (device, _) => {
                let remedy = "specify either a device or a topic filter";
                return Err(ApiError::invalid("device", device.unwrap_or_default(), remedy));
            }
        };
        Ok(v1::FollowRequest { tenant, of: Some(of) })
    }
}

/// Stream the messages that clients publish, until you disconnect.
///
/// Each message is a `message` event. A `nodes` event comes first, and names the broker nodes whose clients
/// are not followed. A `left_out` event counts the messages dropped by the rate limit.
#[utoipa::path(get, path = AdminAction::Follow.path(), params(TenantParameter, FollowQuery),
    responses((status = 200, body = FollowedMessage, content_type = "text/event-stream")))]
pub(super) async fn follow(
    ApiClient { api, caller, tenant }: ApiClient,
    RestQueryExtractor(followed): RestQueryExtractor<FollowQuery>,
) -> Result<Response, Problem> {
    let updates = api.follow(caller, followed.into_request(tenant)?).await?;
    let keep_alive = KeepAlive::new().interval(KEEP_ALIVE_INTERVAL);
    Ok(event_stream(updates, keep_alive, |update| match update.update {
        Some(Update::Message(message)) => json_event("message", FollowedMessage::from(message)),
        Some(Update::LeftOut(messages)) => json_event("left_out", RateLimitedMessages { messages }),
        Some(Update::Nodes(nodes)) => json_event("nodes", UnfollowedNodes { missing: nodes.missing }),
        None => Event::default().comment(""),
    }))
}

/// A message to publish.
#[derive(Deserialize, ToSchema)]
pub(super) struct NewMessage {
    topic: String,
    /// The payload as text.
    payload: Option<String>,
    /// The payload in base64, instead of `payload`.
    payload_base64: Option<String>,
    #[serde(default)]
    #[schema(maximum = 1)]
    qos: u32,
    #[serde(default)]
    retain: bool,
    /// If present, it must match the query parameter `tenant`, which selects the tenant.
    tenant: Option<String>,
}

impl NewMessage {
    fn payload(&mut self) -> Result<Vec<u8>, ApiError> {
        match (self.payload.take(), self.payload_base64.take()) {
            (text, None) => Ok(text.unwrap_or_default().into()),
            (None, Some(base64)) => BASE64_STANDARD
                .decode(&base64)
                .map_err(|error| ApiError::invalid("payload_base64", base64, error.to_string())),
            (Some(text), Some(_)) => {
                Err(ApiError::invalid("payload", text, "specify either payload or payload_base64"))
            }
        }
    }
}

/// Publish a message as a client of the tenant would.
///
/// The response is sent once the message is accepted.
#[utoipa::path(post, path = AdminAction::Publish.path(), params(TenantParameter), request_body = NewMessage,
    responses((status = 200, body = PublishedMessage)))]
pub(super) async fn publish(
    ApiClient { api, caller, tenant }: ApiClient,
    JsonBodyExtractor(mut message): JsonBodyExtractor<NewMessage>,
) -> JsonResult<PublishedMessage> {
    if message.tenant.as_ref().is_some_and(|named| *named != tenant) {
        return Err(Problem::invalid_field(
            "tenant",
            "nothing was published; put the tenant in the query string",
        ));
    }
    let payload = message.payload()?.into();
    let NewMessage { topic, qos, retain, .. } = message;
    let request = v1::PublishRequest { tenant, topic, payload, qos, retain };
    Ok(Json(api.publish(caller, request).await?.into()))
}
