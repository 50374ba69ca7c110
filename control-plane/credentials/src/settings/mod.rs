//! Replicated settings. The [`table`] declares all of them.

mod definition;
pub mod duration;
pub mod events;
pub mod quota;
pub mod released;
pub mod size;
pub mod table;
mod topic_token;
mod value_type;
mod values;

use std::fmt;
use std::time::Duration;

use crate::outcome::Refusal;
pub use definition::{ChangedBy, EnforcedBy, Scope, Setting, subject};
use released::FIELDS;
pub use topic_token::TopicToken;
pub use value_type::ValueType;
pub use values::format_duration;
use values::keywords;

/// The value of an enabled setting.
pub const ON: &str = "on";
/// The value of a disabled setting.
pub const OFF: &str = "off";

/// Whether clients must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ClientCertificateMode {
    /// Not requested.
    Off,
    /// Requested, but clients without a certificate are accepted.
    Optional,
    /// Clients without a certificate are rejected. Changing to this value cuts their sessions.
    Required,
}

keywords!(ClientCertificateMode { Off: "off", Optional: "optional", Required: "required" });

/// The handling of clients without a credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AnonymousClientPolicy {
    /// Anonymous clients are rejected. Changing to this value cuts their sessions.
    Refuse,
    /// Anonymous clients are accepted.
    Allow,
    /// Anonymous clients are accepted, and so are clients with an invalid username or password in CONNECT.
    Unchecked,
}

keywords!(AnonymousClientPolicy { Refuse: "refuse", Allow: "allow", Unchecked: "unchecked" });

/// The handling of a denied PUBLISH before MQTT 5.0, where the client cannot be notified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DeniedPublishPolicy {
    /// The message is acknowledged and dropped.
    Acknowledge,
    /// The connection is closed.
    Disconnect,
}

keywords!(DeniedPublishPolicy { Acknowledge: "acknowledge", Disconnect: "disconnect" });

/// How long a broker node serves existing sessions after its lease expires. `Never` sorts last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LeaseGracePeriod {
    /// For this duration.
    Bounded(Duration),
    /// Indefinitely. A fence then cannot complete by timeout on such a node.
    Never,
}

/// How a broker node handles new sessions after its lease expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ExpiredLeaseConnectPolicy {
    /// Rejects new sessions.
    Refuse,
    /// Accepts new sessions based on its last view.
    Serve,
}

keywords!(ExpiredLeaseConnectPolicy { Refuse: "refuse", Serve: "serve" });

/// Where sessions and retained messages are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SessionStorageMode {
    /// In the memory of one broker node. They are lost when it stops.
    Node,
    /// In the message log.
    Replicated,
}

keywords!(SessionStorageMode { Node: "node", Replicated: "replicated" });

/// Administrators' access to client messages. The strictest value sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MessageAccess {
    /// The same as [`MessageAccess::Refuse`].
    Withhold,
    /// Administrators can neither read nor publish messages.
    Refuse,
    /// Messengers and operators can follow and publish messages.
    Allow,
}

keywords!(MessageAccess { Refuse: "refuse", Allow: "allow", Withhold: "withhold" });

impl MessageAccess {
    /// Parses a value of the setting.
    pub fn parse(value: &str) -> Result<MessageAccess, SettingError> {
        let mut settings = Settings::default();
        settings.set(table::MESSAGE_ACCESS.key, Some(value)).map(|()| settings.message_access)
    }
}

