//! The continuous archive.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Timestamp, from_wire, non_empty};

/// The progress of the leader's archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct ArchiveStatus {
    /// A directory or an S3 URL.
    pub location: String,
    /// The revision that a restore reaches, if it is known.
    pub revision: Option<u64>,
    /// How long the leader has known the oldest change that is not archived.
    pub lag_ms: u64,
    /// When the latest base backup was taken.
    pub base_time: Timestamp,
    /// The last error, until archiving works again.
    pub error: Option<String>,
}

impl ArchiveStatus {
    /// Returns `None` if there is no archive.
    #[must_use]
    pub fn new(wire: v1::ArchiveStatus) -> Option<ArchiveStatus> {
        Some(ArchiveStatus {
            location: non_empty(wire.location)?,
            revision: (wire.revision != 0).then_some(wire.revision),
            lag_ms: wire.lag_ms,
            base_time: wire.base_time_ms.into(),
            error: non_empty(wire.error),
        })
    }

    /// Omits the error, which the cluster's status has as a warning.
    pub(super) fn summary(&self) -> String {
        let ArchiveStatus { location, revision, lag_ms, base_time, .. } = self;
        match revision {
            Some(revision) => {
                format!("{location}: revision {revision}, lag {lag_ms} ms, base backup of {base_time}")
            }
            None if *lag_ms == 0 => format!("{location}: revision unknown"),
            None => format!("{location}: revision unknown, lag {lag_ms} ms"),
        }
    }
}

/// The result of waiting for the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct ArchivedRevision {
    /// The revision of the change.
    pub revision: u64,
    /// Whether a restore from the archive reaches the revision.
    pub archived: bool,
    /// The reason if it is not confirmed.
    pub obstacle: Option<String>,
}

impl From<v1::WaitArchivedResponse> for ArchivedRevision {
    fn from(wire: v1::WaitArchivedResponse) -> ArchivedRevision {
        from_wire!(wire => ArchivedRevision { revision, archived; obstacle: non_empty(wire.obstacle), })
    }
}
