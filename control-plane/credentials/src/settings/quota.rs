//! The limits of the message log, for the cluster and for each tenant.
//!
//! They are separate from [`Settings`](super::Settings) because broker nodes do not need them. The leader of
//! the message log reads them and commits the resulting limits to its own log.

use minicbor::{Decode, Encode};

use super::values::{KeywordSetting as _, keywords};
use super::{Setting, SettingError, table};

/// The default of [`QuotaSettings::retained_messages`].
pub const RETAINED_MESSAGES_DEFAULT: u64 = 1_000_000;
/// The default of [`QuotaSettings::sessions`].
pub const SESSIONS_DEFAULT: u64 = 10_000_000;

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

/// A field of [`QuotaSettings`].
#[derive(Debug)]
pub struct QuotaDefinition {
    /// Its row in the table.
    pub setting: &'static Setting,
    field: QuotaField,
}

#[derive(Debug, Clone, Copy)]
enum QuotaField {
    Overflow,
    Bytes(fn(&mut QuotaSettings) -> &mut Option<u64>),
    Count(fn(&mut QuotaSettings) -> &mut Option<u64>),
}

static DEFINITIONS: [QuotaDefinition; 7] = [
    QuotaDefinition { setting: &table::QUOTA_OVERFLOW, field: QuotaField::Overflow },
    QuotaDefinition {
        setting: &table::QUOTA_QUEUE_BYTES,
        field: QuotaField::Bytes(|settings| &mut settings.queue_bytes),
    },
    QuotaDefinition {
        setting: &table::QUOTA_QUEUE_MESSAGES,
        field: QuotaField::Count(|settings| &mut settings.queue_messages),
    },
    QuotaDefinition {
        setting: &table::QUOTA_RETAINED_BYTES,
        field: QuotaField::Bytes(|settings| &mut settings.retained_bytes),
    },
    QuotaDefinition {
        setting: &table::QUOTA_RETAINED_MESSAGES,
        field: QuotaField::Count(|settings| &mut settings.retained_messages),
    },
    QuotaDefinition {
        setting: &table::QUOTA_SESSIONS,
        field: QuotaField::Count(|settings| &mut settings.sessions),
    },
    QuotaDefinition {
        setting: &table::QUOTA_TOTAL_BYTES,
        field: QuotaField::Bytes(|settings| &mut settings.total_bytes),
    },
];

/// Returns the field with this key.
pub fn definition(key: &str) -> Option<&'static QuotaDefinition> {
    DEFINITIONS.iter().find(|definition| definition.setting.key == key)
}

impl QuotaSettings {
    /// Sets a value from text, or removes it for `None`. The remedies are frozen because `apply` writes them
    /// to the audit log.
    ///
    /// # Errors
    /// Fails, and changes nothing, if the text is not a valid value.
    pub fn set(&mut self, definition: &QuotaDefinition, text: Option<&str>) -> Result<(), SettingError> {
        let invalid = |remedy: &str| SettingError {
            key: definition.setting.key.to_owned(),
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
    pub fn show(self, definition: &QuotaDefinition) -> String {
        self.value(definition).unwrap_or_else(|| definition.setting.default.to_owned())
    }

    /// Returns a value as text, if it is set.
    pub fn value(mut self, definition: &QuotaDefinition) -> Option<String> {
        let count = |count: u64| if count == u64::MAX { "unlimited".to_owned() } else { count.to_string() };
        match definition.field {
            QuotaField::Overflow => self.overflow.map(|overflow| overflow.to_string()),
            QuotaField::Bytes(field) => field(&mut self).map(super::size::format),
            QuotaField::Count(field) => field(&mut self).map(count),
        }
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
