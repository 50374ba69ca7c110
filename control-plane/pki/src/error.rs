//! The crate's error type.

use std::fmt;

use revoq_rows::ReadError;
use revoq_state::cluster::key_rotation::SealingKeyId;

/// A key or certificate cannot be created or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The caller's input is invalid.
    #[error("{field} `{value}` is not valid: {remedy}")]
    Invalid { field: &'static str, value: String, remedy: String },
    #[error("there is no {what} `{value}`")]
    NotFound { what: &'static str, value: String },
    /// The authority cannot sign in its current state.
    #[error("{0}")]
    Precondition(String),
    #[error("{what} is damaged: {detail}")]
    Corrupt { what: &'static str, detail: String },
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("cannot decrypt sealed data with this cluster's key-encryption key")]
    Sealed,
    #[error(
        "this replica lacks key-encryption key {0}: start a replica that has it (see `revoqctl cluster keys`) or, \
         if all of those are lost, restore a backup"
    )]
    MissingKey(SealingKeyId),
    #[error("the system's random number generator failed")]
    Randomness,
    /// A key or certificate could not be generated. This is never the caller's fault.
    #[error("signing failed: {0}")]
    Signing(String),
}

impl Error {
    pub fn invalid(field: &'static str, value: impl fmt::Display, remedy: impl Into<String>) -> Error {
        Error::Invalid { field, value: value.to_string(), remedy: remedy.into() }
    }

    pub fn corrupt(what: &'static str, detail: impl fmt::Display) -> Error {
        Error::Corrupt { what, detail: detail.to_string() }
    }
}
