//! The subscriptions of webhooks, on which those of [bridges](crate::bridge) build.
//!
//! A webhook is the only member of the shared subscription `$share/webhook-REVISION/FILTER`. It has no session
//! row, so no client can claim it and it never expires. Its queue is stored among the ordinary filters, so the
//! log itself matches messages against it. Clients that use the same share name form an unrelated group.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use revoq_credentials::bridge::BridgeRule;

use crate::bridge::{self, BridgeProgress, BridgeRules};
use crate::set_aside::{Refusal, SetAsideRemoval};
use crate::{Position, QueueRef};

/// Identifies a webhook or a bridge.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct WebhookId {
    /// The name of the tenant.
    #[n(0)]
    pub tenant: String,
    /// The credential revision that created the webhook.
    #[n(1)]
    pub revision: u64,
}

const SHARE_PREFIX: &str = "$share/webhook-";

impl WebhookId {
    pub(crate) fn shared_filter(&self, filter: &str) -> String {
        format!("{SHARE_PREFIX}{}/{filter}", self.revision)
    }
}

/// Whether an announced filter, or a stored one, belongs to a webhook or a bridge.
#[must_use]
pub fn is_webhook_filter(filter: &[u8]) -> bool {
    filter.starts_with(SHARE_PREFIX.as_bytes()) || filter.starts_with(bridge::SHARE_PREFIX.as_bytes())
}

/// Splits a filter or its shape after the prefix of a webhook or a bridge, which is empty for a session.
pub(crate) fn split_prefix(filter: &str) -> (&str, &str) {
    let name = is_webhook_filter(filter.as_bytes()).then(|| filter.match_indices('/').nth(1)).flatten();
    filter.split_at(name.map_or(0, |(end, _)| end + 1))
}

/// The filters of a bridge with these rules: that of its queue, and others with the same prefix.
pub(crate) fn bridge_filters(queue_filter: &str, rules: &[BridgeRule]) -> BTreeSet<String> {
    let (prefix, _) = split_prefix(queue_filter);
    let outbound = rules.iter().filter(|rule| rule.is_outbound());
    outbound.map(|rule| format!("{prefix}{}", rule.local_filter())).chain([queue_filter.to_owned()]).collect()
}

/// A command of the leader. Each is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum WebhookCommand {
    /// Subscribes a webhook to a topic filter.
    #[n(0)]
    Subscribe(#[n(0)] WebhookId, #[n(1)] String),
    /// Records that every broker node knows the filters that were subscribed to up to this position.
    #[n(1)]
    Confirm(#[n(0)] Position),
    /// Records progress, and releases the finished messages.
    #[n(2)]
    Report(#[n(0)] Vec<(WebhookId, WebhookProgress)>),
    /// Ends a subscription and discards its backlog.
    #[n(3)]
    Unsubscribe(#[n(0)] WebhookId),
    /// Subscribes a bridge, or replaces its rules. The number in the first command becomes its loop mark.
    #[n(4)]
    SubscribeBridge(#[n(0)] WebhookId, #[n(1)] u32, #[n(2)] Vec<BridgeRule>),
    /// From any replica: copies refused messages. Needs [`may_set_aside`](crate::query::webhooks::may_set_aside), as
    /// does the next command.
    #[n(5)]
    SetAside(#[n(0)] WebhookId, #[n(1)] Vec<Refusal>),
    /// From any replica: resends or discards messages that are set aside.
    #[n(6)]
    RemoveSetAside(#[n(0)] WebhookId, #[n(1)] SetAsideRemoval),
}

impl WebhookCommand {
    /// Discards up to 1,000 of the oldest messages, through the one at `until`. Any replica may propose this: it
    /// counts as older than every other report, so it leaves the totals unchanged.
    #[must_use]
    pub fn discard(id: WebhookId, until: Position) -> WebhookCommand {
        WebhookCommand::Report(vec![(id, WebhookProgress { until, ..WebhookProgress::default() })])
    }
}

/// The stored subscription of a webhook.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct WebhookSubscription {
    /// The webhook.
    #[n(0)]
    pub id: WebhookId,
    /// The whole filter of the shared subscription.
    #[n(1)]
    pub filter: String,
    /// The position of the subscription, which is the number of both its queue and its cursor.
    #[n(2)]
    pub queue: Position,
    /// The latest report.
    #[n(3)]
    pub progress: WebhookProgress,
    /// Present for a bridge.
    #[n(4)]
    pub rules: Option<BridgeRules>,
}

impl WebhookSubscription {
    /// Returns the subscription's queue.
    #[must_use]
    pub fn queue_ref(&self) -> QueueRef<'_> {
        QueueRef { tenant: &self.id.tenant, number: self.queue }
    }

    /// Whether these rules of a bridge are in force.
    #[must_use]
    pub fn has_rules(&self, rules: &[BridgeRule]) -> bool {
        self.rules.as_ref().is_some_and(|stored| stored.current == rules)
    }
}

/// The totals of a webhook. Times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct WebhookProgress {
    /// The number of requests, which orders the reports.
    #[n(0)]
    pub requests: u64,
    /// All messages up to this position are finished.
    #[n(1)]
    pub until: Position,
    /// The number of messages that the receiver accepted.
    #[n(2)]
    pub delivered: u64,
    /// The number of messages that the receiver rejected.
    #[n(3)]
    pub skipped: u64,
    /// When the receiver last accepted a message.
    #[n(4)]
    pub delivered_at: Option<u64>,
    /// The time and the cause of the last failure or skipped message.
    #[n(5)]
    pub last_error: Option<(u64, String)>,
    /// When the current series of failures began.
    #[n(6)]
    pub failing_since: Option<u64>,
    /// When the failed request is repeated.
    #[n(7)]
    pub retry_at: Option<u64>,
    /// Present for a bridge.
    #[n(8)]
    pub bridge: Option<BridgeProgress>,
}
