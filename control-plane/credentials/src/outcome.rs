//! The result of a command: an outcome, or a refusal with a remedy.

use std::fmt;

use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use crate::ids::{CertificateId, Millis, NodeId, Revision, TokenId};
use crate::names::{NameError, shorten};
use crate::state::State;

/// The outcome of a successful command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Outcome {
    /// The command's revision. The change is effective on every broker node once this revision's fence
    /// completes.
    #[n(0)]
    pub revision: Revision,
    /// The number of changed rows. A transition counts credentials instead. A device's transition counts the
    /// credentials whose effective state changed. A tenant's or authority's transition counts the credentials
    /// below it. Any other transition counts the credentials whose own state changed.
    #[n(1)]
    pub changed: u64,
    /// The number of matched objects that were already in the requested state or a more severe one.
    #[n(2)]
    pub unchanged: u64,
    /// The node that was added.
    #[n(3)]
    pub node: Option<NodeId>,
    /// The certificate that was added.
    #[n(4)]
    pub certificate: Option<CertificateId>,
    /// The command's time, which is also the time of issue of an added certificate.
    #[n(5)]
    pub time: Millis,
    /// The token that was added.
    #[n(6)]
    pub token: Option<TokenId>,
}

/// The kind of a missing object. It is stored as its name, which is frozen like the text of a [`Refusal`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObjectKind {
    /// An authority.
    Authority,
    /// A broker node.
    BrokerNode,
    /// A certificate with a given serial number.
    Serial,
    /// A credential that matches a selector.
    Selection,
    /// Like [`ObjectKind::Selection`], for a caller that is limited to a tenant.
    OwnSelection,
    /// A kind on which no code depends, by its name.
    Other(String),
}

impl ObjectKind {
    fn name(&self) -> &str {
        match self {
            ObjectKind::Authority => "authority",
            ObjectKind::BrokerNode => "broker node",
            ObjectKind::Serial => "certificate with serial number",
            ObjectKind::Selection => "credential of",
            ObjectKind::OwnSelection => "credential of your tenant that matches",
            ObjectKind::Other(name) => name,
        }
    }
}

impl From<&str> for ObjectKind {
    fn from(name: &str) -> ObjectKind {
        ObjectKind::Other(name.to_owned())
    }
}

impl fmt::Display for ObjectKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl<C> Encode<C> for ObjectKind {
    fn encode<W: encode::Write>(
        &self,
        encoder: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        encoder.str(self.name())?.ok()
    }
}

impl<'b, C> Decode<'b, C> for ObjectKind {
    fn decode(decoder: &mut Decoder<'b>, _: &mut C) -> Result<ObjectKind, decode::Error> {
        use ObjectKind::{Authority, BrokerNode, OwnSelection, Selection, Serial};
        let name = decoder.str()?;
        let known = [Authority, BrokerNode, Serial, Selection, OwnSelection]
            .into_iter()
            .find(|kind| kind.name() == name);
        Ok(known.unwrap_or_else(|| name.into()))
    }
}

/// The reason why a command was refused. A refused command writes only an audit entry.
///
/// The `Display` text, including every field that `apply` fills in, is frozen: it enters the hash-chained
/// audit log, which must be identical on replicas of different releases.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Encode, Decode)]
pub enum Refusal {
    /// A named object does not exist.
    #[error("there is no {what} `{value}`")]
    #[n(0)]
    NotFound {
        /// The kind of object.
        #[n(0)]
        what: ObjectKind,
        /// The object's name.
        #[n(1)]
        value: String,
    },
    /// The object to be created already exists.
    #[error("{what} `{value}` exists already; {remedy}")]
    #[n(1)]
    Exists {
        /// The kind of object.
        #[n(0)]
        what: String,
        /// The object's name.
        #[n(1)]
        value: String,
        /// The suggested remedy.
        #[n(2)]
        remedy: String,
    },
    /// A transition that the state does not allow.
    #[error("{subject} is {from} and cannot become {to}")]
    #[n(2)]
    Illegal {
        /// The target of the transition.
        #[n(0)]
        subject: String,
        /// The target's current state.
        #[n(1)]
        from: State,
        /// The requested state.
        #[n(2)]
        to: State,
    },
    /// A named limit is reached.
    #[error("the limit {name} of {limit} is reached; {remedy}")]
    #[n(3)]
    Limit {
        /// The limit's name; see [`limits`](crate::limits).
        #[n(0)]
        name: String,
        /// The limit's value.
        #[n(1)]
        limit: u64,
        /// The suggested remedy.
        #[n(2)]
        remedy: String,
    },
    /// An invalid value.
    #[error("{field} `{value}` is not valid: {remedy}")]
    #[n(4)]
    Invalid {
        /// The field.
        #[n(0)]
        field: String,
        /// The value, truncated to 64 characters.
        #[n(1)]
        value: String,
        /// The rule for valid values.
        #[n(2)]
        remedy: String,
    },
    /// The join token is unknown, expired, used up, or for another kind of node.
    #[error("the join token {problem}; make a new one with `revoqctl cluster join`")]
    #[n(5)]
    TokenInvalid {
        /// Why the token is invalid.
        #[n(0)]
        problem: String,
    },
    /// The values are valid, but the state of another object prevents the command.
    #[error("{subject} {problem}; {remedy}")]
    #[n(6)]
    Precondition {
        /// The object that blocks the command.
        #[n(0)]
        subject: String,
        /// Why it blocks the command.
        #[n(1)]
        problem: String,
        /// The suggested remedy.
        #[n(2)]
        remedy: String,
    },
}

impl Refusal {
    /// The error code, which is the outcome of the audit entry.
    pub fn code(&self) -> &'static str {
        match self {
            Refusal::NotFound { .. } => "not_found",
            Refusal::Exists { .. } => "exists",
            Refusal::Illegal { .. } => "illegal_transition",
            Refusal::Limit { .. } => "limit",
            Refusal::Invalid { .. } => "invalid",
            Refusal::TokenInvalid { .. } => "token_invalid",
            Refusal::Precondition { .. } => "failed_precondition",
        }
    }
}

#[expect(missing_docs, reason = "each constructs the variant of its name")]
impl Refusal {
    pub fn not_found(what: impl Into<ObjectKind>, value: &(impl ToString + ?Sized)) -> Refusal {
        Refusal::NotFound { what: what.into(), value: value.to_string() }
    }

    pub fn exists(what: &str, value: &(impl ToString + ?Sized), remedy: impl Into<String>) -> Refusal {
        Refusal::Exists { what: what.to_owned(), value: value.to_string(), remedy: remedy.into() }
    }

    pub fn invalid(field: &str, value: &(impl ToString + ?Sized), remedy: impl Into<String>) -> Refusal {
        Refusal::Invalid {
            field: field.to_owned(),
            value: shorten(&value.to_string()),
            remedy: remedy.into(),
        }
    }

    pub fn limit(name: &str, limit: u64, remedy: impl Into<String>) -> Refusal {
        Refusal::Limit { name: name.to_owned(), limit, remedy: remedy.into() }
    }

    pub fn token(problem: impl Into<String>) -> Refusal {
        Refusal::TokenInvalid { problem: problem.into() }
    }

    pub fn precondition(
        subject: impl Into<String>,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Refusal {
        Refusal::Precondition { subject: subject.into(), problem: problem.into(), remedy: remedy.into() }
    }
}

impl From<NameError> for Refusal {
    fn from(error: NameError) -> Refusal {
        Refusal::invalid(error.field, &error.value, error.rule)
    }
}
