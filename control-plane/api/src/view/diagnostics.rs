//! The diagnosis of one client, and the lists that show which clients need attention.
use std::collections::BTreeMap;

use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::persistent_sessions::subscriptions_text;
use super::queues::size;
use super::{
    Device, PersistentSession, Session, Subscription, Tabular, Timestamp, fields, from_wire, non_empty,
    plural, time_span,
};

/// The reasons why a client is offline or in trouble, with its recent history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Diagnosis`")]
pub struct Diagnosis {
    #[serde(flatten)]
    pub client: ClientName,
    pub time: Timestamp,
    pub is_connected: bool,
    pub status: String,
    pub problems: Vec<ClientProblem>,
    /// The newest connections.
    pub connections: Vec<ClientConnection>,
    pub connections_count: u64,
    pub persistent_sessions: Vec<PersistentSession>,
    pub last_disconnect: Option<LastDisconnect>,
    pub history: Vec<ClientEvent>,
    pub recent: ClientCounters,
    pub total: ClientCounters,
    pub findings: Vec<Finding>,
    pub limits: Vec<String>,
    /// Broker nodes that did not respond.
    pub missing: Vec<String>,
    /// Whether the message log did not respond.
    pub is_log_missing: bool,
    #[serde(flatten)]
    pub typed_cause: TypedCause,
}

impl From<v1::Diagnosis> for Diagnosis {
    fn from(wire: v1::Diagnosis) -> Diagnosis {
        let sessions = wire.persistent_sessions.into_iter();
        let time_ms = wire.time_ms;
        from_wire!(wire => Diagnosis {
            is_connected, status, connections_count, limits, missing, is_log_missing;
            client: wire.client.unwrap_or_default().into(),
            typed_cause: wire.typed_cause.into(),
            time: time_ms.into(),
            problems: convert(wire.problems),
            connections: convert(wire.connections),
            persistent_sessions: sessions.map(|session| PersistentSession::new(session, time_ms)).collect(),
            last_disconnect: wire.last_disconnect.map(LastDisconnect::from),
            history: convert(wire.history),
            recent: wire.recent.unwrap_or_default().into(),
            total: wire.total.unwrap_or_default().into(),
            findings: convert(wire.findings),
        })
    }
}

/// A cause as data, for programs. The manual's page on causes lists the codes and their fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Cause`")]
pub struct TypedCause {
    pub code: Option<String>,
    pub fields: BTreeMap<String, String>,
}

impl From<Option<v1::Cause>> for TypedCause {
    fn from(wire: Option<v1::Cause>) -> TypedCause {
        wire.map_or_default(|v1::Cause { code, fields }| TypedCause { code: Some(code), fields })
    }
}

/// A device, or the client ID of an anonymous client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::ClientName`")]
pub struct ClientName {
    pub tenant: String,
    pub device: Option<String>,
    pub client_id: Option<String>,
}

impl From<v1::ClientName> for ClientName {
    fn from(wire: v1::ClientName) -> ClientName {
        ClientName {
            tenant: wire.tenant,
            device: non_empty(wire.device),
            client_id: non_empty(wire.client_id),
        }
    }
}

impl ClientName {
    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: tenant, [device], [client_id])
    }
}

/// A problem and its remedy, as sentences.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::ClientProblem`")]
pub struct ClientProblem {
    pub cause: String,
    pub next_step: String,
    #[serde(flatten)]
    pub typed_cause: TypedCause,
}

impl From<v1::ClientProblem> for ClientProblem {
    fn from(wire: v1::ClientProblem) -> ClientProblem {
        ClientProblem { cause: wire.cause, next_step: wire.next_step, typed_cause: wire.typed_cause.into() }
    }
}

impl Tabular for ClientProblem {
    const COLUMNS: &'static [&'static str] = &["cause", "next_step"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: cause, next_step)
    }
}

/// A live session with its traffic. `activity` is null if the connection did not respond in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::ClientConnection`")]
pub struct ClientConnection {
    #[serde(flatten)]
    pub session: Session,
    pub activity: Option<ConnectionActivity>,
    pub last_received: Timestamp,
    pub published: u64,
    pub delivered: u64,
    pub bytes: u64,
}

