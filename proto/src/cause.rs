//! Causes as data. A [`Cause`] travels beside the text that describes it, so that no code has to read that text.

use std::fmt;

use revoq_credentials::{NotTaken, Refusal, RejectionCause, State};

pub use crate::v1::Cause;

/// A longer value of a field is shortened, and then ends in `…`.
const VALUE_BYTES: usize = 256;

/// The kinds of object, in a [`Refusal::NotFound`], that have a code of their own. They are frozen, because `apply` writes them.
pub const SERIAL: &str = "certificate with serial number";
/// See [`SERIAL`].
pub const SELECTION: &str = "credential of";
/// See [`SERIAL`].
pub const NODE: &str = "broker node";
/// Like [`SELECTION`], for a caller that is limited to a tenant.
pub const OWN_SELECTION: &str = "credential of your tenant that matches";

macro_rules! names {
    ($(#[$doc:meta])* $Type:ident { $($Variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum $Type { $(#[doc = concat!("`", $name, "`")] $Variant,)* }

        impl $Type {
            /// Every value.
            pub const ALL: &[$Type] = &[$($Type::$Variant,)*];

            /// The name in messages and JSON, which never changes.
            pub const fn name(self) -> &'static str {
                match self { $($Type::$Variant => $name,)* }
            }
        }
    };
}

names! {
    /// The kind of a cause. `docs/reference/causes.md` describes each, with its fields.
    CauseCode {
        Other = "other",
        Denied = "denied",
        Expired = "expired",
        AwaitingApproval = "awaiting_approval",
        NotRegistered = "not_registered",
        InvalidCredential = "invalid_credential",
        CredentialRequired = "credential_required",
        UnknownUsername = "unknown_username",
        WrongPassword = "wrong_password",
        TooManyGuesses = "too_many_guesses",
        InvalidClientId = "invalid_client_id",
        ClientIdInUse = "client_id_in_use",
        WrongListener = "wrong_listener",
        PolicyDenied = "policy_denied",
        QuotaReached = "quota_reached",
        Overloaded = "overloaded",
        Unavailable = "unavailable",
        HandshakeFailed = "handshake_failed",
        TlsAlert = "tls_alert",
        TlsAbandoned = "tls_abandoned",
        ClientLeft = "client_left",
        ProtocolError = "protocol_error",
        RenewalFailed = "renewal_failed",
        MessageRefused = "message_refused",
        NoStatement = "no_statement",
        Statement = "statement",
        LimitAddresses = "limit_addresses",
        LimitConnections = "limit_connections",
        LimitSubscriptions = "limit_subscriptions",
        ReservedTopic = "reserved_topic",
        ForeignToken = "foreign_token",
        LimitRate = "limit_rate",
        RateQuota = "rate_quota",
        NodeRate = "node_rate",
        PacketTooLarge = "packet_too_large",
        WildcardInTopic = "wildcard_in_topic",
        NoCredential = "no_credential",
        NoAttempt = "no_attempt",
        Reactivated = "reactivated",
        Dropped = "dropped",
        Stalled = "stalled",
        Behind = "behind",
        QueueQuota = "queue_quota",
        SessionExpired = "session_expired",
        SharedDevice = "shared_device",
        InvalidField = "invalid_field",
        NotFound = "not_found",
        AlreadyExists = "already_exists",
        IllegalTransition = "illegal_transition",
        LimitReached = "limit_reached",
        LowDisk = "low_disk",
        UnregisteredSerial = "unregistered_serial",
        EmptySelection = "empty_selection",
        UnknownNode = "unknown_node",
        OtherSecret = "other_secret",
    }
}

names! {
    /// A field of a cause.
    CauseField {
        Subject = "subject",
        State = "state",
        Tenant = "tenant",
        Certificate = "certificate",
        UsernameTag = "username_tag",
        Setting = "setting",
        RetryAfterS = "retry_after_s",
        Failure = "failure",
        Summary = "summary",
        Policy = "policy",
        Statement = "statement",
        Limit = "limit",
        Action = "action",
        Topic = "topic",
        Reason = "reason",
        ClientId = "client_id",
        Count = "count",
        Field = "field",
        Value = "value",
        What = "what",
        Name = "name",
    }
}

impl CauseCode {
    /// Returns a cause of this kind with one field.
    pub fn with(self, field: CauseField, value: impl fmt::Display) -> Cause {
        Cause::from(self).with(field, value)
    }

    /// Returns the kind of a cause that may be absent.
    pub fn of(cause: Option<&Cause>) -> CauseCode {
        cause.map_or(CauseCode::Other, Cause::kind)
    }

    /// Whether a rate limit is the cause.
    pub fn is_rate(self) -> bool {
        matches!(self, CauseCode::LimitRate | CauseCode::RateQuota | CauseCode::NodeRate)
    }
}

impl Cause {
    /// Returns a cause whose code is the reason of a disconnect, or a kind of finding.
    pub fn named(code: &str) -> Cause {
        Cause { code: code.to_owned(), ..Cause::default() }
    }

    /// Returns the denial of a `subject`, such as `certificate` or `tenant`, that is in this state.
    pub fn denied(subject: &str, state: State) -> Cause {
        CauseCode::Denied.with(CauseField::Subject, subject).with(CauseField::State, state)
    }

    /// Returns the cause for a missing object of the kind `what`.
    pub fn not_found(what: &str, value: &str) -> Cause {
        let code = match what {
            SERIAL => CauseCode::UnregisteredSerial,
            SELECTION | OWN_SELECTION => CauseCode::EmptySelection,
            NODE => CauseCode::UnknownNode,
            _ => CauseCode::NotFound,
        };
        code.with(CauseField::What, what).with(CauseField::Value, value)
    }

