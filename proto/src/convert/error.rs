//! The error for an invalid protobuf message.
use revoq_credentials::NameError;

/// A protobuf field whose value is not valid for its domain type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} `{value}` is not valid: {remedy}")]
pub struct ConvertError {
    /// The field name from the `.proto` file. Nested fields are separated by dots.
    pub field: &'static str,
    /// The received value, possibly truncated.
    pub value: String,
    /// A description of the expected value.
    pub remedy: String,
}

impl ConvertError {
    /// The maximum number of characters of a value that an error quotes.
    const VALUE_MAX: usize = 64;

    /// Creates an error, truncating a long value.
    pub fn new(field: &'static str, value: impl AsRef<str>, remedy: impl Into<String>) -> ConvertError {
        let value = value.as_ref();
        let mut shortened: String = value.chars().take(Self::VALUE_MAX).collect();
        if shortened.len() < value.len() {
            shortened.push('…');
        }
        ConvertError { field, value: shortened, remedy: remedy.into() }
    }

    /// Creates the error for a missing required field.
    #[must_use]
    pub fn missing(field: &'static str) -> ConvertError {
        ConvertError::new(field, "", "this field is required")
    }

    /// Converts a [`NameError`], replacing its field name with the protobuf one.
    #[must_use]
    pub fn name(field: &'static str, error: NameError) -> ConvertError {
        // The value is already truncated.
        ConvertError { field, value: error.value, remedy: error.rule.to_owned() }
    }
}
