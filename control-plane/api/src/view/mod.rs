//! Command results: plain records with a human-readable form and a stable machine-readable form.
//!
//! Field names and formats in JSON and YAML change only with a note in the changelog. Times are RFC 3339 in
//! UTC with milliseconds, fingerprints and ids are lower-case hexadecimal, and absent values are null or
//! omitted.
mod archive;
mod bridges;
mod bulk;
mod changes;
mod cluster;
mod cluster_authority;
mod credentials;
mod crls;
mod diagnostics;
mod events;
mod expiry;
mod fence;
mod findings;
mod forwarding;
mod issuing;
mod jwts;
mod keys;
mod messages;
mod nodes;
mod passwords;
mod persistent_sessions;
mod policies;
mod publishing;
mod queues;
mod renewals;
mod retained;
mod sessions;
mod sso;
mod states;
mod suspensions;
mod tabular;
mod target;
mod times;
mod tokens;
mod topic_maps;
mod traces;
mod usage;
mod webhooks;

pub use archive::{ArchiveStatus, ArchivedRevision};
pub use bridges::{Bridge, BridgeRule, PossibleLoss};
pub use bulk::{BulkRevocationResult, CertificatesImported, shared_name};
pub use changes::{CommittedChange, IssuedCertificateView, TransitionResult, plural};
pub use cluster::{
    Administrator, ApiTokenCreated, ClusterNodeView, ClusterStatusView, MeshPeerView, RaftGroup, RaftMember,
    Setting,
};
pub use cluster_authority::ClusterAuthority;
pub use credentials::{
    Authority, AuthorityCreated, Certificate, CredentialCheck, CredentialExplanation, Device, DeviceCreated,
    DeviceDetails, Tenant,
};
pub use crls::{CrlImport, CrlSource, CrlSourceList};
pub use diagnostics::{
    ClientConnection, ClientCounters, ClientEvent, ClientName, ClientProblem, ConnectionActivity,
    DevicePresence, Diagnosis, Finding, FindingList, LastDisconnect, PresenceList, Subscriber,
    SubscriberList, TopClient, TopClientList, TypedCause,
};
pub use events::{AuditEntry, CredentialEvent};
pub use expiry::CertificateExpiry;
pub use fence::{Fence, FenceNodeProgress};
pub use findings::{FINDINGS_MAX, findings_by_cause, select_findings};
pub use forwarding::{QueueStatus, SetAsideChange, SetAsideList, SetAsideMessage};
pub use issuing::{AuthoritySigningRequest, PublishedCrl};
pub use jwts::{JwtChange, JwtCheck, JwtIssuer, JwtSigningKey, RevokedJwt};
pub use keys::{ClusterKeys, ExternalKey, ReplicaKeys};
pub use messages::{Base64, FollowedMessage, MessagePayloadView, RateLimitedMessages, UnfollowedNodes};
pub use nodes::{NodeDrainResult, NodeSessionShare, RebalanceResult};
pub use passwords::{Password, PasswordsImported, SetPasswordResult};
pub use persistent_sessions::{PersistentSession, SessionPurgeResult, Subscription};
pub use policies::{Policy, PolicyClientSelector, PolicyStatement, PolicyTestResult};
pub use publishing::{MessageReply, PublishOutcome, PublishedMessage, UserProperty};
pub use queues::{MessageQueueStats, QueueList, TenantUsage, size};
pub use renewals::{EnrolmentToken, EnrolmentTokenCreated, RenewalSettings};
pub use retained::{MessagePublisher, PAYLOAD_BYTES_SHOWN, RetainedDeleted, RetainedList, RetainedMessage};
pub use sessions::{NodeSessionCount, Refusal, Session, SessionList, uncounted_nodes_warning};
pub use sso::{SsoMapping, SsoProvider, SsoSession};
pub use states::{
    AdministratorCredential, AuthorityKind, ChangeKind, NodeState, QueueState, RegistrationMode, Reported,
};
pub use suspensions::SuspensionsChanged;
pub use tabular::Tabular;
pub use target::{CommandTarget, IssuerName};
pub use times::parse_time;
pub use tokens::{Token, TokenCreated};
pub use topic_maps::{TopicMap, TopicMapChange};
pub use traces::{TraceEvent, TraceStatus};
pub use usage::{UsageList, UsageReport};
pub use webhooks::{SkippedWebhookMessages, Webhook, WebhookBacklog, WebhookChange, WebhookMessage};

use std::fmt;

use revoq_credentials::{Millis, RevocationReason, State};
use revoq_proto::convert::values;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use tabular::fields;

/// Builds a record from a message. The fields before the semicolon are moved from the message's fields of the
/// same names. The others are written as in a struct expression.
macro_rules! from_wire {
    ($wire:ident => $Record:ident { $($moved:ident),+; $($others:tt)* }) => {
        $Record { $($others)* $($moved: $wire.$moved),+ }
    };
}
use from_wire;

/// A broker node reports the use of a credential at most once an hour.
pub const LAST_USED_NOTE: &str = "\"last used\" can be up to an hour old";