/// The subscriptions of a connection, and its queue on the broker node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::SessionActivity`")]
pub struct ConnectionActivity {
    pub subscriptions: Vec<Subscription>,
    pub subscriptions_count: u64,
    pub queued: u64,
    pub dropped: u64,
    pub is_persistent: bool,
}

impl From<v1::ClientConnection> for ClientConnection {
    fn from(wire: v1::ClientConnection) -> ClientConnection {
        let mut session = wire.session.unwrap_or_default();
        let total = wire.total.unwrap_or_default();
        let activity = session.activity.take().map(|activity| {
            from_wire!(activity => ConnectionActivity {
                subscriptions_count, queued, dropped, is_persistent;
                subscriptions: convert(activity.subscriptions),
            })
        });
        from_wire!(total => ClientConnection {
            published, delivered, bytes;
            session: session.into(),
            activity,
            last_received: wire.last_received_ms.into(),
        })
    }
}

impl From<v1::session_activity::Subscription> for Subscription {
    fn from(wire: v1::session_activity::Subscription) -> Subscription {
        Subscription { filter: wire.filter, qos: wire.qos }
    }
}

impl Tabular for ClientConnection {
    const COLUMNS: &'static [&'static str] = &["client_id", "connected", "traffic"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let Session { client_id, connected, node_name, address, protocol, transport, .. } = &self.session;
        let connected = format!("{connected} to {node_name} from {address} (MQTT {protocol}, {transport})");
        let traffic =
            format!("{} published, {} delivered, {}", self.published, self.delivered, size(self.bytes));
        let mut fields = fields! { self:
            "client_id" => client_id, "connected" => connected, last_received, "traffic" => traffic,
        };
        match &self.activity {
            Some(activity) => fields.extend([
                ("subscriptions", subscriptions_text(&activity.subscriptions, activity.subscriptions_count)),
                ("queue", format!("{} queued, {} dropped", activity.queued, activity.dropped)),
            ]),
            None => fields.push(("subscriptions", "unknown: the connection did not respond".to_owned())),
        }
        fields
    }
}

/// The end of a client's latest connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::LastDisconnect`")]
pub struct LastDisconnect {
    pub time: Timestamp,
    pub reason: String,
    pub detail: Option<String>,
    #[serde(flatten)]
    pub typed_cause: TypedCause,
}

impl From<v1::LastDisconnect> for LastDisconnect {
    fn from(wire: v1::LastDisconnect) -> LastDisconnect {
        LastDisconnect {
            time: wire.time_ms.into(),
            reason: wire.reason,
            detail: non_empty(wire.detail),
            typed_cause: wire.typed_cause.into(),
        }
    }
}

impl Tabular for LastDisconnect {
    const COLUMNS: &'static [&'static str] = &["time", "reason", "detail"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        fields!(self: time, reason, [detail])
    }
}

/// An event in a client's history. Repeats are one event, with the client ID, address and node of the latest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::ClientEvent`")]
pub struct ClientEvent {
    /// `disconnected`, `refused`, `denied`, `dropped`, `throttled` or `stalled`.
    pub kind: String,
    pub reason: Option<String>,
    pub detail: Option<String>,
    pub topic: Option<String>,
    pub count: u64,
    pub first: Timestamp,
    pub last: Timestamp,
    pub client_id: Option<String>,
    pub address: Option<String>,
    pub node_name: Option<String>,
    pub duration_ms: Option<u64>,
    #[serde(flatten)]
    pub typed_cause: TypedCause,
}

impl From<v1::ClientEvent> for ClientEvent {
    fn from(wire: v1::ClientEvent) -> ClientEvent {
        from_wire!(wire => ClientEvent {
                    kind, count;
        typed_cause: wire.typed_cause.into(),
                    reason: non_empty(wire.reason),
                    detail: non_empty(wire.detail),
                    topic: non_empty(wire.topic),
                    first: wire.first_ms.into(),
                    last: wire.last_ms.into(),
                    client_id: non_empty(wire.client_id),
                    address: non_empty(wire.address),
                    node_name: non_empty(wire.node_name),
                    duration_ms: (wire.duration_ms != 0).then_some(wire.duration_ms),
                })
    }
}

