//! Webhooks and their status.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::forwarding::{QueueStatus, queue_status};
use super::retained::{base64, first_bytes};
use super::{Tabular, Timestamp, fields, from_wire, non_empty};

/// Sends the messages that match a topic filter to an HTTP endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Webhook {
    /// The tenant.
    pub tenant: String,
    /// The name of the webhook.
    pub name: String,
    /// The topic filter.
    pub filter: String,
    /// Only administrators receive the path and the query, which may contain a token.
    pub url: String,
    /// Whether requests carry an `Authorization` header.
    pub has_authorization: bool,
    /// The maximum number of messages in one request.
    pub batch_size: u32,
    /// The state and the counts.
    #[serde(flatten)]
    pub queue: QueueStatus,
}

impl From<v1::Webhook> for Webhook {
    fn from(wire: v1::Webhook) -> Webhook {
        let queue = queue_status!(wire);
        from_wire!(wire => Webhook { tenant, name, filter, url, batch_size, has_authorization; queue, })
    }
}

impl Tabular for Webhook {
    const COLUMNS: &'static [&'static str] = &[
        "name",
        "state",
        "filter",
        "backlog",
        "delivered",
        "skipped",
        "set_aside",
        "dropped",
        "last_error_time",
        "last_error",
    ];

    fn fields(&self) -> Vec<(&'static str, String)> {
        [fields!(self: name, tenant, filter, url, has_authorization, batch_size), self.queue.fields()]
            .concat()
    }
}

/// The result of creating or updating a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct WebhookChange {
    /// The revision of the change.
    pub revision: u64,
    /// The signing secret, if the request generated one. It cannot be shown again.
    pub secret: Option<String>,
    /// Problems that did not prevent the change.
    pub warnings: Vec<String>,
}

impl From<v1::WebhookChange> for WebhookChange {
    fn from(wire: v1::WebhookChange) -> WebhookChange {
        from_wire!(wire => WebhookChange { revision, warnings; secret: non_empty(wire.secret), })
    }
}

/// The oldest messages that a webhook has not delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct WebhookBacklog {
    /// The messages, oldest first.
    pub items: Vec<WebhookMessage>,
    /// Whether later messages are queued too.
    pub has_more: bool,
}

impl From<v1::WebhookBacklog> for WebhookBacklog {
    fn from(wire: v1::WebhookBacklog) -> WebhookBacklog {
        WebhookBacklog { items: wire.messages.into_iter().map(Into::into).collect(), has_more: wire.has_more }
    }
}

/// A message that is queued for a webhook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct WebhookMessage {
    /// The ID that the receiver sees.
    pub id: String,
    /// When the cluster received the message.
    pub published: Timestamp,
    /// The topic.
    pub topic: String,
    /// The size of the whole payload, in bytes.
    pub size: u64,
    /// The first MiB of the payload, in base64.
    #[serde(serialize_with = "base64")]
    #[schema(value_type = String)]
    pub payload: Vec<u8>,
}

impl From<v1::WebhookMessage> for WebhookMessage {
    fn from(wire: v1::WebhookMessage) -> WebhookMessage {
        from_wire!(wire => WebhookMessage {
            id, topic, size;
            published: wire.published_ms.into(),
            payload: wire.payload.into(),
        })
    }
}

impl Tabular for WebhookMessage {
    const COLUMNS: &'static [&'static str] = &["id", "published", "topic", "size", "payload"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let mut all: Vec<_> = fields!(self: id, published, topic, size);
        all.push(("payload", first_bytes(&self.payload, self.size)));
        all
    }
}

/// The result of skipping messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SkippedWebhookMessages {
    /// The number of discarded messages.
    pub count: u64,
}
