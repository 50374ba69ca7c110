//! Errors, classified by what the caller can conclude from them.
use std::path::Path;

use serde::{Deserialize, Serialize};

/// Returns instructions for the operator on how to replace a replica whose data must not be used.
#[must_use]
pub fn replacement() -> &'static str {
    "replace this replica: stop it, remove it from the cluster (`revoqctl cluster remove NODE`), \
     delete its data directory, and rejoin with a join token (`revoqctl cluster join --kind replica`)"
}

/// An error from a group or its store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// No leader with a quorum is known. The request had no effect and can be retried.
    #[error("no leader with a quorum is known")]
    NoLeader,
    /// Only the leader can handle this request. It had no effect.
    #[error("this replica is not the leader")]
    NotLeader {
        /// The current leader, if this replica knows it.
        leader: Option<u64>,
    },
    /// The command may have been committed, or may still be. Read the state to find out.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The command exceeds a limit. It had no effect.
    #[error("{what} is {actual}, the limit is {limit}")]
    Refused {
        /// The quantity that is limited.
        what: String,
        /// The limit.
        limit: u64,
        /// The requested value.
        actual: u64,
    },
    /// The requested changes have been compacted. Start again from the current state.
    #[error("changes before index {oldest} have been compacted")]
    Compacted {
        /// The first index whose change is still available.
        oldest: u64,
    },
    /// The local state did not reach an index in time.
    #[error("index {index} was not applied in time; the last applied index is {applied}")]
    Late {
        /// The index that the caller waited for.
        index: u64,
        /// The last applied index.
        applied: u64,
    },
    /// A membership change was rejected or did not finish.
    #[error("membership: {0}")]
    Membership(String),
    /// This replica has stopped, after a shutdown or because of the fault in the message.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
    /// The store on disk failed.
    #[error("storage: {0}")]
    Storage(String),
    /// An address cannot be dialled.
    #[error("address {address:?}: {reason}")]
    Address {
        /// The address.
        address: String,
        /// Why the address is invalid.
        reason: String,
    },
    /// The configuration is inconsistent.
    #[error("configuration: {0}")]
    Config(String),
    /// A peer rejected the request or sent a response that this replica does not understand.
    #[error("peer: {0}")]
    Peer(String),
    /// The disk is full or failing. The replica has stopped, and can be restarted once the disk works.
    #[error(
        "disk error at {path}: {reason}; no acknowledged data is lost: free space or repair the disk, \
         then restart the replica"
    )]
    Disk {
        /// The store's directory.
        path: String,
        /// The underlying error message.
        reason: String,
    },
    /// This replica's state differs from the majority's. It has stopped permanently.
    #[error(
        "the state of this replica differs from the majority's at index {index} \
         (local digest {own}, majority digest {theirs}); {}",
        replacement()
    )]
    Diverged {
        /// The index at which the digests were compared. The states may have diverged earlier.
        index: u64,
        /// This replica's digest, abbreviated.
        own: String,
        /// The majority's digest, abbreviated.
        theirs: String,
    },
    /// Acknowledged entries or votes are missing. Continuing could undo writes that other replicas rely on.
    #[error(
        "the write-ahead log in {path} lost {lost} acknowledged writes ({held} < {promised}), \
         so this replica cannot safely continue; {}",
        replacement()
    )]
    Lost {
        /// The store's directory.
        path: String,
        /// The number of missing writes.
        lost: u64,
        /// The number of writes found.
        held: u64,
        /// The number of writes expected.
        promised: u64,
    },
    /// The store's files are corrupt or missing.
    #[error("the store in {path} is damaged: {reason}; {}", replacement())]
    Damaged {
        /// The store's directory.
        path: String,
        /// A description of the damage.
        reason: String,
    },
}

impl Error {
    /// Returns the error for a failed read or write of the store in `path`.
    pub(crate) fn disk(path: &Path, reason: String) -> Self {
        if is_out_of_files(&reason) {
            return Self::Storage(format!(
                "{reason}: this process has reached its open file limit; the disk is healthy and no \
                 acknowledged data is lost: raise the limit (`ulimit -n`, or `LimitNOFILE` in systemd), \
                 then restart the replica"
            ));
        }
        Self::Disk { path: path.display().to_string(), reason }
    }

