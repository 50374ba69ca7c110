//! The errors of an archive.

/// Why an archive cannot be read or written. Files are named by their full path or URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The storage is misconfigured, unreachable, slow or full.
    #[error("cannot {action} {path}: {reason}")]
    Storage {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The file or the archive.
        path: String,
        /// The storage's error.
        reason: String,
    },
    /// A file is damaged, has the wrong name, or opens with none of the secrets.
    #[error("{path}: {reason}")]
    Unusable {
        /// The file.
        path: String,
        /// Why it cannot be used.
        reason: String,
    },
    /// A file was written by another cluster.
    #[error("{path} is from another cluster: move that cluster's files away, or use another location")]
    Foreign {
        /// The file.
        path: String,
    },
    /// Later revisions are archived, but the segments that lead to them are not.
    #[error(
        "{path} is missing (revisions {first} to {last}, possibly in several segments): put it back, or the \
         base backup of revision {last}"
    )]
    Missing {
        /// The segment that would close the gap.
        path: String,
        /// The first missing revision.
        first: u64,
        /// The last missing revision.
        last: u64,
    },
    /// There is no base backup to start from.
    #[error("{location} has no base backup{}: check the location", of_epoch(*.epoch))]
    NoBase {
        /// The archive.
        location: String,
        /// The epoch that needs one, if one was requested or has segments.
        epoch: Option<u64>,
    },
    /// Each of two epochs has changes that the other lacks.
    #[error(
        "{location} holds two histories: epoch {newer} was recovered from revision {kept}, but epoch {older} \
         continued to revision {reached}"
    )]
    Forked {
        /// The archive.
        location: String,
        /// The epoch that continued.
        older: u64,
        /// The last revision of `older`.
        reached: u64,
        /// The epoch that branched off.
        newer: u64,
        /// The last revision that both have.
        kept: u64,
    },
    /// A file cannot be encrypted. This is never the operator's fault.
    #[error("cannot encrypt a backup or segment: {0}")]
    Seal(&'static str),
}

fn of_epoch(epoch: Option<u64>) -> String {
    epoch.map_or_default(|epoch| format!(" of epoch {epoch}"))
}
