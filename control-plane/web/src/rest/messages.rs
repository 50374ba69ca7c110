//! Follows and publishes MQTT messages.

use std::time::Duration;

use axum::Json;
use axum::response::Response;
use axum::response::sse::{Event, KeepAlive};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use revoq_api::view::{
    FollowedMessage, PublishedMessage, RateLimitedMessages, UnfollowedNodes, UserProperty,
};
use revoq_api::{AdminAction, ApiError};
use revoq_credentials::settings::duration;
use revoq_proto::v1;
use revoq_proto::v1::follow_request::Of;
use revoq_proto::v1::follow_update::Update;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use super::api_client::{ApiClient, TenantParameter};
use super::map_entries::MapEntries;
use super::response::{LargeJsonBodyExtractor, RestQueryExtractor, event_stream, json_event};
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
    /// Only a message with QoS 1 is queued for an offline device.
    #[serde(default)]
    #[schema(maximum = 1)]
    qos: u32,
    #[serde(default)]
    retain: bool,
    /// How long to wait for a reply, such as `10s`: at most 5 minutes. A number means seconds.
    #[serde(default, deserialize_with = "wait_ms")]
    #[schema(value_type = Option<String>, example = "10s")]
    wait: u64,
    /// The topic of the reply. With `wait`, it defaults to `TOPIC/reply`.
    response_topic: Option<String>,
    /// The data that an MQTT 5 device copies to its reply, as text. With `wait`, it defaults to a random value.
    correlation_data: Option<String>,
    /// The correlation data in base64, instead of `correlation_data`.
    correlation_data_base64: Option<String>,
    /// The number of seconds after which the message is discarded if it is still queued or retained.
    message_expiry_interval: Option<u32>,
    /// Whether to mark the payload as UTF-8.
    #[serde(default, deserialize_with = "indicator")]
    payload_format_indicator: bool,
    /// The MQTT 5 Content Type, such as `application/json`.
    content_type: Option<String>,
    user_properties: Option<UserProperties>,
    /// If present, it must match the query parameter `tenant`, which selects the tenant.
    tenant: Option<String>,
}

/// MQTT 5 User Properties. Only a list keeps their order.
#[derive(Deserialize, ToSchema)]
#[serde(untagged, expecting = "expected an object of strings, or a list of objects with name and value")]
pub(super) enum UserProperties {
    List(Vec<UserProperty>),
    #[schema(value_type = BTreeMap<String, String>)]
    Object(MapEntries),
}

impl UserProperties {
    fn into_wire(self) -> Vec<v1::UserProperty> {
        let pairs: Vec<_> = match self {
            UserProperties::List(list) => list.into_iter().map(|of| (of.name, of.value)).collect(),
            UserProperties::Object(MapEntries(pairs)) => pairs,
        };
        pairs.into_iter().map(|(name, value)| v1::UserProperty { name, value }).collect()
    }
}

fn wait_ms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let text = match Value::deserialize(deserializer)? {
        Value::Null => return Ok(0),
        Value::String(text) => text,
        other => other.to_string(),
    };
    let wait = match text.parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).map_err(D::Error::custom)?,
        Err(_) => duration::parse(&text).map_err(D::Error::custom)?,
    };
    Ok(u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX))
}

/// MQTT defines the indicator as 0 or 1.
fn indicator<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    let value = Value::deserialize(deserializer)?;
    let number = value.as_u64().filter(|number| *number <= 1).map(|number| number == 1);
    value.as_bool().or(number).ok_or_else(|| D::Error::custom("must be true or false"))
}

/// Returns the value of `field`, or of its variant in base64.
fn bytes(field: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Vec<u8>>, ApiError> {
    match (text, base64) {
        (text, None) => Ok(text.map(String::into_bytes)),
        (None, Some(base64)) => match BASE64_STANDARD.decode(&base64) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) => Err(ApiError::invalid(&format!("{field}_base64"), base64, error.to_string())),
        },
        (Some(text), Some(_)) => {
            Err(ApiError::invalid(field, text, format!("specify either {field} or {field}_base64")))
        }
    }
}

impl NewMessage {
    fn into_request(self, tenant: String) -> Result<v1::PublishMessageRequest, ApiError> {
        let correlation_data =
            bytes("correlation_data", self.correlation_data, self.correlation_data_base64)?;
        let properties = v1::MessageProperties {
            message_expiry_interval: self.message_expiry_interval,
            payload_format_indicator: self.payload_format_indicator,
            content_type: self.content_type,
            response_topic: self.response_topic,
            correlation_data: correlation_data.map(Into::into),
            user_properties: self.user_properties.map_or_default(UserProperties::into_wire),
        };
        Ok(v1::PublishMessageRequest {
            tenant,
            topic: self.topic,
            payload: bytes("payload", self.payload, self.payload_base64)?.unwrap_or_default().into(),
            qos: self.qos,
            retain: self.retain,
            properties: Some(properties),
            wait_ms: self.wait,
        })
    }
}

/// Publish a message as a client of the tenant would, and optionally wait for the reply.
///
/// The status is 200 whenever the message was published, so check `outcome`.
#[utoipa::path(post, path = AdminAction::PublishMessage.path(), params(TenantParameter), request_body = NewMessage,
    responses((status = 200, body = PublishedMessage)))]
pub(super) async fn publish(
    ApiClient { api, caller, tenant }: ApiClient,
    LargeJsonBodyExtractor(message): LargeJsonBodyExtractor<NewMessage>,
) -> JsonResult<PublishedMessage> {
    if message.tenant.as_ref().is_some_and(|named| *named != tenant) {
        return Err(Problem::invalid_field(
            "tenant",
            "nothing was published; put the tenant in the query string",
        ));
    }
    Ok(Json(api.publish_message(caller, message.into_request(tenant)?).await?.into()))
}
