//! Quota settings: the limits of the message log, for the cluster and for each tenant.
//!
//! They are separate from [`Settings`](super::Settings) because broker nodes do not need them. The leader of
//! the message log reads them and commits the resulting limits to its own log.

use minicbor::{Decode, Encode};

use super::size::UNITS;
use super::values::{KeywordSetting as _, keywords};
use super::{SettingError, ValueKind};
use crate::names::TenantName;

/// The key of [`QuotaSettings::overflow`], the only quota setting that a tenant's own administrators may
/// change.
pub const OVERFLOW: &str = "quota_overflow";
/// The default of [`QuotaSettings::retained_messages`].
pub const RETAINED_MESSAGES_DEFAULT: u64 = 1_000_000;
/// The default of [`QuotaSettings::sessions`].
pub const SESSIONS_DEFAULT: u64 = 10_000_000;

const TOTAL_BYTES: &str = "quota_total_bytes";

/// The policy for a message that matches a full queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum QueueOverflowPolicy {
    /// The queue's oldest messages are evicted.
    #[default]
    #[n(0)]
    DropOldest,
    /// The publish is rejected.
    #[n(1)]
    Reject,
}

keywords!(QueueOverflowPolicy { DropOldest: "drop-oldest", Reject: "reject" });

/// The quota settings of the cluster or of one tenant. If a field is `None`, a tenant inherits the cluster's
/// value, and the cluster uses the default. `u64::MAX` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct QuotaSettings {
    /// The policy for full queues.
    #[n(0)]
    pub overflow: Option<QueueOverflowPolicy>,
    /// The total size of a tenant's queued messages.
    #[n(1)]
    pub queue_bytes: Option<u64>,
    /// The number of messages in one queue.
    #[n(2)]
    pub queue_messages: Option<u64>,
    /// The total size of a tenant's retained messages.
    #[n(3)]
    pub retained_bytes: Option<u64>,
    /// The number of a tenant's retained messages.
    #[n(4)]
    pub retained_messages: Option<u64>,
    /// The number of a tenant's sessions.
    #[n(5)]
    pub sessions: Option<u64>,
    /// The total size of the queued and retained messages of all tenants. Never set for a tenant.
    #[n(6)]
    pub total_bytes: Option<u64>,
}

/// A quota setting.
#[derive(Debug)]
pub struct QuotaDefinition {
    /// The key.
    pub key: &'static str,
    /// The default value, as text.
    pub default: &'static str,
    /// A description of the setting and its values.
    pub description: &'static str,
    field: QuotaField,
}

#[derive(Debug, Clone, Copy)]
enum QuotaField {
    Overflow,
    Bytes(fn(&mut QuotaSettings) -> &mut Option<u64>),
    Count(fn(&mut QuotaSettings) -> &mut Option<u64>),
}

/// All quota settings, sorted by key.
pub static DEFINITIONS: [QuotaDefinition; 7] = [
    QuotaDefinition {
        key: OVERFLOW,
        default: "drop-oldest",
        description: "The policy when a tenant's queues are full. drop-oldest: evict the oldest messages of its \
                      largest offline or stalled queues. reject: reject publishes that match a full queue.",
        field: QuotaField::Overflow,
    },
    QuotaDefinition {
        key: "quota_queue_bytes",
        default: "auto",
        description: "The size limit for a tenant's queued messages: a size such as 10GiB, or auto for \
                      three quarters of `quota_total_bytes`.",
        field: QuotaField::Bytes(|settings| &mut settings.queue_bytes),
    },
    QuotaDefinition {
        key: "quota_queue_messages",
        default: "unlimited",
        description: "The maximum number of messages in one queue, or unlimited. Depending on \
                      `quota_overflow`, the oldest eighth of a full queue is evicted, or the publish is \
                      rejected.",
        field: QuotaField::Count(|settings| &mut settings.queue_messages),
    },
    QuotaDefinition {
        key: "quota_retained_bytes",
        default: "auto",
        description: "The size limit for a tenant's retained messages: a size such as 1GiB, or auto for a \
                      quarter of `quota_total_bytes`. Beyond it, an MQTT 5.0 message with QoS 1 or 2 is \
                      refused, and any other is delivered but not retained.",
        field: QuotaField::Bytes(|settings| &mut settings.retained_bytes),
    },
    QuotaDefinition {
        key: "quota_retained_messages",
        default: "1000000",
        description: "The maximum number of a tenant's retained messages, or unlimited.",
        field: QuotaField::Count(|settings| &mut settings.retained_messages),
    },
    QuotaDefinition {
        key: "quota_sessions",
        default: "10000000",
        description: "The maximum number of a tenant's sessions, including those of connected clients, or \
                      unlimited. Further clients are rejected.",
        field: QuotaField::Count(|settings| &mut settings.sessions),
    },
    QuotaDefinition {
        key: TOTAL_BYTES,
        default: "auto",
        description: "The size limit for the queued and retained messages of all tenants: a size such as \
                      20GiB, or auto for a third of the space on the smallest replica's disk.",
        field: QuotaField::Bytes(|settings| &mut settings.total_bytes),
    },
];

