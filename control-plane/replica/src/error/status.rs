//! The control plane's single mapping from errors to gRPC status codes.
//!
//! Messages carry the field, the value and the remedy. Internal errors are logged, and not returned to the
//! caller.

use revoq_api::ApiError;
use revoq_consensus::Error as Consensus;
use revoq_credentials::Cause;
use revoq_credentials::Refusal;
use revoq_proto::CONFIGURATION_CHANGED;
use revoq_state::OVERTAKEN_RUN;
use tonic::{Code, Status};
use tracing::error;

use super::Error;

/// The message that a replica returns after a fault has stopped it.
pub(crate) const STOPPED: &str = "this replica has stopped; try another replica";

impl From<Error> for ApiError {
    fn from(error: Error) -> ApiError {
        let code = code(&error);
        if code == Code::Internal {
            error!(%error, "internal error");
            return ApiError::new(code, "internal error; see the replica's log");
        }
        let plain = ApiError::new(code, message(&error)).with_cause(error.cause());
        match &error {
            Error::Invalid { field, remedy, .. } => plain.with_field(field, remedy),
            Error::Refused(Refusal::Invalid { field, remedy, .. }) => plain.with_field(field, remedy),
            Error::Refused(Refusal::Illegal { from, to, .. }) if from == to => {
                plain.with_existing_state(from).with_reason("already_in_state")
            }
            Error::Refused(Refusal::Illegal { .. }) => plain.with_reason("illegal_transition"),
            Error::Refused(Refusal::Precondition { subject, .. }) if subject == "the idempotency key" => {
                plain.with_reason("idempotency_key_reused")
            }
            Error::Refused(Refusal::Precondition { subject, .. }) if subject == OVERTAKEN_RUN => {
                plain.with_reason(CONFIGURATION_CHANGED)
            }
            Error::Refused(Refusal::Limit { name, .. }) if name == "requests_kept_max" => {
                plain.without_room_for_key()
            }
            Error::ChangeRate { retry_after_s, .. } => plain.with_retry_after(*retry_after_s),
            Error::UnexpectedCount(_) => plain.with_reason("unexpected_count"),
            Error::Repeated(outcome) => plain.with_outcome(outcome),
            Error::NothingToDelete { revision, .. } => plain.with_revision(revision.0),
            _ => plain,
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        ApiError::from(error).into()
    }
}

impl Error {
    /// Returns the cause, as data.
    pub fn cause(&self) -> Cause {
        match self {
            Error::Invalid { field, value, .. } => Cause::invalid(field, value),
            Error::NotFound { what, value } => Cause::not_found(what, value),
            Error::NothingToDelete { cause, .. } => cause.cause(),
            Error::Limit { name, limit, .. } => Cause::limit(name, *limit),
            Error::ChangeRate { per_minute, .. } => Cause::limit("quota_change_rate", *per_minute),
            Error::LowDisk => Cause::LowDisk,
            Error::Refused(refusal) => refusal.into(),
            _ => match code(self) {
                Code::Unavailable => Cause::Unavailable,
                Code::Unknown => Cause::OutcomeUnknown,
                Code::PermissionDenied | Code::Unauthenticated => Cause::PermissionDenied,
                _ => Cause::Other,
            },
        }
    }
}

/// Maps an error to its gRPC status code.
fn code(error: &Error) -> Code {
    match error {
        Error::Invalid { .. } => Code::InvalidArgument,
        Error::NotFound { .. } | Error::NothingToDelete { .. } => Code::NotFound,
        Error::Precondition(_) | Error::UnexpectedCount(_) => Code::FailedPrecondition,
        Error::Forbidden(_) => Code::PermissionDenied,
        Error::Unauthenticated(_) => Code::Unauthenticated,
        Error::Limit { .. } | Error::ChangeRate { .. } | Error::LowDisk => Code::ResourceExhausted,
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
        | Error::Archive(_)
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
            (Error::NotFound { what: "device".into(), value: "x".into() }, Code::NotFound, "no device `x`"),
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
            let status = Status::from(error);
            assert_eq!(status.code(), code, "{shown}");
            assert!(status.message().contains(text), "{shown}: {}", status.message());
            assert!(code != Code::Internal || !status.message().contains(&shown), "{shown} must not leak");
        }
    }
}
