//! The result of publishing a message, and its reply.
use base64::prelude::{BASE64_STANDARD, Engine as _};
use revoq_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::printable;
use super::retained::text;

/// The result of publishing a message as an administrator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct PublishedMessage {
    /// Whether the topic has a subscriber.
    pub has_subscribers: bool,
    /// The outcome for the message.
    pub outcome: PublishOutcome,
    /// The reply, if the outcome is `replied`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reply: Option<MessageReply>,
}

/// The outcome of publishing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PublishOutcome {
    /// The topic has a connected subscriber, and the request did not wait.
    Sent,
    /// A reply arrived.
    Replied,
    /// The message is queued for an offline client.
    Queued,
    /// Nobody receives the message, unless it is retained.
    NoSubscribers,
    /// The topic has a connected subscriber, but no reply arrived in time.
    TimedOut,
}

/// The reply to a published message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct MessageReply {
    /// The response topic.
    pub topic: String,
    /// The payload, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// Any other payload, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// Whether the payload was cut at 256 KiB, or user properties beyond 64 KiB were omitted.
    pub truncated: bool,
    /// The MQTT 5 Content Type.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The MQTT 5 Correlation Data, if it is UTF-8. A reply from MQTT 3.1.1 has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_data: Option<String>,
    /// Any other Correlation Data, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_data_base64: Option<String>,
    /// The MQTT 5 User Properties, in order.
    pub user_properties: Vec<UserProperty>,
}

/// An MQTT 5 User Property.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserProperty {
    /// The name, which can occur more than once.
    pub name: String,
    /// The value.
    pub value: String,
}

impl From<v1::PublishMessageResponse> for PublishedMessage {
    fn from(wire: v1::PublishMessageResponse) -> PublishedMessage {
        let outcome = match wire.outcome() {
            v1::PublishOutcome::Replied => PublishOutcome::Replied,
            v1::PublishOutcome::Queued => PublishOutcome::Queued,
            v1::PublishOutcome::NoSubscribers => PublishOutcome::NoSubscribers,
            v1::PublishOutcome::TimedOut => PublishOutcome::TimedOut,
            v1::PublishOutcome::Sent | v1::PublishOutcome::Unspecified => PublishOutcome::Sent,
        };
        let has_subscribers = outcome != PublishOutcome::NoSubscribers;
        PublishedMessage { has_subscribers, outcome, reply: wire.reply.map(Into::into) }
    }
}

impl From<v1::MessageReply> for MessageReply {
    fn from(v1::MessageReply { topic, payload, properties, truncated }: v1::MessageReply) -> MessageReply {
        let properties = properties.unwrap_or_default();
        let (payload, payload_base64) = text_or_base64(&payload, truncated);
        let (correlation_data, correlation_data_base64) =
            properties.correlation_data.map_or_default(|data| text_or_base64(&data, false));
        let user_properties = properties.user_properties.into_iter();
        MessageReply {
            topic,
            payload,
            payload_base64,
            truncated,
            content_type: properties.content_type,
            correlation_data,
            correlation_data_base64,
            user_properties: user_properties
                .map(|of| UserProperty { name: of.name, value: of.value })
                .collect(),
        }
    }
}

fn text_or_base64(bytes: &[u8], is_truncated: bool) -> (Option<String>, Option<String>) {
    match text(bytes, is_truncated) {
        Some(text) => (Some(text.to_owned()), None),
        None => (None, Some(BASE64_STANDARD.encode(bytes))),
    }
}

impl PublishOutcome {
    /// Returns a summary without a trailing newline.
    #[must_use]
    pub fn summary(self) -> &'static str {
        match self {
            PublishOutcome::Sent | PublishOutcome::Replied => "published",
            PublishOutcome::Queued => "published; it is queued for an offline client",
            PublishOutcome::NoSubscribers => "published; the topic has no subscribers",
            PublishOutcome::TimedOut => "published; no reply arrived in time",
        }
    }
}

impl MessageReply {
    /// Formats the payload for a terminal.
    #[must_use]
    pub fn text(&self) -> String {
        match &self.payload_base64 {
            Some(base64) => format!("base64: {base64}\n"),
            None => {
                self.payload.iter().flat_map(|text| text.lines()).map(|line| printable(line) + "\n").collect()
            }
        }
    }
}