/// Returns the quota setting with this key.
pub fn definition(key: &str) -> Option<&'static QuotaDefinition> {
    DEFINITIONS.iter().find(|definition| definition.key == key)
}

/// The subject of audit entries about a quota setting.
pub fn subject(tenant: Option<&TenantName>, key: &str) -> String {
    tenant.map_or_else(|| format!("setting {key}"), |tenant| format!("tenant {tenant} setting {key}"))
}

impl QuotaDefinition {
    pub(super) fn kind(&self) -> ValueKind {
        match self.field {
            QuotaField::Overflow => ValueKind::keywords::<QueueOverflowPolicy>(),
            QuotaField::Count(_) => {
                ValueKind::Quantity { units: vec![("", "at most")], keywords: &["unlimited"] }
            }
            QuotaField::Bytes(_) => {
                let units = UNITS.iter().map(|(unit, _)| (*unit, *unit)).chain([("", "bytes")]).rev();
                ValueKind::Quantity { units: units.collect(), keywords: &["auto"] }
            }
        }
    }

    /// Whether a tenant can have its own value.
    pub fn is_per_tenant(&self) -> bool {
        self.key != TOTAL_BYTES
    }
}

impl QuotaSettings {
    /// Sets a value from text, or removes it for `None`. The remedies are frozen because `apply` writes them
    /// to the audit log.
    ///
    /// # Errors
    /// Fails, and changes nothing, if the text is not a valid value.
    pub fn set(&mut self, definition: &QuotaDefinition, text: Option<&str>) -> Result<(), SettingError> {
        let invalid = |remedy: &str| SettingError {
            key: definition.key.to_owned(),
            value: text.unwrap_or_default().to_owned(),
            remedy: remedy.to_owned(),
        };
        match definition.field {
            QuotaField::Overflow => {
                let remedy = "give drop-oldest or reject";
                let parse = |text| QueueOverflowPolicy::from_keyword(text).ok_or_else(|| invalid(remedy));
                self.overflow = text.map(parse).transpose()?;
            }
            QuotaField::Bytes(field) => {
                let remedy = "give auto, or a size from 1KiB to below 2^64 bytes: a whole number with one of the units \
                              kB, MB, GB, TB, KiB, MiB, GiB and TiB, such as 1500MB";
                let parse = |text| size(text).ok_or_else(|| invalid(remedy));
                *field(self) = text.filter(|text| *text != "auto").map(parse).transpose()?;
            }
            QuotaField::Count(field) => {
                let parse = |text| count(text).ok_or_else(|| invalid("give a positive number, or unlimited"));
                *field(self) = text.map(parse).transpose()?;
            }
        }
        Ok(())
    }

    /// Returns a value as text, or the default if it is not set.
    pub fn show(mut self, definition: &QuotaDefinition) -> String {
        let count = |count: u64| if count == u64::MAX { "unlimited".to_owned() } else { count.to_string() };
        let text = match definition.field {
            QuotaField::Overflow => self.overflow.map(|overflow| overflow.to_string()),
            QuotaField::Bytes(field) => field(&mut self).map(format_size),
            QuotaField::Count(field) => field(&mut self).map(count),
        };
        text.unwrap_or_else(|| definition.default.to_owned())
    }

    /// Fills the values that are not set from `cluster`.
    #[must_use]
    pub fn or(self, cluster: QuotaSettings) -> QuotaSettings {
        QuotaSettings {
            overflow: self.overflow.or(cluster.overflow),
            queue_bytes: self.queue_bytes.or(cluster.queue_bytes),
            queue_messages: self.queue_messages.or(cluster.queue_messages),
            retained_bytes: self.retained_bytes.or(cluster.retained_bytes),
            retained_messages: self.retained_messages.or(cluster.retained_messages),
            sessions: self.sessions.or(cluster.sessions),
            total_bytes: self.total_bytes.or(cluster.total_bytes),
        }
    }
}

fn count(text: &str) -> Option<u64> {
    if text == "unlimited" { Some(u64::MAX) } else { text.parse().ok().filter(|count| *count > 0) }
}

fn size(text: &str) -> Option<u64> {
    super::size::parse(text).filter(|bytes| *bytes >= 1024)
}

/// Formats a size in the largest unit that needs no fraction.
fn format_size(bytes: u64) -> String {
    let unit =
        UNITS.iter().filter(|(_, factor)| bytes.is_multiple_of(*factor)).max_by_key(|(_, factor)| *factor);
    unit.map_or_else(|| bytes.to_string(), |(unit, factor)| format!("{}{unit}", bytes / factor))
}