    /// Classifies an error of the store in `path` for the operator.
    ///
    /// `reason` is a message from RocksDB or the operating system, possibly wrapped by other layers. Deleting
    /// the store is advised only for messages that are known to indicate damage.
    pub(crate) fn classify(path: &Path, reason: String) -> Self {
        let mentions = |words: &[&str]| words.iter().any(|words| reason.contains(words));
        let is_io = mentions(&["IO error", "(os error "]);
        let is_missing = mentions(&["IO error: No such file"]);
        let is_unsupported = mentions(&["upported", "newer version", "nrecognized", "unknown"]);
        if mentions(&["While lock file", "lock hold by current process"]) {
            // Another process has the store open.
            Self::Storage(reason)
        } else if is_io && !is_missing {
            Self::disk(path, reason)
        } else if is_missing || mentions(&["Corruption"]) && !is_unsupported {
            Self::Damaged { path: path.display().to_string(), reason }
        } else {
            Self::Storage(format!(
                "{reason}: this binary cannot use the store in {}; the store may be intact, so keep it \
                 and start the release that wrote it",
                path.display()
            ))
        }
    }

    pub(crate) fn lost(path: &Path, held: u64, promised: u64) -> Self {
        let lost = promised - held;
        Self::Lost { path: path.display().to_string(), lost, held, promised }
    }

    /// Returns whether the only remedy is a new replica with an empty data directory.
    #[must_use]
    pub fn needs_replacement(&self) -> bool {
        matches!(self, Self::Diverged { .. } | Self::Lost { .. } | Self::Damaged { .. })
    }

    /// Converts the error for sending to a peer, using only variants that earlier releases can decode.
    pub(crate) fn for_peer(self) -> Self {
        match self {
            Self::Disk { .. } | Self::Diverged { .. } | Self::Lost { .. } | Self::Damaged { .. } => {
                Self::Stopped(self.to_string())
            }
            other => other,
        }
    }
}

/// Returns whether the message reports the process or system limit on open files, which is not a disk fault.
pub(crate) fn is_out_of_files(reason: &str) -> bool {
    reason.contains("Too many open files")
}

impl From<rocksdb::Error> for Error {
    fn from(error: rocksdb::Error) -> Self {
        Self::Storage(error.into_string())
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::Storage(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleting_the_store_is_advised_only_for_known_damage() {
        let classify = |reason: &str| Error::classify(Path::new("/data"), reason.to_owned());
        for reason in [
            "Corruption: block checksum mismatch: stored = 1, computed = 2",
            "IO error: No such file or directory: While open a file for random read: /data/000012.sst",
        ] {
            let error = classify(reason);
            assert!(
                error.needs_replacement() && error.to_string().contains("delete its data directory"),
                "{error}"
            );
        }
        for reason in [
            "IO error: No space left on device: While appending to file: /data/000004.log",
            "a snapshot could not be sent: No space left on device (os error 28)",
        ] {
            assert!(matches!(classify(reason), Error::Disk { .. }), "{reason}");
        }
        for (reason, advice) in [
            ("Invalid argument: Compression type LZ4 is not linked with the binary.", "keep it"),
            ("Not implemented: LZ4 not supported in this build", "keep it"),
            (
                "Corruption: Unknown Footer version. Maybe this file was created with newer version of RocksDB?",
                "keep it",
            ),
            ("IO error: While open a file for appending: /data/000004.log: Too many open files", "ulimit -n"),
            ("IO error: While lock file: /data/LOCK: Resource temporarily unavailable", "/data/LOCK"),
        ] {
            let error = classify(reason);
            assert!(matches!(&error, Error::Storage(text) if text.contains(advice)), "{error}");
            assert!(!error.to_string().contains("delete"), "{error}");
        }
    }
}
