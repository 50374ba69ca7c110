//! The control plane's single mapping from errors to gRPC status codes.
//!
//! Messages carry the field, the value and the remedy. Internal errors are logged, and not returned to the
//! caller.

use axum::http::StatusCode;
use revoq_consensus::Error as Consensus;
use revoq_credentials::{NameError, Outcome, Refusal};
use revoq_proto::convert::ConvertError;
use revoq_proto::repeat;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use tracing::error;

use crate::error::Error;

/// The message that a replica returns after a fault has stopped it.
pub(crate) const STOPPED: &str = "this replica has stopped; try another replica";

/// Metadata key: the resource is already in the requested state.
const ALREADY: &str = "already-bin";
/// Metadata key: the outcome of a request that was already executed.
const REPEATED: &str = "repeated-bin";
/// Metadata key: the invalid field of a request.
pub(crate) const FIELD: &str = "field-bin";
/// Metadata key: the expected value of the invalid field.
pub(crate) const REMEDY: &str = "remedy-bin";

/// Converts an error to the status for the caller.
#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
pub(crate) fn status(error: Error) -> Status {
    let code = code(&error);
    if code == Code::Internal {
        error!(%error, "internal error");
        return Status::internal("internal error; see the replica's log");
    }
    let mut status = Status::new(code, message(&error));
    let mut set_detail = |key, text: &[u8]| {
        status.metadata_mut().insert_bin(key, MetadataValue::from_bytes(text));
    };
    match &error {
        Error::Invalid { field, remedy, .. } => {
            set_detail(FIELD, field.as_bytes());
            set_detail(REMEDY, remedy.as_bytes());
        }
        Error::Refused(Refusal::Invalid { field, remedy, .. }) => {
            set_detail(FIELD, field.as_bytes());
            set_detail(REMEDY, remedy.as_bytes());
        }
        Error::Refused(Refusal::Illegal { from, to, .. }) if from == to => {
            set_detail(ALREADY, from.to_string().as_bytes());
        }
        Error::Repeated(outcome) => set_detail(REPEATED, &revoq_rows::encode(outcome)),
        Error::NothingToDelete { revision, .. } => return repeat::with_revision(status, revision.0),
        _ => {}
    }
    status
}

/// Returns one detail of a rejection from the status metadata.
pub(crate) fn rejection_detail(status: &Status, key: &str) -> Option<String> {
    let bytes = status.metadata().get_bin(key)?.to_bytes().ok()?;
    String::from_utf8(bytes.to_vec()).ok()
}

/// Returns the outcome of a request that was already executed.
pub(crate) fn repeated(status: &Status) -> Option<Outcome> {
    revoq_rows::decode(&status.metadata().get_bin(REPEATED)?.to_bytes().ok()?).ok()
}

