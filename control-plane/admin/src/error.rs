//! Errors, with their exit codes and suggested remedies.
use std::path::{Path, PathBuf};

use revoq_api::ApiError;
use revoq_credentials::pem::PemError;
use revoq_credentials::{Cause, PolicyError, Username};
use revoq_proto::{cause, repeat, v1};
use tonic::{Code, Status};

use crate::password_list::PasswordListErrors;
use crate::view::PublishOutcome;

/// Exit codes, as `revoqctl help` lists them.
pub mod exit {
    /// Success.
    pub const OK: u8 = 0;
    /// Any other failure, such as a file error or an internal server error.
    pub const FAILURE: u8 = 1;
    /// The command line or a value in it is not valid.
    pub const USAGE: u8 = 2;
    /// The named object does not exist.
    pub const NOT_FOUND: u8 = 3;
    /// Rejected in the current state: an illegal transition, a name conflict or a limit.
    pub const REFUSED: u8 = 4;
    /// The administrator is not authorized or not authenticated.
    pub const PERMISSION: u8 = 5;
    /// No replica responded, or there is no quorum. Nothing was changed.
    pub const UNAVAILABLE: u8 = 6;
    /// The change is committed, but not confirmed on every broker node.
    pub const UNCONFIRMED: u8 = 7;
    /// It is unknown whether the change was made.
    pub const UNKNOWN: u8 = 8;
    /// The audit log failed verification.
    pub const AUDIT: u8 = 9;
    /// The cluster differs from its configuration file.
    pub const DRIFT: u8 = 10;
}

/// The list of exit codes in the help text.
pub const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  failure, such as an unreadable file or context, or an internal error in a replica
  2  usage: the command line or a value in it is not valid
  3  not found: the named object does not exist
  4  refused: an illegal state transition, a name conflict, a limit, or a declined prompt
  5  permission denied: insufficient role, or an expired or removed certificate
  6  unavailable: no replica responded or there is no quorum; nothing was changed
  7  unconfirmed: the change is committed, but not confirmed on every broker node or in the archive
  8  unknown: the change may have been made; check before you retry anything but a denial
  9  the audit log failed verification
  10  drift: the cluster differs from the file of `apply --fail-on-drift`";

