//! Causes as data. A [`Cause`] travels beside the text that describes it, so that no code has to read that text.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::outcome::ObjectKind;
use crate::{CertificateId, NotTaken, Refusal, RejectionCause, State, TenantName};

/// The fields of a cause as the API shows them.
pub type CauseFields = BTreeMap<String, String>;

/// Declares [`Cause`]. The numbers are stored in the message log, and the names are part of the API, so neither changes.
macro_rules! causes {
    ($($number:literal $Variant:ident = $code:literal $({ $($index:literal $field:ident: $Type:ty),* })?,)*) => {
        /// Why a client or a request was refused, slowed or disconnected. `docs/reference/causes.md` describes each.
        #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
        pub enum Cause {
            /// A cause without a code of its own, or one of a later release.
            #[default]
            #[n(0)]
            Other,
            $(
                #[doc = concat!("`", $code, "`")]
                #[n($number)]
                $Variant $({ $(#[doc = concat!("`", stringify!($field), "`")] #[n($index)] $field: $Type,)* })?,
            )*
        }

        impl Cause {
            #[cfg(test)]
            const NAMES: &[&str] = &[$($code, $($(stringify!($field),)*)?)*];

            /// Returns the name of the variant in the API.
            pub fn code(&self) -> &'static str {
                match self {
                    Cause::Other => "other",
                    $(Cause::$Variant { .. } => $code,)*
                }
            }

            /// Returns the fields that have a value.
            pub fn fields(&self) -> CauseFields {
                let fields: &[(&str, Option<String>)] = match self {
                    Cause::Other => &[],
                    $(Cause::$Variant { $($($field),*)? } => &[$($((stringify!($field), $field.to_text())),*)?],)*
                };
                fields.iter().filter_map(|(name, value)| Some(((*name).to_owned(), value.clone()?))).collect()
            }

            /// Reverses [`Cause::code`] and [`Cause::fields`]. Fails for an unknown code or a missing field.
            pub fn from_parts(code: &str, fields: &CauseFields) -> Option<Cause> {
                let text = |name: &str| fields.get(name).map(String::as_str);
                Some(match code {
                    $($code => Cause::$Variant { $($($field: Field::from_text(text(stringify!($field)))?),*)? },)*
                    _ => return None,
                })
            }
        }
    };
}

causes! {
    1 Denied = "denied" { 0 subject: String, 1 state: Option<State>, 2 tenant: Option<TenantName> },
    2 Expired = "expired",
    3 AwaitingApproval = "awaiting_approval" { 0 certificate: Option<CertificateId> },
    4 NotRegistered = "not_registered",
    5 InvalidCredential = "invalid_credential",
    6 CredentialRequired = "credential_required",
    7 UnknownUsername = "unknown_username" { 0 username_tag: Option<String>, 1 setting: Option<String> },
    8 WrongPassword = "wrong_password",
    9 TooManyGuesses = "too_many_guesses" { 0 retry_after_s: Option<u64> },
    10 InvalidClientId = "invalid_client_id",
    11 ClientIdInUse = "client_id_in_use",
    12 WrongListener = "wrong_listener",
    13 PolicyDenied = "policy_denied",
    14 QuotaReached = "quota_reached",
    15 Overloaded = "overloaded",
    16 Unavailable = "unavailable",
    17 HandshakeFailed = "handshake_failed" { 0 failure: String },
    18 TlsAlert = "tls_alert" { 0 failure: Option<String> },
    19 TlsAbandoned = "tls_abandoned" { 0 failure: Option<String> },
    20 ClientLeft = "client_left",
    21 ProtocolError = "protocol_error",
    22 RenewalFailed = "renewal_failed",
    23 MessageRefused = "message_refused",
    24 NoStatement = "no_statement",
    25 Statement = "statement" { 0 policy: String, 1 statement: String },
    26 LimitAddresses = "limit_addresses",
    27 LimitConnections = "limit_connections" { 0 limit: u32 },
    28 LimitSubscriptions = "limit_subscriptions",
    29 ReservedTopic = "reserved_topic",
    30 ForeignToken = "foreign_token",
    31 LimitRate = "limit_rate" { 0 limit: String },
    32 RateQuota = "rate_quota",
    33 NodeRate = "node_rate",
    34 PacketTooLarge = "packet_too_large",
    35 WildcardInTopic = "wildcard_in_topic",
    36 NoCredential = "no_credential",
    37 NoAttempt = "no_attempt",
    38 Reactivated = "reactivated",
    39 Dropped = "dropped" { 0 reason: String },
    40 Stalled = "stalled" { 0 client_id: String, 1 count: u64 },
    41 Behind = "behind" { 0 client_id: String, 1 count: u64 },
    42 QueueQuota = "queue_quota" { 0 client_id: String, 1 count: u64 },
    43 SessionExpired = "session_expired" { 0 client_id: String, 1 count: u64 },
    44 SharedDevice = "shared_device",
    45 InvalidField = "invalid_field" { 0 field: String, 1 value: String },
    46 NotFound = "not_found" { 0 what: String, 1 value: String },
    47 AlreadyExists = "already_exists" { 0 what: String, 1 value: String },
    48 IllegalTransition = "illegal_transition" { 0 state: State },
    49 LimitReached = "limit_reached" { 0 name: String, 1 limit: u64 },
    50 LowDisk = "low_disk",
    51 UnregisteredSerial = "unregistered_serial" { 0 what: String, 1 value: String },
    52 EmptySelection = "empty_selection" { 0 what: String, 1 value: String },
    53 UnknownNode = "unknown_node" { 0 what: String, 1 value: String },
    54 OtherSecret = "other_secret",
    55 InvalidInput = "invalid_input",
    56 OutcomeUnknown = "outcome_unknown",
    57 Unconfirmed = "unconfirmed",
    58 PermissionDenied = "permission_denied",
}

/// The type of a field of a [`Cause`]. An absent field has no text.
trait Field: Sized {
    fn to_text(&self) -> Option<String>;
    fn from_text(text: Option<&str>) -> Option<Self>;
}

macro_rules! fields {
    ($($Type:ty),*) => {$(
        impl Field for $Type {
            fn to_text(&self) -> Option<String> {
                Some(self.to_string())
            }

            fn from_text(text: Option<&str>) -> Option<Self> {
                text?.parse().ok()
            }
        }
    )*};
}

fields!(String, u32, u64, TenantName, CertificateId);

impl Field for State {
    fn to_text(&self) -> Option<String> {
        Some(self.to_string())
    }

    fn from_text(text: Option<&str>) -> Option<State> {
        let states = [State::Active, State::Suspended, State::Revoked, State::Deleted];
        states.into_iter().find(|state| state.to_text().as_deref() == text)
    }
}

impl<T: Field> Field for Option<T> {
    fn to_text(&self) -> Option<String> {
        self.as_ref()?.to_text()
    }

    fn from_text(text: Option<&str>) -> Option<Self> {
        Some(T::from_text(text))
    }
}

/// A client's request that was denied.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DeniedRequest {
    /// Why it was denied.
    #[n(0)]
    pub cause: Cause,
    /// Such as `publish`.
    #[n(1)]
    pub action: String,
    /// The topic or filter, if the action has one.
    #[n(2)]
    pub topic: String,
}

impl Cause {
    /// Returns the denial of a `subject`, such as `certificate` or `tenant`, that is in this state.
    pub fn denied(subject: &str, state: State) -> Cause {
        Cause::Denied { subject: subject.to_owned(), state: Some(state), tenant: None }
    }

    /// Returns the cause for a missing object.
    pub fn not_found(kind: &ObjectKind, value: &str) -> Cause {
        let what = kind.to_string();
        let value = value.to_owned();
        match kind {
            ObjectKind::Serial => Cause::UnregisteredSerial { what, value },
            ObjectKind::Selection | ObjectKind::OwnSelection => Cause::EmptySelection { what, value },
            ObjectKind::BrokerNode => Cause::UnknownNode { what, value },
            ObjectKind::Authority | ObjectKind::Other(_) => Cause::NotFound { what, value },
        }
    }

    /// Returns the cause for an invalid field of a request.
    pub fn invalid(field: &str, value: &str) -> Cause {
        Cause::InvalidField { field: field.to_owned(), value: value.to_owned() }
    }

    /// Returns the cause for a limit that is reached.
    pub fn limit(name: &str, limit: u64) -> Cause {
        Cause::LimitReached { name: name.to_owned(), limit }
    }

    /// Whether a rate limit is the cause.
    pub fn is_rate(&self) -> bool {
        matches!(self, Cause::LimitRate { .. } | Cause::RateQuota | Cause::NodeRate)
    }

    /// Whether a reactivation or an approval removes the cause.
    pub fn is_suspension(&self) -> bool {
        matches!(self, Cause::Denied { state: Some(State::Suspended), .. } | Cause::AwaitingApproval { .. })
    }
}

impl From<RejectionCause> for Cause {
    fn from(cause: RejectionCause) -> Cause {
        match cause {
            RejectionCause::Certificate(state) => Cause::denied("certificate", state),
            RejectionCause::Password(state) => Cause::denied("password", state),
            RejectionCause::Token(state) => Cause::denied("token", state),
            RejectionCause::Jwt(state) => Cause::denied("jwt", state),
            RejectionCause::JwtIssuer(state) => Cause::denied("jwt_issuer", state),
            RejectionCause::JwtWithdrawn => Cause::denied("jwt_key", State::Deleted),
            RejectionCause::Authority(state) => Cause::denied("authority", state),
            RejectionCause::AuthorityUnknown => Cause::denied("authority", State::Deleted),
            RejectionCause::Predecessor(state) => Cause::denied("predecessor", state),
            RejectionCause::Device(state) => Cause::denied("device", state),
            RejectionCause::Tenant(state) => Cause::denied("tenant", state),
            RejectionCause::Unrecorded => Cause::Unavailable,
            RejectionCause::NotYetValid | RejectionCause::UnusableKey(_) => Cause::InvalidCredential,
            RejectionCause::Expired | RejectionCause::TokenExpired => Cause::Expired,
            RejectionCause::CertificateRequired | RejectionCause::CredentialRequired => {
                Cause::CredentialRequired
            }
        }
    }
}

impl NotTaken {
    /// Returns the cause, and what the client may be told.
    pub fn cause(&self) -> (Cause, String) {
        match self {
            NotTaken::NotRegistered
            | NotTaken::Unlinked(_)
            | NotTaken::Overridden(..)
            | NotTaken::SeveralTenants(..)
            | NotTaken::ChainTooLong(_) => (Cause::NotRegistered, NotTaken::NotRegistered.to_string()),
            NotTaken::Denied(tenant, _, state) => (
                Cause::Denied {
                    subject: "authority".to_owned(),
                    state: Some(*state),
                    tenant: Some(tenant.clone()),
                },
                format!("authority {state}"),
            ),
            NotTaken::AuthorityExpired(..) => (Cause::Expired, "authority expired".to_owned()),
            NotTaken::Leaf(_) => (Cause::InvalidCredential, "certificate not valid".to_owned()),
            NotTaken::Path(authority, _) => {
                (Cause::InvalidCredential, format!("certificate not valid for {authority}"))
            }
            NotTaken::Field(_) | NotTaken::Name(_) => {
                (Cause::NotRegistered, "cannot create a device".to_owned())
            }
        }
    }
}

impl From<&Refusal> for Cause {
    fn from(refusal: &Refusal) -> Cause {
        match refusal {
            Refusal::NotFound { what, value } => Cause::not_found(what, value),
            Refusal::Exists { what, value, .. } => {
                Cause::AlreadyExists { what: what.clone(), value: value.clone() }
            }
            Refusal::Illegal { from, .. } => Cause::IllegalTransition { state: *from },
            Refusal::Limit { name, limit, .. } => Cause::limit(name, *limit),
            Refusal::Invalid { field, value, .. } => Cause::invalid(field, value),
            Refusal::Precondition { .. } | Refusal::TokenInvalid { .. } => Cause::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_code_and_field() {
        let manual = include_str!("../../../docs/reference/causes.md");
        for name in Cause::NAMES.iter().filter(|name| **name != Cause::OtherSecret.code()) {
            assert!(manual.contains(&format!("`{name}`")), "{name}");
        }
    }

    #[test]
    fn a_cause_survives_the_api_and_storage() {
        for cause in [
            Cause::Expired,
            Cause::denied("device", State::Suspended),
            Cause::Denied {
                subject: "certificate".to_owned(),
                state: None,
                tenant: Some(TenantName::default()),
            },
            Cause::LimitConnections { limit: 3 },
        ] {
            assert_eq!(Cause::from_parts(cause.code(), &cause.fields()).as_ref(), Some(&cause));
            let stored = minicbor::to_vec(&cause).expect("it encodes");
            assert_eq!(minicbor::decode::<Cause>(&stored).expect("it decodes"), cause);
        }
        assert_eq!(Cause::from_parts("limit_connections", &CauseFields::new()), None);
    }
}