/// Maps a gRPC status code to an HTTP status code.
pub(crate) fn http_code(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound | Code::OutOfRange => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        // The request may have been executed. It can be retried with an idempotency key.
        Code::Unknown => StatusCode::GATEWAY_TIMEOUT,
        Code::Ok | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Maps an error to its gRPC status code.
fn code(error: &Error) -> Code {
    match error {
        Error::Invalid { .. } => Code::InvalidArgument,
        Error::NotFound { .. } | Error::NothingToDelete { .. } => Code::NotFound,
        Error::Precondition(_) => Code::FailedPrecondition,
        Error::Forbidden(_) => Code::PermissionDenied,
        Error::Unauthenticated(_) => Code::Unauthenticated,
        Error::Limit { .. } => Code::ResourceExhausted,
        Error::Unavailable(_) => Code::Unavailable,
        Error::Repeated(_) => Code::AlreadyExists,
        Error::Refused(refusal) => refused(refusal),
        Error::Consensus(consensus) => replicated(consensus),
        Error::Read(_)
        | Error::Config { .. }
        | Error::ConfigFile { .. }
        | Error::File { .. }
        | Error::Corrupt { .. }
        | Error::StateGone { .. }
        | Error::Outdated { .. }
        | Error::Removed
        | Error::Survivor
        | Error::Backup { .. }
        | Error::Listen { .. }
        | Error::Join(_)
        | Error::Sealed
        | Error::Shared(_)
        | Error::Randomness
        | Error::Signing(_)
        | Error::Tls(_)
        | Error::Transport(_) => Code::Internal,
    }
}

fn refused(refusal: &Refusal) -> Code {
    match refusal {
        Refusal::NotFound { .. } => Code::NotFound,
        Refusal::Exists { .. } => Code::AlreadyExists,
        Refusal::Illegal { .. } | Refusal::Precondition { .. } => Code::FailedPrecondition,
        Refusal::Limit { .. } => Code::ResourceExhausted,
        Refusal::Invalid { .. } => Code::InvalidArgument,
        Refusal::TokenInvalid { .. } => Code::PermissionDenied,
    }
}

fn replicated(error: &Consensus) -> Code {
    match error {
        Consensus::NoLeader
        | Consensus::NotLeader { .. }
        | Consensus::Stopped(_)
        | Consensus::Disk { .. }
        | Consensus::Diverged { .. }
        | Consensus::Lost { .. }
        | Consensus::Damaged { .. }
        | Consensus::Late { .. } => Code::Unavailable,
        Consensus::Unknown(_) => Code::Unknown,
        Consensus::Refused { .. } => Code::ResourceExhausted,
        Consensus::Compacted { .. } => Code::OutOfRange,
        Consensus::Membership(_) => Code::FailedPrecondition,
        Consensus::Storage(_) | Consensus::Address { .. } | Consensus::Config(_) | Consensus::Peer(_) => {
            Code::Internal
        }
    }
}

fn message(error: &Error) -> String {
    match error {
        Error::Consensus(inner @ (Consensus::NoLeader | Consensus::NotLeader { .. })) => {
            format!("{inner}; nothing changed, try again in a second")
        }
        // The cause is in the replica's log.
        Error::Consensus(
            Consensus::Disk { .. }
            | Consensus::Diverged { .. }
            | Consensus::Lost { .. }
            | Consensus::Damaged { .. },
        ) => STOPPED.to_owned(),
        Error::Consensus(inner @ Consensus::Unknown(_)) => {
            format!("{inner}; the change may have happened: read before you try again")
        }
        other => other.to_string(),
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        status(error)
    }
}

impl From<NameError> for Error {
    fn from(error: NameError) -> Error {
        Error::invalid(error.field, error.value, error.rule)
    }
}

impl From<ConvertError> for Error {
    fn from(error: ConvertError) -> Error {
        Error::invalid(error.field, error.value, error.remedy)
    }
}

impl From<revoq_credentials::Error> for Error {
    fn from(error: revoq_credentials::Error) -> Error {
        match error {
            revoq_credentials::Error::Read(error) => Error::Read(error),
            revoq_credentials::Error::Refused(refusal) => Error::Refused(refusal),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_map_to_the_documented_status_codes() {
        let refusal = |refusal: Refusal| Error::Refused(refusal);
        let exists = Refusal::Exists { what: "device".into(), value: "x".into(), remedy: "y".into() };
        let limit = Refusal::Limit { name: "tenants_max".into(), limit: 1, remedy: "y".into() };
        let table = [
            (Error::invalid("csr", "x", "y"), Code::InvalidArgument, "csr `x` is not valid: y"),
            (Error::NotFound { what: "device", value: "x".into() }, Code::NotFound, "no device `x`"),
            (Error::Precondition("x is revoked".into()), Code::FailedPrecondition, "x is revoked"),
            (refusal(exists), Code::AlreadyExists, "device `x` exists already"),
            (refusal(limit), Code::ResourceExhausted, "tenants_max"),
            (
                refusal(Refusal::TokenInvalid { problem: "is used up".into() }),
                Code::PermissionDenied,
                "used up",
            ),
            (Consensus::NoLeader.into(), Code::Unavailable, "nothing changed, try again"),
            (Consensus::Unknown("late".into()).into(), Code::Unknown, "may have happened: read before"),
            (Consensus::Compacted { oldest: 7 }.into(), Code::OutOfRange, "7"),
            (
                Consensus::Disk { path: "/path".into(), reason: "full".into() }.into(),
                Code::Unavailable,
                "try another replica",
            ),
            (Error::Sealed, Code::Internal, "internal error"),
            (Error::Signing("secret".into()), Code::Internal, "internal error"),
            (Consensus::Storage("/path".into()).into(), Code::Internal, "internal error"),
        ];
        for (error, code, text) in table {
            let shown = error.to_string();
            let status = status(error);
            assert_eq!(status.code(), code, "{shown}");
            assert!(status.message().contains(text), "{shown}: {}", status.message());
            assert!(code != Code::Internal || !status.message().contains(&shown), "{shown} must not leak");
        }
    }
}
