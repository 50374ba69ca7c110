//! Webhooks and their status.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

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
    /// The maximum number of messages in one request.
    pub batch_size: u32,
    /// `active`, `failing`, `paused`, `pending` or `inactive`.
    pub state: String,
    /// Why the webhook is not active.
    pub reason: Option<String>,
    /// The number of queued messages.
    pub backlog: u64,
    /// The bytes that the backlog counts toward the tenant's quota.
    pub backlog_bytes: u64,
    /// When the oldest message of the backlog was queued.
    pub oldest: Timestamp,
    /// The number of messages that the receiver accepted.
    pub delivered: u64,
    /// The number of messages that the receiver rejected.
    pub skipped: u64,
    /// The number of messages that were evicted or expired before their delivery.
    pub dropped: u64,
    /// The number of messages that were not queued, because of a quota or low disk space.
    pub rejected: u64,
    /// When the receiver last accepted a message.
    pub last_delivery: Timestamp,
    /// The cause of the last failure or skipped message.
    pub last_error: Option<String>,
    /// The time of `last_error`.
    pub last_error_time: Timestamp,
    /// When the current series of failures began.
    pub failing_since: Timestamp,
    /// When the failed request is repeated.
    pub next_attempt: Timestamp,
}

impl From<v1::Webhook> for Webhook {
    fn from(wire: v1::Webhook) -> Webhook {
        from_wire!(wire => Webhook {
            tenant, name, filter, url, batch_size, state, backlog, backlog_bytes, delivered, skipped, dropped,
            rejected;
            reason: non_empty(wire.reason),
            oldest: wire.oldest_ms.into(),
            last_delivery: wire.last_delivery_ms.into(),
            last_error: non_empty(wire.last_error),
            last_error_time: wire.last_error_ms.into(),
            failing_since: wire.failing_since_ms.into(),
            next_attempt: wire.next_attempt_ms.into(),
        })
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
        "dropped",
        "last_error_time",
        "last_error",
    ];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: name, tenant, filter, url, batch_size, state, [reason], backlog, backlog_bytes, oldest,
            delivered, skipped, dropped, rejected, last_delivery, [last_error], last_error_time, failing_since,
            next_attempt)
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