    /// Returns the cause for an invalid field of a request.
    pub fn invalid(field: &str, value: &str) -> Cause {
        CauseCode::InvalidField.with(CauseField::Field, field).with(CauseField::Value, value)
    }

    /// Returns the cause for a limit that is reached.
    pub fn limit(name: &str, limit: u64) -> Cause {
        CauseCode::LimitReached.with(CauseField::Name, name).with(CauseField::Limit, limit)
    }

    /// Sets a field.
    #[must_use]
    pub fn with(mut self, field: CauseField, value: impl fmt::Display) -> Cause {
        let mut value = value.to_string();
        if value.len() > VALUE_BYTES {
            value = format!("{}…", &value[..value.floor_char_boundary(VALUE_BYTES)]);
        }
        self.fields.insert(field.name().to_owned(), value);
        self
    }

    /// Removes a field, and returns its value.
    pub fn take(&mut self, field: CauseField) -> Option<String> {
        self.fields.remove(field.name())
    }

    /// Returns the value of a field, which is empty if the field is absent.
    pub fn field(&self, field: CauseField) -> &str {
        self.fields.get(field.name()).map_or("", String::as_str)
    }

    /// Returns [`CauseCode::Other`] for an unknown code.
    pub fn kind(&self) -> CauseCode {
        CauseCode::ALL.iter().copied().find(|code| code.name() == self.code).unwrap_or(CauseCode::Other)
    }

    /// Whether a reactivation or an approval removes the cause.
    pub fn is_suspension(&self) -> bool {
        match self.kind() {
            CauseCode::Denied => self.field(CauseField::State) == State::Suspended.to_string(),
            code => code == CauseCode::AwaitingApproval,
        }
    }
}

/// The metadata key of an error's cause.
#[cfg(feature = "grpc")]
const METADATA_KEY: &str = "revoq-cause-bin";

#[cfg(feature = "grpc")]
impl Cause {
    /// Adds this cause to an error.
    #[must_use]
    pub fn attach(&self, mut status: tonic::Status) -> tonic::Status {
        let value = tonic::metadata::MetadataValue::from_bytes(&prost::Message::encode_to_vec(self));
        status.metadata_mut().insert_bin(METADATA_KEY, value);
        status
    }
}

/// Returns the cause that [`Cause::attach`] has added.
#[cfg(feature = "grpc")]
pub fn of_status(status: &tonic::Status) -> Option<Cause> {
    prost::Message::decode(status.metadata().get_bin(METADATA_KEY)?.to_bytes().ok()?).ok()
}

impl From<CauseCode> for Cause {
    fn from(code: CauseCode) -> Cause {
        Cause::named(code.name())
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
            RejectionCause::Unrecorded => CauseCode::Unavailable.into(),
            RejectionCause::NotYetValid | RejectionCause::UnusableKey(_) => {
                CauseCode::InvalidCredential.into()
            }
            RejectionCause::Expired | RejectionCause::TokenExpired => CauseCode::Expired.into(),
            RejectionCause::CertificateRequired | RejectionCause::CredentialRequired => {
                CauseCode::CredentialRequired.into()
            }
        }
    }
}

/// The field `summary` is what the client may be told.
impl From<&NotTaken> for Cause {
    fn from(why: &NotTaken) -> Cause {
        let (cause, summary) = match why {
            NotTaken::NotRegistered
            | NotTaken::Unlinked(_)
            | NotTaken::Overridden(..)
            | NotTaken::SeveralTenants(..)
            | NotTaken::ChainTooLong(_) => {
                (CauseCode::NotRegistered.into(), NotTaken::NotRegistered.to_string())
            }
            NotTaken::Denied(tenant, _, state) => (
                Cause::denied("authority", *state).with(CauseField::Tenant, tenant),
                format!("authority {state}"),
            ),
            NotTaken::AuthorityExpired(..) => (CauseCode::Expired.into(), "authority expired".to_owned()),
            NotTaken::Leaf(_) => (CauseCode::InvalidCredential.into(), "certificate not valid".to_owned()),
            NotTaken::Path(authority, _) => {
                (CauseCode::InvalidCredential.into(), format!("certificate not valid for {authority}"))
            }
            NotTaken::Field(_) | NotTaken::Name(_) => {
                (CauseCode::NotRegistered.into(), "cannot create a device".to_owned())
            }
        };
        Cause::with(cause, CauseField::Summary, summary)
    }
}

impl From<&Refusal> for Cause {
    fn from(refusal: &Refusal) -> Cause {
        match refusal {
            Refusal::NotFound { what, value } => Cause::not_found(what, value),
            Refusal::Exists { what, value, .. } => {
                CauseCode::AlreadyExists.with(CauseField::What, what).with(CauseField::Value, value)
            }
            Refusal::Illegal { from, .. } => CauseCode::IllegalTransition.with(CauseField::State, from),
            Refusal::Limit { name, limit, .. } => Cause::limit(name, *limit),
            Refusal::Invalid { field, value, .. } => Cause::invalid(field, value),
            Refusal::Precondition { .. } | Refusal::TokenInvalid { .. } => CauseCode::Other.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_code_and_field() {
        let manual = include_str!("../../docs/reference/causes.md");
        let codes =
            CauseCode::ALL.iter().filter(|code| **code != CauseCode::OtherSecret).map(|code| code.name());
        let fields =
            CauseField::ALL.iter().filter(|field| **field != CauseField::Summary).map(|field| field.name());
        for name in codes.chain(fields) {
            assert!(manual.contains(&format!("`{name}`")), "{name}");
        }
    }
}
