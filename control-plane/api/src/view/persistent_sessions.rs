//! Persistent sessions.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Tabular, Timestamp, fields, non_empty, plural, printable, time_span};

/// A persistent session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct PersistentSession {
    /// The client identifier.
    pub client_id: String,
    /// The tenant.
    pub tenant: String,
    /// The device, or null for an anonymous client.
    pub device: Option<String>,
    /// The broker node that the client is connected to, or null if it is offline.
    pub node: Option<u64>,
    /// The name of that node.
    pub node_name: Option<String>,
    /// When the client went offline. Null while it is connected.
    pub away_since: Timestamp,
    /// When the session expires. Null if it never expires, or while the client is connected.
    pub ends: Timestamp,
    /// The subscriptions, truncated if there are many.
    pub subscriptions: Vec<Subscription>,
    /// The total number of subscriptions.
    pub subscriptions_count: u32,
    /// The number of queued messages.
    pub messages_waiting: u64,
    /// The size of the queued messages, in bytes.
    pub bytes_waiting: u64,
    /// More messages are queued than were counted.
    pub more_waiting: bool,
    /// When the oldest queued message was published.
    pub oldest: Timestamp,
    /// Why the messages are still queued.
    pub why: String,
    /// Messages evicted from the session's queues since the session subscribed.
    pub messages_evicted: u64,
    /// Messages that the session's queues have rejected since the session subscribed.
    pub messages_rejected: u64,
    /// The age of the oldest queued message when the session was read.
    #[serde(skip)]
    pub oldest_age_ms: u64,
}

/// A subscription of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct Subscription {
    pub filter: String,
    pub qos: u32,
}

impl PersistentSession {
    /// Converts a session that was read at `time_ms`.
    #[must_use]
    pub fn new(wire: v1::KeptSession, time_ms: u64) -> PersistentSession {
        let subscriptions = wire.subscriptions.into_iter();
        let is_connected = wire.node != 0;
        PersistentSession {
            client_id: wire.client_id,
            tenant: wire.tenant,
            device: non_empty(wire.device),
            node: is_connected.then_some(wire.node),
            node_name: is_connected.then_some(wire.node_name),
            away_since: wire.away_ms.into(),
            ends: wire.ends_ms.into(),
            subscriptions: subscriptions
                .map(|v1::kept_session::Subscription { filter, qos }| Subscription { filter, qos })
                .collect(),
            subscriptions_count: wire.subscriptions_count,
            messages_waiting: wire.messages,
            bytes_waiting: wire.bytes,
            more_waiting: wire.has_more,
            oldest: wire.oldest_ms.into(),
            why: wire.why,
            messages_evicted: wire.evicted,
            messages_rejected: wire.rejected,
            oldest_age_ms: time_ms.saturating_sub(wire.oldest_ms),
        }
    }

    /// Describes the session's client, escaped for a terminal.
    #[must_use]
    pub fn owner(&self) -> String {
        let PersistentSession { client_id, tenant, device, .. } = self;
        let client_id = printable(client_id);
        match device {
            Some(device) => format!("client {client_id} of device {tenant}/{device}"),
            None => format!("client {client_id} (tenant {tenant}, no credential)"),
        }
    }

    /// Whether its queues have lost messages to a quota.
    #[must_use]
    pub fn has_drops(&self) -> bool {
        self.messages_evicted > 0 || self.messages_rejected > 0
    }

    fn queued_text(&self) -> String {
        if self.messages_waiting == 0 {
            return "no messages".to_owned();
        }
        let counted =
            format!("{}, {}", plural(self.messages_waiting, "message"), plural(self.bytes_waiting, "byte"));
        if self.more_waiting { format!("more than {counted}") } else { counted }
    }
}

/// Lists subscriptions, and how many of `count` are omitted.
pub(super) fn subscriptions_text(subscriptions: &[Subscription], count: u64) -> String {
    let shown = subscriptions.iter().map(|of| format!("{} (QoS {})", of.filter, of.qos));
    let mut shown: Vec<String> = shown.collect();
    match count.saturating_sub(shown.len() as u64) {
        0 if shown.is_empty() => "none".to_owned(),
        0 => shown.join(", "),
        more => {
            shown.push(format!("and {more} more"));
            shown.join(", ")
        }
    }
}

impl Tabular for PersistentSession {
    const COLUMNS: &'static [&'static str] = &["client_id", "tenant", "device", "offline_since", "queued"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let is_offline = self.node.is_none();
        let ends = if is_offline && self.ends == Timestamp::default() {
            "never".to_owned()
        } else {
            self.ends.to_string()
        };
        let mut fields = fields! { self:
            client_id, tenant, [device],
            "connected to" => self.node_name.as_deref().unwrap_or_default(),
            "offline_since" => self.away_since,
            "session expires" => ends,
            "subscriptions" => subscriptions_text(&self.subscriptions, self.subscriptions_count.into()),
            "queued" => self.queued_text(),
        };
        if self.messages_waiting > 0 {
            fields.push(("oldest message", time_span(self.oldest_age_ms) + " ago"));
            fields.push(("queued because", self.why.clone()));
        }
        if self.has_drops() {
            let dropped = format!("{} evicted, {} rejected", self.messages_evicted, self.messages_rejected);
            fields.push(("dropped", dropped));
        }
        fields
    }
}

/// The result of purging a persistent session, or of its dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct SessionPurgeResult {
    /// Nothing was changed.
    pub dry_run: bool,
    /// The session before the purge.
    pub session: PersistentSession,
}

impl SessionPurgeResult {
    /// Returns a summary without a trailing newline.
    #[must_use]
    pub fn summary(&self) -> String {
        let owner = self.session.owner();
        let waiting = self.session.queued_text();
        let cut = self.session.node_name.as_ref();
        if self.dry_run {
            let cut = cut.map_or(String::new(), |node| format!("; its connection to {node} would be cut"));
            return format!("dry run: the session of {owner} would end, discarding {waiting}{cut}");
        }
        let cut = cut.map_or(String::new(), |node| format!("; its connection to {node} was cut"));
        format!("the session of {owner} has ended, discarding {waiting}{cut}")
    }
}
