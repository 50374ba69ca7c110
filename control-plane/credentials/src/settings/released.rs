//! The storage of the settings of releases up to 0.6.0, which is frozen. A later setting needs nothing here.

use minicbor::{Decode, Encode};

use super::definition::Setting;
use super::values::{self, boolean, range};
use super::{Settings, format_duration, quota, table};

/// Where the value of a released setting is stored.
#[derive(Debug, Clone, Copy)]
pub enum ReleasedStorage {
    /// In its own row. Broker nodes read it from [`Settings`].
    Field(&'static Field),
    /// With the other quotas of the message log.
    Quota(&'static quota::QuotaDefinition),
    /// In its own row, which only replicas read.
    Control,
    /// With the audit entry from which events are published.
    Events,
    /// As later settings are, but with an operation of its own.
    Switch(Switch),
}

impl ReleasedStorage {
    /// `None` for a later setting, and for an unknown key.
    pub fn of(key: &str) -> Option<ReleasedStorage> {
        let controls =
            [table::OUTBOUND_ALLOW.key, table::REVOCATION_THRESHOLD.key, table::REVOCATION_URL.key];
        let switches = [Switch::PublisherIdentity, Switch::PresenceAddress, Switch::IgnoreUsernameQuery];
        field(key)
            .map(ReleasedStorage::Field)
            .or_else(|| quota::definition(key).map(ReleasedStorage::Quota))
            .or_else(|| controls.contains(&key).then_some(ReleasedStorage::Control))
            .or_else(|| (key == table::EVENTS.key).then_some(ReleasedStorage::Events))
            .or_else(|| {
                switches.into_iter().find(|one| one.setting().key == key).map(ReleasedStorage::Switch)
            })
    }
}

/// A released setting that is on or off, as its operation names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
#[expect(missing_docs, reason = "as in the table")]
pub enum Switch {
    #[n(0)]
    PublisherIdentity,
    #[n(1)]
    PresenceAddress,
    #[n(2)]
    IgnoreUsernameQuery,
}

impl Switch {
    /// Its row in the table.
    pub fn setting(self) -> &'static Setting {
        match self {
            Switch::PublisherIdentity => &table::PUBLISHER_IDENTITY,
            Switch::PresenceAddress => &table::PRESENCE_ADDRESS,
            Switch::IgnoreUsernameQuery => &table::IGNORE_USERNAME_QUERY,
        }
    }
}

/// A field of [`Settings`].
#[derive(Debug)]
pub struct Field {
    /// Its row in the table.
    pub setting: &'static Setting,
    /// The value in a cluster that never set it: the default, or the behavior of the release that
    /// bootstrapped the cluster.
    pub unset: &'static str,
    pub(super) set: fn(&mut Settings, &str) -> Result<(), String>,
    pub(super) show: fn(&Settings) -> String,
}

impl Field {
    /// The value that a command without one stores: the default of release 0.7.0. Later releases propose their default
    /// as a value if it differs.
    pub fn reset(&self) -> &'static str {
        if *self.setting == table::ANONYMOUS { "allow" } else { self.setting.default }
    }
}

/// Returns the field of [`Settings`] with this key.
pub fn field(key: &str) -> Option<&'static Field> {
    FIELDS.iter().find(|field| field.setting.key == key)
}

/// All fields of [`Settings`], sorted by key.
pub static FIELDS: [Field; 12] = [
    Field {
        setting: &table::ANONYMOUS,
        unset: "unchecked",
        set: |settings, text| values::word(text, &mut settings.anonymous),
        show: |settings| settings.anonymous.to_string(),
    },
    Field {
        setting: &table::CLIENT_CERTIFICATE,
        unset: "required",
        set: |settings, text| values::word(text, &mut settings.client_certificate),
        show: |settings| settings.client_certificate.to_string(),
    },
    Field {
        setting: &table::CUT_DEADLINE,
        unset: "2s",
        set: |settings, text| range(text, 10..=60_000, &mut settings.cut_deadline),
        show: |settings| format_duration(settings.cut_deadline),
    },
    Field {
        setting: &table::DENIED_PUBLISH,
        unset: "acknowledge",
        set: |settings, text| values::word(text, &mut settings.denied_publish),
        show: |settings| settings.denied_publish.to_string(),
    },
    Field {
        setting: &table::LEASE,
        unset: "5s",
        set: |settings, text| range(text, 100..=300_000, &mut settings.lease),
        show: |settings| format_duration(settings.lease),
    },
    Field {
        setting: &table::MESSAGE_ACCESS,
        unset: "refuse",
        set: |settings, text| values::word(text, &mut settings.message_access),
        show: |settings| settings.message_access.to_string(),
    },
    Field {
        setting: &table::SESSIONS,
        unset: "node",
        set: |settings, text| values::word(text, &mut settings.sessions),
        show: |settings| settings.sessions.to_string(),
    },
    Field {
        setting: &table::STALE_GRACE,
        unset: "5m",
        set: |settings, text| values::grace(text, &mut settings.stale_grace),
        show: |settings| settings.stale_grace.to_string(),
    },
    Field {
        setting: &table::STALE_NEW,
        unset: "refuse",
        set: |settings, text| values::word(text, &mut settings.stale_new),
        show: |settings| settings.stale_new.to_string(),
    },
    Field {
        setting: &table::TICKET_ROTATION,
        unset: "6h",
        set: |settings, text| range(text, 1_000..=604_800_000, &mut settings.ticket_rotation),
        show: |settings| format_duration(settings.ticket_rotation),
    },
    Field {
        setting: &table::TOPIC_TOKEN,
        unset: "none",
        set: |settings, text| values::pattern(text, &mut settings.topic_token),
        show: |settings| settings.topic_token.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string),
    },
    Field {
        setting: &table::WILL_ON_CUT,
        unset: "true",
        set: |settings, text| boolean(text, &mut settings.will_on_cut),
        show: |settings| settings.will_on_cut.to_string(),
    },
];
