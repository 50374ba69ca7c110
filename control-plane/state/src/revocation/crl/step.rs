//! The commands that change a source.

use minicbor::{Decode, Encode};
use revoq_credentials::x509::CrlScope;
use revoq_credentials::{Fingerprint, Revision};

use super::list::{CrlEntry, CrlHeader, CrlVersion};
use super::source::{CrlRematch, CrlSourceConfig};

/// A change to a source.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum CrlStep {
    /// Creates the source or changes its settings. The issuer's name and key cannot change.
    #[n(0)]
    Configure {
        /// The settings.
        #[n(0)]
        config: CrlSourceConfig,
    },
    /// Makes the source accept the next full list, whatever its number and scope.
    #[n(1)]
    Reset {},
    /// Removes the source. [`CrlStep::Sweep`] then deletes its entries.
    #[n(2)]
    Remove {},
    /// Records the result of an attempt to load a list.
    #[n(3)]
    RecordFailure {
        /// The error message, or `None` after a success.
        #[n(0)]
        problem: Option<String>,
    },
    /// Begins an import, and supersedes a pending import of another list.
    #[n(4)]
    Begin {
        /// The list.
        #[n(0)]
        header: CrlHeader,
        /// The number of entries in the list.
        #[n(1)]
        entries: u64,
    },
    /// Changes stored entries, and the known certificates that they name.
    #[n(5)]
    Write {
        /// Identifies the [pending import](crate::revocation::crl::PendingImport::begun).
        #[n(0)]
        begun: Revision,
        /// The changes.
        #[n(1)]
        batch: CrlBatch,
    },
    /// Completes an import.
    #[n(6)]
    Finish {
        /// Identifies the [pending import](crate::revocation::crl::PendingImport::begun).
        #[n(0)]
        begun: Revision,
        /// The number of entries that are now stored.
        #[n(1)]
        entries: u64,
    },
    /// Starts or ends the lockout of a stale source, according to the command's time.
    #[n(7)]
    UpdateLockout {},
    /// Deletes some entries of a removed source, and lifts their holds.
    #[n(8)]
    Sweep {
        /// The source's [id](crate::revocation::crl::CrlSource::id).
        #[n(0)]
        id: Revision,
    },
    /// Replays [`CrlStep::Begin`]: the restored cluster must load this list or a newer one.
    #[n(9)]
    Expect {
        /// The lost cluster's list.
        #[n(0)]
        version: CrlVersion,
    },
    /// Replays a [`CrlStep::Write`] that changed known certificates. Later lists may omit its revocations.
    #[n(10)]
    Recall {
        /// The changes.
        #[n(0)]
        batch: CrlBatch,
    },
    /// Applies stored entries to certificates that the source did not cover when they were written.
    #[n(310)]
    Rematch {
        /// The progress that the proposer read.
        #[n(0)]
        from: CrlRematch,
        /// The progress after this step; `None` after the last step, whose batch is empty.
        #[n(1)]
        to: Option<CrlRematch>,
        /// The entries.
        #[n(2)]
        batch: CrlBatch,
    },
    /// Records the contents of the current list's issuing distribution point.
    #[n(311)]
    DescribeScope {
        /// The contents.
        #[n(0)]
        scope: CrlScope,
    },
    /// Applies a step that follows a download or a scan, unless a later command has changed the source.
    #[n(312)]
    IfUnchanged {
        /// The source's [last change](crate::revocation::crl::CrlSource::configured); `None` if it did not exist.
        #[n(0)]
        configured: Option<Revision>,
        /// The step.
        #[n(1)]
        step: Box<CrlStep>,
    },
}

/// Changes to the stored entries of a source.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CrlBatch {
    /// At most [`CRL_BATCH_MAX`](revoq_credentials::limits::CRL_BATCH_MAX) entries, ordered by serial number.
    #[n(0)]
    pub entries: Vec<CrlEntry>,
    /// Whether the entries name known CA certificates. The proposer has verified their signatures.
    #[n(1)]
    pub are_issuers: bool,
}

impl CrlStep {
    pub(crate) fn needs_format_4(&self) -> bool {
        matches!(self, CrlStep::Rematch { .. } | CrlStep::DescribeScope { .. } | CrlStep::IfUnchanged { .. })
    }

    /// The action in events and in the audit log. The text is frozen.
    pub(crate) fn action(&self) -> &'static str {
        match self {
            CrlStep::Configure { .. } => "crl.source",
            CrlStep::Reset {} => "crl.reset",
            CrlStep::Remove {} => "crl.remove",
            CrlStep::RecordFailure { .. } => "crl.failure",
            CrlStep::Begin { .. } | CrlStep::Expect { .. } => "crl.begin",
            CrlStep::Write { .. } | CrlStep::Recall { .. } | CrlStep::Rematch { to: Some(_), .. } => {
                "crl.entries"
            }
            CrlStep::Finish { .. } | CrlStep::Rematch { to: None, .. } | CrlStep::DescribeScope { .. } => {
                "crl.import"
            }
            CrlStep::IfUnchanged { step, .. } => step.action(),
            CrlStep::UpdateLockout {} => "crl.lockout",
            CrlStep::Sweep { .. } => "crl.sweep",
        }
    }

    /// The step that repeats this one in a restored cluster.
    pub(crate) fn for_replay(&self) -> Option<CrlStep> {
        match self {
            CrlStep::Begin { header, .. } => Some(CrlStep::Expect { version: header.version() }),
            CrlStep::IfUnchanged { step, .. } => step.for_replay(),
            CrlStep::Write { batch, .. } | CrlStep::Rematch { batch, .. } => {
                Some(CrlStep::Recall { batch: batch.clone() })
            }
            CrlStep::Configure { .. }
            | CrlStep::Reset {}
            | CrlStep::Remove {}
            | CrlStep::Expect { .. }
            | CrlStep::Recall { .. } => Some(self.clone()),
            CrlStep::RecordFailure { .. }
            | CrlStep::Finish { .. }
            | CrlStep::UpdateLockout {}
            | CrlStep::DescribeScope { .. }
            | CrlStep::Sweep { .. } => None,
        }
    }

    /// Ties the record of an audit entry to the entry's text, which the hash chain protects.
    pub(crate) fn digest(&self) -> Fingerprint {
        Fingerprint::of(&revoq_rows::encode(self))
    }
}
