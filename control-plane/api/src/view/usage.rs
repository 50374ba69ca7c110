//! The usage of tenants, beside their quotas.
use std::collections::BTreeMap;

use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::queues::size;
use super::{Tabular, fields, from_wire};

/// The usage of tenants, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct UsageList {
    /// The revision that the responding replica had applied.
    pub revision: u64,
    /// The tenants.
    pub items: Vec<UsageReport>,
    /// The broker nodes that did not respond. Their connections, messages and bytes are not counted.
    pub missing: Vec<String>,
}

/// A tenant's usage and quotas. Each broker node counts messages and their bytes from its start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct UsageReport {
    /// The name of the tenant.
    pub tenant: String,
    /// The devices, in any state.
    pub devices: u64,
    /// The connected clients.
    pub connections: u64,
    /// The persistent and the connected sessions, or null while the message log is unavailable.
    pub sessions: Option<u64>,
    /// An estimate of the size of the devices and their credentials.
    pub device_bytes: u64,
    /// The size of the queued messages, or null while the message log is unavailable.
    pub queued_bytes: Option<u64>,
    /// The size of the retained messages, or null while the message log is unavailable.
    pub retained_bytes: Option<u64>,
    /// The messages that clients have published.
    pub messages_in: u64,
    /// The messages that were delivered to clients.
    pub messages_out: u64,
    /// The bytes of the published messages.
    pub bytes_in: u64,
    /// The bytes of the delivered messages.
    pub bytes_out: u64,
    /// The quotas in force, by the key of their setting. Unlimited ones are omitted.
    pub quotas: BTreeMap<String, u64>,
}

impl UsageList {
    /// Describes the figures that are incomplete.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.missing.is_empty() {
            warnings.push(format!(
                "the connections and messages of {} are missing, because no response arrived. A broker node responds \
                 only if it and its replica run 0.7.0 or later",
                self.missing.join(", ")
            ));
        }
        if self.items.iter().any(|report| report.sessions.is_none()) {
            warnings.push(
                "sessions and stored messages are missing, because the message log is unavailable".to_owned(),
            );
        }
        warnings
    }
}

impl From<v1::UsageReport> for UsageReport {
    fn from(wire: v1::UsageReport) -> UsageReport {
        let traffic = wire.traffic.unwrap_or_default();
        from_wire!(wire => UsageReport {
            tenant, devices, device_bytes;
            connections: traffic.connections,
            sessions: wire.message_log.map(|log| log.sessions),
            queued_bytes: wire.message_log.map(|log| log.queued_bytes),
            retained_bytes: wire.message_log.map(|log| log.retained_bytes),
            messages_in: traffic.messages_in,
            messages_out: traffic.messages_out,
            bytes_in: traffic.bytes_in,
            bytes_out: traffic.bytes_out,
            quotas: wire.quotas.into_iter().collect(),
        })
    }
}

impl Tabular for UsageReport {
    const COLUMNS: &'static [&'static str] = &[
        "tenant",
        "devices",
        "connections",
        "sessions",
        "stored",
        "messages_in",
        "messages_out",
        "bytes_in",
        "bytes_out",
        "rates",
    ];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let count = |count: u64| count.to_string();
        let of = |used: Option<u64>, key: &str, format: fn(u64) -> String| match (used, self.quotas.get(key))
        {
            (Some(used), Some(quota)) => format!("{} of {}", format(used), format(*quota)),
            (used, _) => used.map_or_else(|| "unknown".to_owned(), format),
        };
        let rates = [
            self.quotas.get("quota_message_rate").map(|rate| format!("{rate} messages/s")),
            self.quotas.get("quota_byte_rate").map(|rate| format!("{}/s", size(*rate))),
            self.quotas.get("quota_change_rate").map(|rate| format!("{rate} changes/min")),
        ];
        let rates = Vec::from_iter(rates.into_iter().flatten()).join(", ");
        let stored = self.device_bytes + self.queued_bytes.unwrap_or(0) + self.retained_bytes.unwrap_or(0);
        fields! { self:
            tenant,
            "devices" => of(Some(self.devices), "quota_devices", count),
            connections,
            "sessions" => of(self.sessions, "quota_sessions", count),
            "stored" => size(stored),
            "device_data" => format!("about {}", size(self.device_bytes)),
            "queued" => of(self.queued_bytes, "quota_queue_bytes", size),
            "retained" => of(self.retained_bytes, "quota_retained_bytes", size),
            messages_in, messages_out,
            "bytes_in" => size(self.bytes_in),
            "bytes_out" => size(self.bytes_out),
            "rates" => if rates.is_empty() { "unlimited" } else { &rates },
        }
    }
}
