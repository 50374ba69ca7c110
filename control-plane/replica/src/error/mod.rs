//! The crate's error type. Variants are grouped by fault and remedy.

mod status;

use std::path::PathBuf;
use std::{fmt, io};

use revoq_api::shortened;
use revoq_credentials::pem::PemError;
use revoq_credentials::{NameError, ObjectKind, Outcome, Refusal, Revision};
use revoq_proto::convert::ConvertError;
use revoq_rows::ReadError;

pub(crate) use status::STOPPED;

/// An error in a replica.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A setting of the process is invalid. The operator must correct it.
    #[error("{origin}: {key} = \"{value}\": {remedy}")]
    Config {
        /// The file, environment variable or flag.
        origin: String,
        /// The key inside it.
        key: String,
        /// The invalid value.
        value: String,
        /// The expected value.
        remedy: String,
    },
    /// The configuration file as a whole is invalid. The operator must correct it.
    #[error("{}: {problem}", path.display())]
    ConfigFile {
        /// The path of the file.
        path: PathBuf,
        /// The problem and its line number.
        problem: String,
    },
    /// A file in the data directory cannot be read or written.
    #[error("{}: {cause}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        cause: io::Error,
    },
    /// A file in the data directory, or a stored row, is corrupt.
    #[error("{what} is damaged: {detail}")]
    Corrupt {
        /// The file or row.
        what: String,
        /// A description of the damage.
        detail: String,
    },
    /// The data directory belongs to a member, but its state is missing.
    #[error(
        "there is no state in {}, although the data directory belongs to a cluster member: a replica that \
         has lost its vote history must not vote again; {}",
        path.display(),
        revoq_consensus::replacement()
    )]
    StateGone {
        /// The path of the missing state.
        path: PathBuf,
    },
    /// An administrator has forced a recovery from this replica, which must restart.
    #[error("a forced recovery was requested: restart this replica, and it becomes the only member")]
    Survivor,
    /// The cluster has removed this replica.
    #[error(
        "this replica was removed from its cluster: to rejoin, start it with a new join token, or add it \
         with `revoqctl cluster resize`"
    )]
    Removed,
    /// The state requires features that this binary does not support.
    #[error(
        "this binary is too old for its cluster, which uses {features}: run a newer release; the data \
         directory is intact"
    )]
    Outdated {
        /// The names of the features.
        features: String,
    },
    /// The archive cannot be read or written.
    #[error(transparent)]
    Archive(#[from] revoq_archive::Error),
    /// The backup to restore cannot be used.
    #[error("{}: {reason}", path.display())]
    Backup {
        /// The path of the backup.
        path: PathBuf,
        /// Why it cannot be used.
        reason: String,
    },
    /// A listener cannot be bound.
    #[error("cannot listen on {address}: {cause}")]
    Listen {
        /// The listen address.
        address: String,
        /// The underlying error.
        cause: io::Error,
    },
    /// The caller's input is invalid. Nothing changed.
    #[error("{field} `{value}` is not valid: {remedy}")]
    Invalid {
        /// The field of the request.
        field: &'static str,
        /// The value, truncated.
        value: String,
        /// The expected value.
        remedy: String,
    },
    /// The caller is not authenticated.
    #[error("{0}")]
    Unauthenticated(String),
    /// A named resource does not exist.
    #[error("there is no {what} `{value}`")]
    NotFound {
        /// The kind of resource.
        what: ObjectKind,
        /// Its name.
        value: String,
    },
    /// The current state of a resource forbids the operation.
    #[error("{0}")]
    Precondition(String),
    /// A revocation lacks the expected count that `revocation_threshold` requires, or states another.
    #[error("{0}")]
    UnexpectedCount(String),
    /// The caller is not authorized.
    #[error("{0}")]
    Forbidden(String),
    /// A limit was exceeded.
    #[error("{name} is limited to {limit}; {remedy}")]
    Limit {
        /// The name of the limit.
        name: &'static str,
        /// Its value.
        limit: u64,
        /// The suggested remedy.
        remedy: &'static str,
    },
    /// The caller's tenant has exhausted `quota_change_rate`. Nothing was added.
    #[error(
        "the limit quota_change_rate of {per_minute} changes per minute is reached; try again in {retry_after_s} s, or \
         ask a cluster administrator to raise the quota"
    )]
    ChangeRate {
        /// The quota.
        per_minute: u64,
        /// The time until a change can succeed.
        retry_after_s: u32,
    },
    /// The disks have no room for this change. Nothing changed.
    #[error(
        "the replicas are low on disk space, and have no room for this change; suspending, revoking and deleting \
         what is registered still works, and a cluster administrator must free space or enlarge the disks"
    )]
    LowDisk,
    /// The state machine rejected the command.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The request was already executed. Nothing changed.
    #[error("this request was already executed, at revision {}", .0.revision)]
    Repeated(Outcome),
    /// The target of a deletion does not exist, perhaps because an earlier request deleted it.
    #[error("{cause}")]
    NothingToDelete {
        /// The failed look-up.
        cause: Box<Error>,
        /// A revision whose fence covers any earlier deletion.
        revision: Revision,
    },
    /// An error of the replicated log.
    #[error(transparent)]
    Consensus(#[from] revoq_consensus::Error),
    /// No key can be derived from a shared secret.
    #[error(transparent)]
    Shared(#[from] revoq_proto::Error),
    /// The stored state cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// This replica cannot serve now. Retry later or at another replica.
    #[error("{0}")]
    Unavailable(String),
    /// Joining a cluster failed.
    #[error("cannot join the cluster: {0}")]
    Join(String),
    /// This cluster's key cannot decrypt the sealed bytes.
    #[error("cannot decrypt sealed data with this cluster's key-encryption key")]
    Sealed,
    /// The system's random number generator failed.
    #[error("the system's random number generator failed")]
    Randomness,
    /// A key or certificate could not be generated. This is never the caller's fault.
    #[error("signing failed: {0}")]
    Signing(String),
    /// A TLS configuration could not be built.
    #[error("TLS: {0}")]
    Tls(String),
    /// The gRPC or HTTP transport failed.
    #[error("transport: {0}")]
    Transport(String),
}

impl Error {
    /// Returns the exit code of `revoq-control`.
    ///
    /// 2: the configuration is wrong. 3: the disk is full or failing, and the replica can restart with the
    /// same data once that is fixed. 4: this replica must be replaced, and a restart does not help. 5: the
    /// cluster has removed it. 1: any other error.
    pub fn exit_code(&self) -> u8 {
        match self {
            Error::Config { .. }
            | Error::ConfigFile { .. }
            | Error::Outdated { .. }
            | Error::Archive(_)
            | Error::Backup { .. } => 2,
            Error::Consensus(revoq_consensus::Error::Disk { .. }) => 3,
            Error::File { cause, .. } if is_disk_error(cause) => 3,
            Error::StateGone { .. } => 4,
            Error::Removed => 5,
            Error::Consensus(error) if error.needs_replacement() => 4,
            _ => 1,
        }
    }

    /// Creates an [`Error::Invalid`], with the value truncated.
    pub fn invalid(field: &'static str, value: impl fmt::Display, remedy: impl Into<String>) -> Error {
        Error::Invalid { field, value: shortened(&value.to_string()), remedy: remedy.into() }
    }

    /// Returns a function that converts an I/O error on `path`.
    pub fn file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Error {
        let path = path.into();
        move |cause| Error::File { path, cause }
    }

    /// Creates an error for stored data that cannot be decoded.
    pub fn corrupt(what: impl Into<String>, detail: impl fmt::Display) -> Error {
        Error::Corrupt { what: what.into(), detail: detail.to_string() }
    }
}

fn is_disk_error(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    let broken = error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
    broken || matches!(error.kind(), FileTooLarge | QuotaExceeded | ReadOnlyFilesystem | StorageFull)
}

impl From<PemError> for Error {
    fn from(error: PemError) -> Error {
        Error::Shared(error.into())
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

impl From<revoq_state::Error> for Error {
    fn from(error: revoq_state::Error) -> Error {
        match error {
            revoq_state::Error::Read(error) => Error::Read(error),
            revoq_state::Error::Refused(refusal) => Error::Refused(refusal),
        }
    }
}

impl From<revoq_pki::Error> for Error {
    fn from(error: revoq_pki::Error) -> Error {
        match error {
            revoq_pki::Error::Invalid { field, value, remedy } => Error::invalid(field, value, remedy),
            revoq_pki::Error::NotFound { what, value } => Error::NotFound { what: what.into(), value },
            revoq_pki::Error::Precondition(text) => Error::Precondition(text),
            revoq_pki::Error::Corrupt { what, detail } => Error::corrupt(what, detail),
            revoq_pki::Error::Read(error) => Error::Read(error),
            revoq_pki::Error::Sealed => Error::Sealed,
            revoq_pki::Error::MissingKey(_) => Error::Unavailable(error.to_string()),
            revoq_pki::Error::Randomness => Error::Randomness,
            revoq_pki::Error::Signing(text) => Error::Signing(text),
        }
    }
}

impl From<revoq_integrations::Error> for Error {
    fn from(error: revoq_integrations::Error) -> Error {
        match error {
            revoq_integrations::Error::Invalid { field, value, remedy } => {
                Error::Invalid { field, value, remedy }
            }
            revoq_integrations::Error::Precondition(text) => Error::Precondition(text),
            revoq_integrations::Error::Corrupt { what, detail } => Error::corrupt(what, detail),
            revoq_integrations::Error::Read(error) => Error::Read(error),
            revoq_integrations::Error::Seal(error) => Error::from(error),
            revoq_integrations::Error::Randomness => Error::Randomness,
        }
    }
}
