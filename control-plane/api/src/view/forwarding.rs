//! The views that bridges and webhooks share: the status of a queue, and the messages that are set aside.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Tabular, Timestamp, WebhookMessage, fields};

/// The status of a webhook, or of a bridge and its outbound messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct QueueStatus {
    /// `active`, `failing`, `paused`, `pending` or `inactive`.
    pub state: String,
    /// Why the state is not `active`.
    pub reason: Option<String>,
    /// The number of queued messages.
    pub backlog: u64,
    /// The bytes that the backlog counts toward the tenant's quota.
    pub backlog_bytes: u64,
    /// When the oldest message of the backlog was queued.
    pub oldest: Timestamp,
    /// The number of messages that the receiver or peer accepted.
    pub delivered: u64,
    /// The number of messages that it refused, or that could not be sent to it.
    pub skipped: u64,
    /// The number of those that are stored, and can be resent.
    pub set_aside: u64,
    /// The number of those that were evicted, because too many were set aside.
    pub set_aside_evicted: u64,
    /// The number of messages that expired, or were evicted or discarded, before their delivery.
    pub dropped: u64,
    /// The number of messages that were not queued, because of a quota or low disk space.
    pub rejected: u64,
    /// When a message was last accepted.
    pub last_delivery: Timestamp,
    /// The cause of the last failure or skipped message.
    pub last_error: Option<String>,
    /// The time of `last_error`.
    pub last_error_time: Timestamp,
    /// When the current series of failures began.
    pub failing_since: Timestamp,
    /// When the next attempt is due.
    pub next_attempt: Timestamp,
}

/// Builds a [`QueueStatus`] from a `v1::Bridge` or a `v1::Webhook`.
macro_rules! queue_status {
    ($wire:ident) => {
        from_wire!($wire => QueueStatus {
            state, backlog, backlog_bytes, delivered, skipped, dropped, rejected, set_aside, set_aside_evicted;
            reason: non_empty($wire.reason),
            oldest: $wire.oldest_ms.into(),
            last_delivery: $wire.last_delivery_ms.into(),
            last_error: non_empty($wire.last_error),
            last_error_time: $wire.last_error_ms.into(),
            failing_since: $wire.failing_since_ms.into(),
            next_attempt: $wire.next_attempt_ms.into(),
        })
    };
}
pub(super) use queue_status;

impl QueueStatus {
    pub(super) fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: state, [reason], backlog, backlog_bytes, oldest, delivered, skipped, set_aside,
            set_aside_evicted, dropped, rejected, last_delivery, [last_error], last_error_time, failing_since,
            next_attempt)
    }
}

/// Messages that a peer or a receiver has refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SetAsideList {
    /// The messages, oldest first.
    pub items: Vec<SetAsideMessage>,
    /// Whether more follow. To list them, give the last ID as `after`.
    pub has_more: bool,
}

impl From<v1::SetAsideMessages> for SetAsideList {
    fn from(wire: v1::SetAsideMessages) -> SetAsideList {
        let convert = |v1::SetAsideMessage { message, reason }| SetAsideMessage {
            message: message.unwrap_or_default().into(),
            reason,
        };
        SetAsideList { items: wire.messages.into_iter().map(convert).collect(), has_more: wire.has_more }
    }
}

/// A message that a peer or a receiver has refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SetAsideMessage {
    /// The message.
    #[serde(flatten)]
    pub message: WebhookMessage,
    /// Why it was not delivered.
    pub reason: String,
}

impl Tabular for SetAsideMessage {
    const COLUMNS: &'static [&'static str] = &["id", "published", "topic", "size", "payload", "reason"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        [self.message.fields(), fields!(self: reason)].concat()
    }
}

/// The result of resending or discarding messages that were set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SetAsideChange {
    /// The number of messages.
    pub count: u64,
}