/// The released settings of the whole cluster that broker nodes read. The `Display` output of a value is valid input for its parser.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The handling of clients without a credential.
    pub anonymous: AnonymousClientPolicy,
    /// Whether clients must present a certificate.
    pub client_certificate: ClientCertificateMode,
    /// The handling of a denied PUBLISH from an MQTT 3.1 or 3.1.1 client.
    pub denied_publish: DeniedPublishPolicy,
    /// How long a broker node may use its view, counted from its lease request.
    pub lease: Duration,
    /// Administrators' access to client messages.
    pub message_access: MessageAccess,
    /// Where sessions and retained messages are stored.
    pub sessions: SessionStorageMode,
    /// How long existing sessions outlive the lease.
    pub stale_grace: LeaseGracePeriod,
    /// The handling of new sessions after the lease expires.
    pub stale_new: ExpiredLeaseConnectPolicy,
    /// How long the socket of a cut session may stay open before it is reset.
    pub cut_deadline: Duration,
    /// Whether the will of a cut session is published.
    pub will_on_cut: bool,
    /// How often the keys of TLS session tickets are replaced.
    pub ticket_rotation: Duration,
    /// The position of a token in topics, for listeners without a pattern of their own.
    pub topic_token: Option<TopicToken>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            anonymous: AnonymousClientPolicy::Unchecked,
            client_certificate: ClientCertificateMode::Required,
            denied_publish: DeniedPublishPolicy::Acknowledge,
            lease: Duration::from_secs(5),
            message_access: MessageAccess::Refuse,
            sessions: SessionStorageMode::Node,
            stale_grace: LeaseGracePeriod::Bounded(Duration::from_secs(300)),
            stale_new: ExpiredLeaseConnectPolicy::Refuse,
            cut_deadline: Duration::from_secs(2),
            will_on_cut: true,
            ticket_rotation: Duration::from_secs(6 * 3600),
            topic_token: None,
        }
    }
}

/// An invalid value or an unknown key. The remedy is frozen because `apply` writes it to the audit log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("setting {key} cannot be `{value}`: {remedy}")]
pub struct SettingError {
    /// The key of the setting.
    pub key: String,
    /// The value.
    pub value: String,
    /// The accepted values.
    pub remedy: String,
}

impl SettingError {
    /// The error for an unknown key. It lists only the keys of release 0.5.0.
    pub fn unknown(key: &str, value: Option<&str>) -> SettingError {
        let keys = FIELDS.iter().map(|field| field.setting.key).filter(|key| *key != table::TOPIC_TOKEN.key);
        SettingError {
            key: key.to_owned(),
            value: value.unwrap_or_default().to_owned(),
            remedy: format!("there is no such setting; there are {}", keys.collect::<Vec<_>>().join(", ")),
        }
    }
}

impl From<SettingError> for Refusal {
    fn from(error: SettingError) -> Refusal {
        Refusal::invalid(&format!("setting {}", error.key), &error.value, error.remedy)
    }
}

impl Settings {
    /// Whether a client without any credential is accepted.
    pub fn admits_anonymous(&self) -> bool {
        self.client_certificate != ClientCertificateMode::Required
            && self.anonymous != AnonymousClientPolicy::Refuse
    }

    /// Parses and sets a value. `None` stands for [`Field::reset`](released::Field::reset). An error leaves the settings unchanged.
    pub fn set(&mut self, key: &str, value: Option<&str>) -> Result<(), SettingError> {
        let error =
            |value: &str, remedy| SettingError { key: key.to_owned(), value: value.to_owned(), remedy };
        let Some(field) = released::field(key) else {
            return Err(SettingError::unknown(key, value));
        };
        let text = value.unwrap_or(field.reset());
        (field.set)(self, text).map_err(|remedy| error(text, remedy))
    }

    /// A setting's value as text, in its shortest form; `None` if the key is unknown.
    pub fn show(&self, key: &str) -> Option<String> {
        let field = released::field(key)?;
        Some((field.show)(self))
    }

    /// All keys and values, ordered by key.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, String)> {
        FIELDS.iter().map(|field| (field.setting.key, (field.show)(self)))
    }
}

/// This text is frozen because `apply` writes it to the audit log.
impl fmt::Display for LeaseGracePeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LeaseGracePeriod::Bounded(grace) => f.pad(&format_duration(*grace)),
            LeaseGracePeriod::Never => f.pad("never"),
        }
    }
}

/// Converts a value to the form that `apply` accepts in every release. A duration becomes one number with one
/// unit, so `1m 30s` becomes `90s`. A value is left unchanged if `apply` already accepts it, or if `apply`
/// would refuse it in every form.
pub fn to_replicated_form(key: &str, value: String) -> String {
    let is_accepted = |value: &str| Settings::default().set(key, Some(value)).is_ok();
    if is_accepted(&value) {
        return value;
    }
    let time = duration::parse(&value).ok().filter(|time| time.subsec_nanos() % 1_000_000 == 0);
    time.map(format_duration).filter(|value| is_accepted(value)).unwrap_or(value)
}