/// A command's failure. `Display` describes the problem, and [`Error::remedy`] suggests the next step.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An invalid value on the command line or in a file.
    #[error("{field}: {value:?} is not valid: {remedy}")]
    Value {
        /// The flag or field.
        field: &'static str,
        /// The rejected value.
        value: String,
        /// A description of the valid values.
        remedy: String,
    },
    /// Conflicting or missing flags.
    #[error("{0}")]
    Usage(String),
    /// A file that cannot be read or written.
    #[error("{action} {}: {source}", path.display())]
    File {
        /// The failed operation, such as "read" or "write".
        action: &'static str,
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
    /// A segment in a backup directory cannot be read or written.
    #[error(transparent)]
    Segments(#[from] revoq_archive::Error),
    /// An invalid policy file.
    #[error("{}: {problem}", path.display())]
    Policy {
        /// The file's path.
        path: PathBuf,
        /// The offending line, and how to correct it.
        problem: PolicyError,
    },
    /// A password list with invalid lines. Nothing was changed.
    #[error("{}: nothing was imported, because of these errors:\n{problems}", path.display())]
    PasswordList {
        /// The file's path.
        path: PathBuf,
        /// The problem with each invalid line.
        problems: PasswordListErrors,
    },
    /// The input of a bulk change has invalid entries. Nothing was changed.
    #[error("nothing was changed, because of these errors:{0}")]
    BulkInput(String),
    /// The reasons why another broker's configuration cannot be imported. Nothing was changed.
    #[error("nothing was imported:\n  {}", .0.join("\n  "))]
    ImportRefused(Vec<String>),
    /// A bulk change that failed before it was complete.
    #[error("at least {done} of {total} entries are committed; the next request failed: {source}")]
    BulkInterrupted {
        /// The number of entries that are known to be committed.
        done: usize,
        /// The number of entries in the input.
        total: usize,
        /// The cause.
        source: Box<Error>,
    },
    /// The failure to apply an object of a configuration file.
    #[error("{place}: {source}")]
    Declared {
        /// The line and the object.
        place: String,
        /// The cause.
        source: Box<Error>,
    },
    /// This many objects differ from the configuration file.
    #[error("the cluster differs from the file in {0} of its objects")]
    Drift(usize),
    /// An import that failed before it was complete.
    #[error("{set} of {wanted} passwords were set; the import failed at {username}: {source}")]
    Import {
        /// The number of passwords that were set.
        set: usize,
        /// The number of passwords to set.
        wanted: usize,
        /// The first username that failed.
        username: Username,
        /// The cause of that failure.
        source: Box<Error>,
    },
    /// A problem with the contexts file or a bundle.
    #[error("{place}: {reason}")]
    Context {
        /// The affected file or context.
        place: String,
        /// A description of the problem.
        reason: String,
        /// The suggested next step.
        remedy: String,
    },
    /// An invalid certificate, key or address.
    #[error(transparent)]
    Input(#[from] revoq_proto::Error),
    /// A replica rejected the request, or none responded.
    #[error("{}", status_text(.0))]
    Status(Box<Status>),
    /// The named object does not exist.
    #[error("{what} {value:?} does not exist")]
    NotFound {
        /// The kind of object, such as "authority" or "session".
        what: &'static str,
        /// The object's name.
        value: String,
        /// How to list the existing objects.
        remedy: &'static str,
    },
    /// Not every broker node has confirmed the change.
    #[error(
        "revision {revision} is committed, but {unconfirmed} of {nodes} broker nodes have not confirmed it"
    )]
    Unconfirmed {
        /// The revision of the change.
        revision: u64,
        /// The number of broker nodes that have not confirmed it.
        unconfirmed: usize,
        /// The total number of broker nodes.
        nodes: usize,
    },
    /// The change is committed, but no replica reported its fence.
    #[error("revision {revision} is committed, but its fence cannot be followed: {}", status_text(.status))]
    FenceUnavailable {
        /// The revision of the change.
        revision: u64,
        /// The error from following the fence.
        status: Box<Status>,
    },
    /// The change is committed, but `--archived` got no confirmation.
    #[error("revision {revision} is committed, but not confirmed as archived: {obstacle}")]
    NotArchived {
        /// The revision of the change.
        revision: u64,
        /// The last known cause.
        obstacle: String,
    },
    /// A drained node still had sessions when `--wait` timed out.
    #[error("{node} is drained, but still has sessions")]
    DrainTimeout {
        /// The node's name.
        node: String,
    },
    /// A message was published, but `--wait` got no reply.
    #[error("{}", .0.summary())]
    NoReply(PublishOutcome),
    /// The audit log was tampered with, or is incomplete.
    #[error("the audit log failed verification: {0}")]
    Audit(String),
    /// A response lacks a field that the protocol requires.
    #[error("the control plane's response is missing {0}")]
    IncompleteResponse(&'static str),
    /// The user did not confirm the operation.
    #[error("not confirmed: nothing was changed")]
    Declined,
    /// Writing to standard output failed, usually because the reader closed the pipe.
    #[error("standard output: {0}")]
    Output(std::io::Error),
}

impl From<PemError> for Error {
    fn from(error: PemError) -> Error {
        Error::Input(error.into())
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        Error::Status(Box::new(status))
    }
}

impl Error {
    /// Creates an [`Error::Value`], truncating a long value.
    pub fn value(field: &'static str, value: &str, remedy: impl Into<String>) -> Error {
        let shortened: String = value.chars().take(80).collect();
        Error::Value { field, value: shortened, remedy: remedy.into() }
    }

    /// Returns a closure that creates an [`Error::File`], for `map_err`.
    pub fn file(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
        let path = path.to_owned();
        move |source| Error::File { action, path, source }
    }

    /// The process's exit code.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Error::Value { .. } | Error::Policy { .. } | Error::PasswordList { .. } => exit::USAGE,
            Error::Usage(_) | Error::Input(_) | Error::BulkInput(_) => exit::USAGE,
            // Other codes would imply that nothing was changed.
            Error::Import { set: 1.., .. } | Error::BulkInterrupted { .. } => exit::FAILURE,
            Error::Import { source, .. } | Error::Declared { source, .. } => source.exit_code(),
            Error::Drift(_) => exit::DRIFT,
            Error::Context { .. } | Error::File { .. } | Error::IncompleteResponse(_) => exit::FAILURE,
            Error::Status(status) => status_exit_code(status.code()),
            Error::NotFound { .. } => exit::NOT_FOUND,
            Error::Unconfirmed { .. } | Error::FenceUnavailable { .. } | Error::DrainTimeout { .. } => {
                exit::UNCONFIRMED
            }
            Error::NotArchived { .. } => exit::UNCONFIRMED,
            Error::NoReply(PublishOutcome::NoSubscribers) => exit::NOT_FOUND,
            Error::NoReply(PublishOutcome::Queued) => exit::UNCONFIRMED,
            Error::NoReply(_) => exit::UNKNOWN,
            Error::Audit(_) => exit::AUDIT,
            Error::Declined | Error::ImportRefused(_) => exit::REFUSED,
            Error::Output(_) | Error::Segments(_) => exit::FAILURE,
        }
    }

    /// The cause and the message, as one line of JSON.
    pub(crate) fn to_json(&self) -> String {
        let v1::Cause { code, fields } = self.cause().into();
        serde_json::json!({ "code": code, "fields": fields, "message": self.to_string() }).to_string()
    }

    fn cause(&self) -> Cause {
        let known = match self {
            Error::Status(status) => cause::of_status(status).filter(|cause| *cause != Cause::Other),
            Error::Value { field, value, .. } => Some(Cause::invalid(field, value)),
            Error::NotFound { what, value, .. } => Some(Cause::not_found(&(*what).into(), value)),
            Error::ImportRefused(_) => Some(Cause::InvalidInput),
            Error::File { source, .. } if source.kind() == std::io::ErrorKind::InvalidData => {
                Some(Cause::InvalidInput)
            }
            Error::Import { source, .. }
            | Error::Declared { source, .. }
            | Error::BulkInterrupted { source, .. } => Some(source.cause()),
            _ => None,
        };
        known.unwrap_or(match self.exit_code() {
            exit::USAGE => Cause::InvalidInput,
            exit::PERMISSION => Cause::PermissionDenied,
            exit::UNAVAILABLE => Cause::Unavailable,
            exit::UNCONFIRMED => Cause::Unconfirmed,
            exit::UNKNOWN => Cause::OutcomeUnknown,
            _ => Cause::Other,
        })
    }

    /// The suggested next step, unless there is none or the message already includes it.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        let text = match self {
            Error::Context { remedy, .. } => remedy.as_str(),
            Error::NotFound { remedy, .. } => remedy,
            Error::Status(status) => return refusal_remedy(status),
            Error::Unconfirmed { revision, .. } => {
                return Some(format!(
                    "keep waiting with `revoqctl cluster fence {revision}`, or find unreachable nodes with \
                     `revoqctl cluster nodes`. If you know that an unconfirmed node is not running, a cluster administrator \
                     can run `revoqctl node declare-dead NODE`"
                ));
            }
            Error::FenceUnavailable { revision, .. } => {
                return Some(format!("wait again with `revoqctl cluster fence {revision}`"));
            }
            Error::NotArchived { revision, .. } => {
                return Some(format!(
                    "a cluster administrator sees the state of the archive in `revoqctl cluster status`; wait again \
                     with `revoqctl cluster fence {revision} --archived`"
                ));
            }
            Error::Import { .. } | Error::BulkInterrupted { .. } => {
                "fix the cause and run the same command again; it is safe to repeat"
            }
            Error::NoReply(PublishOutcome::NoSubscribers) => {
                "check the topic and --tenant; an offline device receives only messages with --qos 1"
            }
            Error::NoReply(PublishOutcome::TimedOut) => {
                "`revoqctl device trace` shows whether the device replies, and whether a policy denies that"
            }
            Error::DrainTimeout { .. } => {
                "`revoqctl cluster nodes` shows the node's session count and status"
            }
            Error::Audit(_) => "keep this copy, and compare it with an earlier export or another replica",
            Error::File { source, .. } if source.kind() == std::io::ErrorKind::AlreadyExists => {
                "move the existing file, or choose another name"
            }
            Error::File { source, .. } if source.kind() == std::io::ErrorKind::IsADirectory => {
                "name a file instead of a directory"
            }
            Error::Usage(_) => "see `revoqctl help` or `revoqctl <command> --help`",
            _ => return None,
        };
        Some(text.to_owned())
    }
}

