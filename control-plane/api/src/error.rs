//! The error of an operation, as its caller sees it.

use std::fmt;
use std::num::NonZeroU32;

use revoq_credentials::{Cause, NameError, Outcome};
use revoq_proto::convert::ConvertError;
use revoq_proto::v1;

/// Values in error messages are truncated to this length, so that a peer cannot flood the log.
const VALUE_CHARACTERS_MAX: usize = 64;
const RESULT_WITHHELD: &str = "result_withheld";

/// The kind of an error. Every transport uses the status codes of gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "defined by gRPC")]
pub enum ErrorCode {
    Cancelled,
    Unknown,
    InvalidArgument,
    DeadlineExceeded,
    NotFound,
    AlreadyExists,
    PermissionDenied,
    ResourceExhausted,
    FailedPrecondition,
    Aborted,
    OutOfRange,
    Unimplemented,
    Internal,
    Unavailable,
    DataLoss,
    Unauthenticated,
}

/// The error of an operation.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiError {
    code: ErrorCode,
    message: String,
    /// The machine-readable details.
    pub details: Box<ErrorDetails>,
}

/// The details that some errors have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ErrorDetails {
    /// See [`ApiError::with_reason`].
    pub reason: Option<String>,
    /// The cause, as data.
    pub cause: Option<Cause>,
    /// The invalid field of the request.
    pub field: Option<String>,
    /// The expected value of the invalid field.
    pub remedy: Option<String>,
    /// See [`ApiError::with_existing_state`].
    pub existing_state: Option<String>,
    /// See [`ApiError::with_outcome`].
    pub outcome: Option<Outcome>,
    /// See [`ApiError::with_revision`].
    pub revision: Option<u64>,
    /// See [`ApiError::with_unchanged`].
    pub unchanged: Option<v1::TransitionResponse>,
    /// See [`ApiError::without_room_for_key`].
    pub lacks_room_for_key: bool,
    /// See [`ApiError::with_retry_after`].
    pub retry_after_s: Option<NonZeroU32>,
}

impl ApiError {
    /// Creates an error without details.
    pub fn new(code: impl Into<ErrorCode>, message: impl Into<String>) -> ApiError {
        ApiError { code: code.into(), message: message.into(), details: Box::default() }
    }

    /// Creates the error for an invalid field, with its value truncated.
    pub fn invalid(field: &str, value: impl fmt::Display, remedy: impl AsRef<str>) -> ApiError {
        let value = shortened(&value.to_string());
        let remedy = remedy.as_ref();
        ApiError::new(ErrorCode::InvalidArgument, format!("{field} `{value}` is not valid: {remedy}"))
            .with_field(field, remedy)
            .with_cause(Cause::invalid(field, &value))
    }

    /// Adds the cause that the message describes.
    pub fn with_cause(mut self, cause: impl Into<Cause>) -> ApiError {
        self.details.cause = Some(cause.into());
        self
    }

    /// Names the invalid field and its expected value.
    pub fn with_field(mut self, field: &str, remedy: &str) -> ApiError {
        self.details.field = Some(field.to_owned());
        self.details.remedy = Some(remedy.to_owned());
        self
    }

    /// Adds a stable code in snake case, for an error that callers must tell from others of its kind.
    pub fn with_reason(mut self, reason: &str) -> ApiError {
        self.details.reason = Some(reason.to_owned());
        self
    }

    /// Reports that the resource already has the requested state.
    pub fn with_existing_state(mut self, state: impl fmt::Display) -> ApiError {
        self.details.existing_state = Some(state.to_string());
        self
    }

    /// Adds the outcome of a request that was already executed.
    pub fn with_outcome(mut self, outcome: &Outcome) -> ApiError {
        self.details.outcome = Some(*outcome);
        self
    }

    /// Adds a revision whose fence covers an earlier change.
    pub fn with_revision(mut self, revision: u64) -> ApiError {
        self.details.revision = Some(revision);
        self
    }

    /// Adds the response to a transition that repeats an earlier one.
    pub fn with_unchanged(mut self, response: &v1::TransitionResponse) -> ApiError {
        self.details.unchanged = Some(response.clone());
        if response.revision == 0 { self } else { self.with_revision(response.revision) }
    }

    /// Reports that the request was not executed, because its idempotency key cannot be stored.
    pub fn without_room_for_key(mut self) -> ApiError {
        self.details.lacks_room_for_key = true;
        self
    }

    /// Reports that the request is safe to repeat, and can succeed after this many seconds.
    pub fn with_retry_after(mut self, seconds: u32) -> ApiError {
        self.details.retry_after_s = NonZeroU32::new(seconds);
        self
    }

    /// The kind of error.
    pub fn code(&self) -> ErrorCode {
        self.code
    }

    /// Reports that the request took effect, and only its result is withheld.
    pub fn despite_effect(self) -> ApiError {
        self.with_reason(RESULT_WITHHELD)
    }

    /// Whether the request may have been executed despite the error.
    pub fn may_have_taken_effect(&self) -> bool {
        use ErrorCode::{Cancelled, DataLoss, DeadlineExceeded, Internal, Unknown};
        matches!(self.code, Cancelled | DataLoss | DeadlineExceeded | Internal | Unknown)
            || self.details.reason.as_deref() == Some(RESULT_WITHHELD)
    }

    /// The description, in lower case.
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl From<NameError> for ApiError {
    fn from(error: NameError) -> ApiError {
        ApiError::invalid(error.field, error.value, error.rule)
    }
}

impl From<ConvertError> for ApiError {
    fn from(error: ConvertError) -> ApiError {
        ApiError::invalid(error.field, error.value, error.remedy)
    }
}

/// Truncates a value to 64 characters and replaces control characters.
pub fn shortened(value: &str) -> String {
    let mut short: String = value
        .chars()
        .take(VALUE_CHARACTERS_MAX)
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect();
    if value.chars().nth(VALUE_CHARACTERS_MAX).is_some() {
        short.push('…');
    }
    short
}