/// The finding by which an explanation distinguishes a certificate that awaits approval from other suspended ones.
pub const AWAITS_APPROVAL: &str = "suspended: awaits approval";

/// A list of records, with the revision at which it was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct List<T> {
    /// The revision that the responding replica had applied.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub revision: Option<u64>,
    /// The records, in the control plane's order.
    pub items: Vec<T>,
}

impl<T> List<T> {
    /// Converts the records of a response.
    pub fn new<W>(revision: u64, wire: Vec<W>) -> List<T>
    where
        T: From<W>,
    {
        List { revision: Some(revision), items: wire.into_iter().map(T::from).collect() }
    }
}

/// An optional point in time. JSON has milliseconds or null; text output has whole seconds or is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, ToSchema)]
#[schema(value_type = Option<String>, format = DateTime)]
pub struct Timestamp(pub Option<Millis>);

impl From<u64> for Timestamp {
    /// Converts milliseconds since the Unix epoch. Zero means that the time is absent.
    fn from(ms: u64) -> Timestamp {
        Timestamp((ms != 0).then_some(Millis(ms)))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(time) = self.0 else { return Ok(()) };
        let text = time.to_string();
        f.write_str(text.split('.').next().unwrap_or(&text))?;
        f.write_str("Z")
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Some(time) => serializer.collect_str(&time),
            None => serializer.serialize_none(),
        }
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(Timestamp(None)) };
        let ms = parse_time(text.trim()).and_then(|ms| u64::try_from(ms).ok());
        let wrong =
            || D::Error::custom(format_args!("{text:?}: expected a time such as 2026-03-01T12:00:00.000Z"));
        Ok(Timestamp(Some(Millis(ms.ok_or_else(wrong)?))))
    }
}

/// Formats a duration in its two largest units: `3d 4h`.
#[must_use]
pub fn time_span(ms: u64) -> String {
    let seconds = ms / 1000;
    let mut parts = Vec::new();
    for (unit, length, of_larger) in [("d", 86_400, u64::MAX), ("h", 3_600, 24), ("m", 60, 60), ("s", 1, 60)]
    {
        let count = seconds / length % of_larger;
        if count > 0 || (parts.is_empty() && unit == "s") {
            parts.push(format!("{count}{unit}"));
        } else if !parts.is_empty() {
            break;
        }
    }
    parts.truncate(2);
    parts.join(" ")
}

/// Encodes bytes as lower-case hexadecimal.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Converts a protobuf string, which is empty if it is absent.
#[must_use]
pub fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// Returns the revocation reason, if any.
fn reason(own_state: i32, number: i32) -> Option<Reported<RevocationReason>> {
    let has_reason = state(own_state) == State::Revoked || number != 0;
    has_reason.then(|| Reported::decode(values::revocation_reason, number))
}

/// Returns the parent that denies a credential and the resulting effective state, or neither.
fn parent_denial(denied_by: String, effective: i32) -> (Option<String>, Option<Reported<State>>) {
    let is_denied = !denied_by.is_empty();
    (is_denied.then_some(denied_by), is_denied.then(|| state(effective)))
}

/// Returns the credential's own state only if a parent overrides it.
fn own_state(own: &Reported<State>, denied_by: Option<&String>) -> String {
    denied_by.map_or_else(String::new, |_| own.to_string())
}

fn last_used_note(last_used: Timestamp) -> &'static str {
    if last_used.0.is_some() { LAST_USED_NOTE } else { "" }
}

fn state(number: i32) -> Reported<State> {
    Reported::decode(values::state, number)
}

/// Escapes characters that could control a terminal. Client identifiers, topics, payloads and comments are
/// untrusted.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || alters_layout(c) {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown
}

/// Whether a character ends the line or changes the text direction, which could spoof other columns.
fn alters_layout(c: char) -> bool {
    matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Quotes a word for a POSIX shell, if necessary.
pub fn shell_word(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_spans_show_at_most_two_units() {
        for (ms, expected) in [
            (0, "0s"),
            (59_999, "59s"),
            (60_000, "1m"),
            (3_725_000, "1h 2m"),
            (3_605_000, "1h"),
            (90_000_000, "1d 1h"),
            (86_400_000 * 400, "400d"),
        ] {
            assert_eq!(time_span(ms), expected);
        }
    }

    #[test]
    fn times_round_trip() {
        let time = Timestamp::from(1_772_366_400_250);
        assert_eq!(time.to_string(), "2026-03-01T12:00:00Z");
        let json = serde_json::to_string(&time).expect("a string");
        assert_eq!(json, "\"2026-03-01T12:00:00.250Z\"");
        assert_eq!(serde_json::from_str::<Timestamp>(&json).expect("own output"), time);
        for rewritten in ["\"2026-03-01T13:00:00+01:00\"", "\" 2026-03-01 12:00:00\""] {
            let read = serde_json::from_str::<Timestamp>(rewritten).expect("a format that other tools write");
            assert_eq!(read.to_string(), "2026-03-01T12:00:00Z");
        }
        assert_eq!(serde_json::to_string(&Timestamp::from(0)).expect("null"), "null");
        assert_eq!(Timestamp::from(0).to_string(), "");
    }
}
