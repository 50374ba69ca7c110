//! The largest queues, and the tenants' use of their quotas.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{QueueState, Reported, Tabular, fields, from_wire, non_empty};

/// The queues and tenants that hold the most bytes, largest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct QueueList {
    /// The queues.
    pub items: Vec<MessageQueueStats>,
    /// The tenants.
    pub tenants: Vec<TenantUsage>,
}

/// The queue of a topic filter, a shared subscription's member, or a subscription's retained messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct MessageQueueStats {
    /// The name of the tenant.
    pub tenant: String,
    /// The topic filter.
    pub filter: String,
    /// Whether the queue holds the retained messages for a new subscription.
    pub retained: bool,
    /// The number of sessions that read the queue.
    pub subscribers: u64,
    /// The client identifier of the only subscriber, or null.
    pub client_id: Option<String>,
    /// The device of the only subscriber, or null.
    pub device: Option<String>,
    /// `consuming`, `stalled` or `offline`: the worst state among the subscribers.
    #[schema(value_type = String)]
    pub state: Reported<QueueState>,
    /// The number of queued messages.
    pub messages: u64,
    /// The bytes charged for them.
    pub bytes: u64,
    /// Messages that were removed before delivery.
    pub evicted: u64,
    /// Messages that were not queued.
    pub rejected: u64,
}

/// A tenant's usage and the quotas in force, in bytes. The quotas are null until every node supports them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(missing_docs, reason = "the names are self-explanatory")]
pub struct TenantUsage {
    pub tenant: String,
    pub queued_bytes: u64,
    pub quota_queue_bytes: Option<u64>,
    pub retained_bytes: u64,
    pub quota_retained_bytes: Option<u64>,
}

impl From<v1::ListQueuesResponse> for QueueList {
    fn from(wire: v1::ListQueuesResponse) -> QueueList {
        let queue = |wire: v1::Queue| {
            from_wire!(wire => MessageQueueStats {
                tenant, filter, retained, subscribers, client_id, messages, bytes, evicted, rejected;
                device: non_empty(wire.device),
                state: wire.state.into(),
            })
        };
        let tenant = |wire: v1::TenantUsage| {
            from_wire!(wire => TenantUsage {
                tenant, queued_bytes, quota_queue_bytes, retained_bytes, quota_retained_bytes;
            })
        };
        QueueList {
            items: wire.queues.into_iter().map(queue).collect(),
            tenants: wire.tenants.into_iter().map(tenant).collect(),
        }
    }
}

impl Tabular for MessageQueueStats {
    const COLUMNS: &'static [&'static str] =
        &["tenant", "filter", "subscriber", "state", "messages", "size", "evicted", "rejected"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let subscriber = match (&self.client_id, &self.device) {
            (Some(client_id), Some(device)) => format!("{client_id} of {device}"),
            (Some(client_id), None) => client_id.clone(),
            (None, _) => format!("{} sessions", self.subscribers),
        };
        let filter = if self.retained { format!("{} (retained)", self.filter) } else { self.filter.clone() };
        fields! { self:
            tenant,
            "filter" => filter,
            "subscriber" => subscriber,
            state, messages,
            "size" => size(self.bytes),
            evicted, rejected,
        }
    }
}

impl Tabular for TenantUsage {
    const COLUMNS: &'static [&'static str] = &["tenant", "queued", "retained"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let of = |used, quota: Option<u64>| match quota {
            Some(quota) => format!("{} of {}", size(used), size(quota)),
            None => size(used),
        };
        fields! { self:
            tenant,
            "queued" => of(self.queued_bytes, self.quota_queue_bytes),
            "retained" => of(self.retained_bytes, self.quota_retained_bytes),
        }
    }
}

/// Formats a number of bytes with a binary unit.
#[must_use]
pub fn size(bytes: u64) -> String {
    let units = [("TiB", 1_u64 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match units.into_iter().find(|(_, factor)| bytes >= *factor) {
        Some((unit, factor)) => format!("{:.1} {unit}", bytes as f64 / factor as f64),
        None => format!("{bytes} B"),
    }
}
