//! A cause with the words that describe it.

use std::fmt::Display;

use revoq_credentials::Cause;
use revoq_proto::v1;

/// Why a client or its request was refused, slowed or disconnected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Explanation {
    pub(crate) cause: Cause,
    /// The reason string for the client. Repeats have the same summary.
    pub(crate) summary: String,
    /// The text for the operator, with details and advice.
    pub(crate) text: String,
}

impl Explanation {
    pub(crate) fn new(cause: impl Into<Cause>, summary: impl Into<String>) -> Explanation {
        let summary = summary.into();
        Explanation { cause: cause.into(), text: summary.clone(), summary }
    }

    /// Converts a replica's refusal. Unless it has a summary, the client may be told all of `text`.
    pub(crate) fn from_replica(cause: &v1::Cause, text: String) -> Explanation {
        Explanation { cause: cause.into(), summary: cause.summary().unwrap_or(&text).to_owned(), text }
    }

    /// Adds details or advice for the operator.
    pub(crate) fn detailed(self, detail: impl Display) -> Explanation {
        Explanation { text: format!("{}; {detail}", self.text), ..self }
    }
}