impl Tabular for ClientEvent {
    const COLUMNS: &'static [&'static str] = &["last", "count", "event"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let parts = [
            Some(self.kind.clone()),
            self.reason.as_ref().map(|reason| format!(": {reason}")),
            self.topic.as_ref().map(|topic| format!(" {topic}")),
            self.detail.as_ref().map(|detail| format!(" ({detail})")),
            self.duration_ms.map(|ms| format!(" after {}", time_span(ms))),
            self.client_id.as_ref().map(|client_id| format!(", as {client_id}")),
            self.address.as_ref().map(|address| format!(", from {address}")),
            self.node_name.as_ref().map(|node| format!(", on {node}")),
            (self.count > 1).then(|| format!(", first at {}", self.first)),
        ];
        fields!(self: last, count, "event" => parts.into_iter().flatten().collect::<String>())
    }
}

/// The counters of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::ClientCounters`")]
pub struct ClientCounters {
    pub published: u64,
    pub delivered: u64,
    pub bytes: u64,
    pub connects: u64,
    pub refusals: u64,
    pub denials: u64,
    pub dropped: u64,
    pub takeovers: u64,
    pub short_connections: u64,
}

impl From<v1::ClientCounters> for ClientCounters {
    fn from(wire: v1::ClientCounters) -> ClientCounters {
        from_wire!(wire => ClientCounters {
            published, delivered, bytes, connects, refusals, denials, dropped, takeovers, short_connections;
        })
    }
}

impl ClientCounters {
    /// Lists the counters that are not zero.
    #[must_use]
    pub fn summary(&self) -> String {
        let counted = |count: u64, noun: &str| (count > 0).then(|| plural(count, noun));
        let parts = [
            counted(self.published, "published message"),
            counted(self.delivered, "delivered message"),
            counted(self.dropped, "dropped message"),
            (self.bytes > 0).then(|| size(self.bytes)),
            counted(self.connects, "connect"),
            counted(self.refusals, "refusal"),
            counted(self.denials, "denial"),
            counted(self.takeovers, "takeover"),
            counted(self.short_connections, "short connection"),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

/// Devices with their presence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::ListPresenceResponse`")]
pub struct PresenceList {
    pub revision: u64,
    pub missing: Vec<String>,
    pub is_log_missing: bool,
    pub items: Vec<DevicePresence>,
}

/// A device, and whether it is connected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::DevicePresence`")]
pub struct DevicePresence {
    #[serde(flatten)]
    pub device: Device,
    /// `online`, `offline` or `never`.
    pub presence: String,
    pub last_disconnect: Option<LastDisconnect>,
}

impl PresenceList {
    /// Appends a page, and returns the token of the next page, if any. The revision is that of the first page.
    pub fn append(&mut self, page: v1::ListPresenceResponse) -> Option<String> {
        if self.revision == 0 {
            self.revision = page.revision;
        }
        self.missing.extend(page.missing);
        self.missing.sort();
        self.missing.dedup();
        self.is_log_missing |= page.is_log_missing;
        self.items.extend(page.devices.into_iter().map(|wire| DevicePresence {
            device: wire.device.unwrap_or_default().into(),
            presence: wire.presence,
            last_disconnect: wire.last_disconnect.map(LastDisconnect::from),
        }));
        non_empty(page.next_page_token)
    }
}

impl Tabular for DevicePresence {
    const COLUMNS: &'static [&'static str] =
        &["name", "state", "certificates", "labels", "created", "presence", "offline_since", "reason"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let mut fields = self.device.fields();
        fields.push(("presence", self.presence.clone()));
        if let Some(last) = &self.last_disconnect {
            fields.extend([("offline_since", last.time.to_string()), ("reason", last.reason.clone())]);
        }
        fields
    }
}

/// The clients with the highest value of a counter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::ListTopClientsResponse`")]
pub struct TopClientList {
    pub missing: Vec<String>,
    pub items: Vec<TopClient>,
}

/// A client with its counters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::TopClient`")]
pub struct TopClient {
    #[serde(flatten)]
    pub client: ClientName,
    pub connections: u64,
    pub counters: ClientCounters,
}

impl From<v1::ListTopClientsResponse> for TopClientList {
    fn from(wire: v1::ListTopClientsResponse) -> TopClientList {
        let items = wire.clients.into_iter().map(|top| TopClient {
            client: top.client.unwrap_or_default().into(),
            connections: top.connections,
            counters: top.counters.unwrap_or_default().into(),
        });
        TopClientList { missing: wire.missing, items: items.collect() }
    }
}

impl Tabular for TopClient {
    const COLUMNS: &'static [&'static str] = &[
        "tenant",
        "device",
        "client_id",
        "connections",
        "published",
        "delivered",
        "bytes",
        "connects",
        "refusals",
        "denials",
    ];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let counters = &self.counters;
        let counters = fields!(counters: published, delivered, bytes, connects, refusals, denials);
        [self.client.fields(), fields!(self: connections), counters].concat()
    }
}