fn status_exit_code(code: Code) -> u8 {
    match code {
        Code::Ok => exit::OK,
        Code::InvalidArgument | Code::OutOfRange => exit::USAGE,
        Code::NotFound => exit::NOT_FOUND,
        Code::AlreadyExists | Code::FailedPrecondition | Code::ResourceExhausted | Code::Aborted => {
            exit::REFUSED
        }
        Code::PermissionDenied | Code::Unauthenticated => exit::PERMISSION,
        Code::Unavailable => exit::UNAVAILABLE,
        Code::DeadlineExceeded | Code::Unknown | Code::Cancelled => exit::UNKNOWN,
        Code::Internal | Code::DataLoss | Code::Unimplemented => exit::FAILURE,
    }
}

const UNREGISTERED_SERIAL: &str = "check the issuer, the serial number and --tenant. Only `certificate \
                                   revoke` accepts an unregistered certificate, and its issuer must be \
                                   trusted: `revoqctl authority trust`";

const EMPTY_SELECTION: &str = "check the selector and --tenant. It matches only registered credentials. To deny a \
                               certificate that has never connected, revoke its serial number: `revoqctl \
                               certificate revoke --issuer CA_FILE --serial NUMBER`";

fn refusal_remedy(status: &Status) -> Option<String> {
    let general = match cause::of_status(status).unwrap_or_default() {
        Cause::UnregisteredSerial { .. } => Some(UNREGISTERED_SERIAL),
        Cause::EmptySelection { .. } => Some(EMPTY_SELECTION),
        Cause::UnknownNode { .. } => Some("`revoqctl cluster nodes` lists the broker nodes and replicas"),
        _ => tls_remedy(status).or_else(|| status_remedy(status.code())),
    };
    let Some(revision) = repeat::revision(status) else { return general.map(str::to_owned) };
    let fence = format!("`revoqctl cluster fence {revision}` shows whether that is effective everywhere");
    Some(match general {
        Some(general) => format!("{general}. If an earlier command deleted it, {fence}"),
        None if repeat::unchanged(status).is_none() => fence,
        None => format!("it is already in this state; {fence}"),
    })
}

