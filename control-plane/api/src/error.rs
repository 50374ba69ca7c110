//! The error of an operation, as its caller sees it.

use std::fmt;

use revoq_credentials::{NameError, Outcome};
use revoq_proto::convert::ConvertError;
use revoq_proto::{repeat, v1};
pub use tonic::Code as ErrorCode;
use tonic::Status;
use tonic::metadata::MetadataValue;

/// Values in error messages are truncated to this length, so that a peer cannot flood the log.
const VALUE_CHARACTERS_MAX: usize = 64;

/// Metadata key: the resource is already in the requested state.
const ALREADY: &str = "already-bin";

/// Metadata key: the outcome of a request that was already executed.
const REPEATED: &str = "repeated-bin";

/// Metadata key: the invalid field of a request.
const FIELD: &str = "field-bin";

/// Metadata key: the expected value of the invalid field.
const REMEDY: &str = "remedy-bin";

/// An error with its code, message and details. Every transport uses the status codes of gRPC.
#[derive(Debug)]
pub struct ApiError(Status);

impl ApiError {
    /// Creates an error without details.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> ApiError {
        ApiError(Status::new(code, message))
    }

    /// Creates the error for an invalid field, with its value truncated.
    pub fn invalid(field: &str, value: impl fmt::Display, remedy: impl AsRef<str>) -> ApiError {
        let (value, remedy) = (shortened(&value.to_string()), remedy.as_ref());
        ApiError::new(ErrorCode::InvalidArgument, format!("{field} `{value}` is not valid: {remedy}"))
            .with_field(field, remedy)
    }

    /// Names the invalid field and its expected value.
    pub fn with_field(self, field: &str, remedy: &str) -> ApiError {
        self.with_detail(FIELD, field.as_bytes()).with_detail(REMEDY, remedy.as_bytes())
    }

    /// Reports that the resource already has the requested state.
    pub fn with_existing_state(self, state: impl fmt::Display) -> ApiError {
        self.with_detail(ALREADY, state.to_string().as_bytes())
    }

    /// Adds the outcome of a request that was already executed.
    pub fn with_outcome(self, outcome: &Outcome) -> ApiError {
        self.with_detail(REPEATED, &revoq_rows::encode(outcome))
    }

    /// Adds a revision whose fence covers an earlier change.
    pub fn with_revision(self, revision: u64) -> ApiError {
        ApiError(repeat::with_revision(self.0, revision))
    }

    /// Adds the response to a transition that repeats an earlier one.
    pub fn with_unchanged(self, response: &v1::TransitionResponse) -> ApiError {
        ApiError(repeat::with_unchanged(self.0, response))
    }

    /// The kind of error.
    pub fn code(&self) -> ErrorCode {
        self.0.code()
    }

    /// The description, in lower case.
    pub fn message(&self) -> &str {
        self.0.message()
    }

    /// The invalid field.
    pub fn field(&self) -> Option<String> {
        String::from_utf8(self.detail(FIELD)?).ok()
    }

    /// The expected value of the invalid field.
    pub fn remedy(&self) -> Option<String> {
        String::from_utf8(self.detail(REMEDY)?).ok()
    }

    /// See [`ApiError::with_outcome`].
    pub fn outcome(&self) -> Option<Outcome> {
        revoq_rows::decode(&self.detail(REPEATED)?).ok()
    }

    /// See [`ApiError::with_revision`].
    pub fn revision(&self) -> Option<u64> {
        repeat::revision(&self.0)
    }

    pub(crate) fn unchanged(&self) -> Option<v1::TransitionResponse> {
        repeat::unchanged(&self.0)
    }

    fn with_detail(mut self, key: &'static str, value: &[u8]) -> ApiError {
        self.0.metadata_mut().insert_bin(key, MetadataValue::from_bytes(value));
        self
    }

    fn detail(&self, key: &str) -> Option<Vec<u8>> {
        Some(self.0.metadata().get_bin(key)?.to_bytes().ok()?.to_vec())
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> ApiError {
        ApiError(status)
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Status {
        error.0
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