/// The sessions that would receive a message on a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::ListSubscribersResponse`")]
pub struct SubscriberList {
    pub has_more: bool,
    pub missing: Vec<String>,
    pub is_log_missing: bool,
    pub items: Vec<Subscriber>,
}

/// A session with its matching subscriptions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Subscriber`")]
pub struct Subscriber {
    pub device: Option<String>,
    pub client_id: String,
    /// Null if the client is offline.
    pub node_name: Option<String>,
    pub subscriptions: Vec<Subscription>,
}

impl From<v1::ListSubscribersResponse> for SubscriberList {
    fn from(wire: v1::ListSubscribersResponse) -> SubscriberList {
        let items = wire.subscribers.into_iter().map(|subscriber| Subscriber {
            device: non_empty(subscriber.device),
            client_id: subscriber.client_id,
            node_name: non_empty(subscriber.node_name),
            subscriptions: convert(subscriber.subscriptions),
        });
        from_wire!(wire => SubscriberList { has_more, missing, is_log_missing; items: items.collect(), })
    }
}

impl Tabular for Subscriber {
    const COLUMNS: &'static [&'static str] = &["client_id", "device", "node_name", "subscriptions"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let mut fields = fields! { self:
            client_id, [device], "node_name" => self.node_name.as_deref().unwrap_or("(offline)"),
        };
        // The matching subscription may be absent for a client with very many.
        if !self.subscriptions.is_empty() {
            fields.push(("subscriptions", subscriptions_text(&self.subscriptions, 0)));
        }
        fields
    }
}

/// The findings of the last 24 hours, gravest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::ListFindingsResponse`")]
pub struct FindingList {
    pub has_more: bool,
    pub missing: Vec<String>,
    pub items: Vec<Finding>,
}

impl From<v1::ListFindingsResponse> for FindingList {
    fn from(wire: v1::ListFindingsResponse) -> FindingList {
        FindingList { has_more: wire.has_more, missing: wire.missing, items: convert(wire.findings) }
    }
}

/// Suspicious behavior of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "documented on `v1::Finding`")]
pub struct Finding {
    #[serde(flatten)]
    pub client: ClientName,
    /// `unrecorded_certificate`, `cloned_credential`, `client_id_conflict`, `flapping` or `policy_denials`.
    pub kind: String,
    pub evidence: String,
    pub next_step: String,
    pub first: Timestamp,
    pub last: Timestamp,
    pub suspend_command: Option<String>,
    #[serde(flatten)]
    pub typed_cause: TypedCause,
}

impl From<v1::Finding> for Finding {
    fn from(wire: v1::Finding) -> Finding {
        from_wire!(wire => Finding {
                    kind, evidence, next_step;
        typed_cause: wire.typed_cause.into(),
                    client: wire.client.unwrap_or_default().into(),
                    first: wire.first_ms.into(),
                    last: wire.last_ms.into(),
                    suspend_command: non_empty(wire.suspend_command),
                })
    }
}

impl Tabular for Finding {
    const COLUMNS: &'static [&'static str] = &["kind", "tenant", "device", "client_id", "evidence"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let seen = format!("{} to {}", self.first, self.last);
        let rest = fields!(self: "seen" => seen, evidence, next_step, [suspend_command]);
        [fields!(self: kind), self.client.fields(), rest].concat()
    }
}

fn convert<W, T: From<W>>(wire: Vec<W>) -> Vec<T> {
    wire.into_iter().map(T::from).collect()
}