/// Recognizes the errors of rustls, which reach us only as text.
fn tls_remedy(status: &Status) -> Option<&'static str> {
    let message = status.message();
    match status.code() {
        code if code != Code::Unavailable => None,
        _ if message.contains("invalid peer certificate: BadSignature") => Some(
            "nothing was changed; check that the context belongs to this cluster or, if you use \
             REVOQ_CONTROL_SECRET, that it is the replicas' current secret",
        ),
        _ if message.contains("invalid peer certificate") => Some(
            "nothing was changed; check this machine's clock, and that the context belongs to this cluster. If the \
             cluster authority was renewed, ask for a new bundle: `revoqctl administrator reissue NAME`. If it has \
             expired, use a replica's data directory as the context",
        ),
        _ if message.contains("alert: AccessDenied") => Some(
            "nothing was changed; a replica that has no cluster yet responds like this. A bootstrap or restore \
             waits for every replica: their logs name the missing ones",
        ),
        _ => None,
    }
}

fn status_remedy(code: Code) -> Option<&'static str> {
    Some(match code {
        Code::NotFound => "check the name with the corresponding `list` command, and check --tenant",
        Code::PermissionDenied => "ask an administrator, or use another context: `revoqctl context list`",
        Code::Unauthenticated => {
            "ask an administrator for a new certificate: `revoqctl administrator issue NAME --role ROLE`"
        }
        Code::Unavailable => {
            "nothing was changed; unless a replica has named another cause, check that a majority of the replicas is \
             running and that the context's endpoints are correct: `revoqctl context show`"
        }
        Code::DeadlineExceeded | Code::Unknown | Code::Cancelled => {
            "the change may have been made: repeat a denial, but check any other change with a `show` or `list` \
             command before you retry"
        }
        Code::Unimplemented => {
            "the replica has another release than this revoqctl; finish the upgrade, or use the revoqctl of the replica's release"
        }
        _ => return None,
    })
}

/// Request fields, and the flags that set them.
const FLAGS: [(&str, &str); 11] = [
    ("ttl", "--ttl"),
    ("ttl_ms", "--ttl"),
    ("authority", "--authority"),
    ("common_name", "--common-name"),
    ("subject_alternative_names", "--san"),
    ("csr", "--csr"),
    ("comment", "--comment"),
    ("client_id", "--client-id"),
    ("retain", "--retain"),
    ("after", "--after"),
    ("duration", "--duration"),
];

/// Describes an invalid field by the flag that sets it.
fn with_flag(status: &Status) -> Option<String> {
    let details = ApiError::from(status.clone()).details;
    let (Cause::InvalidField { field, value }, remedy) = details.cause.zip(details.remedy)? else {
        return None;
    };
    let (_, flag) = FLAGS.iter().find(|(name, _)| *name == field)?;
    Some(match value.as_str() {
        "" => format!("{flag} is required: {remedy}"),
        value => format!("{flag} `{value}` is not valid: {remedy}"),
    })
}

