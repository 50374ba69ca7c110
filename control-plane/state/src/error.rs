//! The error of queries and plans.

use revoq_credentials::Refusal;
use revoq_rows::ReadError;

/// Why a query failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Reading the store failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The request was rejected.
    #[error(transparent)]
    Refused(#[from] Refusal),
}