fn status_text(status: &Status) -> String {
    let name = match status.code() {
        // These messages need no prefix: "field `value` is not valid: ...".
        Code::InvalidArgument => return with_flag(status).unwrap_or_else(|| status.message().to_owned()),
        Code::NotFound => "not found",
        Code::OutOfRange => "out of range",
        Code::AlreadyExists | Code::FailedPrecondition => "refused",
        Code::ResourceExhausted => "limit reached",
        Code::PermissionDenied => "permission denied",
        Code::Unauthenticated => "not authenticated",
        Code::Unavailable => "control plane unavailable",
        Code::DeadlineExceeded => "timed out",
        Code::Unknown | Code::Cancelled => "connection lost",
        other => return format!("the control plane failed ({other:?}): {}", status.message()),
    };
    format!("{name}: {}", status.message())
}

#[cfg(test)]
mod tests {
    use revoq_credentials::ObjectKind;

    use super::*;

    #[test]
    fn a_replica_without_a_cluster_is_not_blamed_on_the_majority() {
        let remedy = refusal_remedy(&Status::unavailable("received fatal alert: AccessDenied"));
        assert!(remedy.is_some_and(|remedy| remedy.contains("every replica")));
    }

    #[test]
    fn every_status_has_its_exit_code() {
        let table = [
            (Code::InvalidArgument, 2),
            (Code::NotFound, 3),
            (Code::AlreadyExists, 4),
            (Code::FailedPrecondition, 4),
            (Code::ResourceExhausted, 4),
            (Code::PermissionDenied, 5),
            (Code::Unauthenticated, 5),
            (Code::Unavailable, 6),
            (Code::Unknown, 8),
            (Code::DeadlineExceeded, 8),
            (Code::Internal, 1),
        ];
        for (code, expected) in table {
            assert_eq!(Error::from(Status::new(code, "x")).exit_code(), expected, "{code:?}");
        }
        assert_eq!(Error::Unconfirmed { revision: 1, unconfirmed: 1, nodes: 2 }.exit_code(), 7);
        let status = Box::new(Status::unavailable("x"));
        assert_eq!(Error::FenceUnavailable { revision: 1, status }.exit_code(), 7, "it is committed");
        assert_eq!(Error::Audit(String::new()).exit_code(), 9);
    }

    #[test]
    fn field_names_are_replaced_by_their_flags() {
        for (field, value, expected) in [
            ("ttl", "7300d", "--ttl `7300d` is not valid: why"),
            ("authority", "", "--authority is required: why"),
            ("device", "a b", "reworded"),
        ] {
            let error = ApiError::new(Code::InvalidArgument, "reworded").with_field(field, "why");
            let status = Status::from(error.with_cause(Cause::invalid(field, value)));
            assert_eq!(Error::from(status).to_string(), expected);
        }
    }

    #[test]
    fn the_remedy_follows_from_the_cause() {
        let status =
            cause::attach(&Cause::not_found(&ObjectKind::Serial, "1"), Status::not_found("reworded"));
        assert_eq!(refusal_remedy(&status).as_deref(), Some(UNREGISTERED_SERIAL));
    }

    #[test]
    fn a_bad_file_and_an_unknown_outcome_have_codes_of_their_own() {
        let interrupted = |source| Error::BulkInterrupted { done: 1, total: 2, source: Box::new(source) };
        for (error, code) in [
            (Error::BulkInput("line 2".to_owned()), "invalid_input"),
            (Error::file("read", Path::new("a"))(std::io::ErrorKind::InvalidData.into()), "invalid_input"),
            (Status::deadline_exceeded("late").into(), "outcome_unknown"),
            (interrupted(Status::unknown("lost").into()), "outcome_unknown"),
            (Status::unavailable("no replica").into(), "unavailable"),
            (Error::Unconfirmed { revision: 1, unconfirmed: 1, nodes: 2 }, "unconfirmed"),
        ] {
            assert_eq!(error.cause().code(), code);
        }
    }

    #[test]
    fn status_messages_are_prefixed_with_their_category() {
        let error =
            Error::from(Status::failed_precondition("certificate 00ff: revoked to active is not legal"));
        assert_eq!(error.to_string(), "refused: certificate 00ff: revoked to active is not legal");
        let error = Error::from(Status::unavailable("no replica answered: a:1: Connection refused"));
        assert!(error.to_string().starts_with("control plane unavailable: no replica"));
        assert!(error.remedy().expect("a remedy").contains("context show"));
    }
}
