//! The commands of a recovery.

use minicbor::{Decode, Encode};
use revoq_credentials::{
    CertificateId, CrlSourceName, Denial, Fingerprint, KnownIntermediate, Revision, TenantName,
};

use super::rows::RestoreState;

/// A step of a recovery.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RecoveryStep {
    /// Begins the epoch of a forced recovery. The survivor applies this before its log restarts. Other replicas
    /// receive the result in a snapshot, so the step needs no feature.
    #[n(0)]
    Force {
        /// See [`Epoch::kept`](crate::recovery::epoch::Epoch::kept).
        #[n(0)]
        kept: Revision,
    },
    /// Denies a fingerprint that no selector can name.
    #[n(1)]
    Deny(#[n(0)] Denial),
    /// Suspends the certificates below a source until its CRL is loaded again.
    #[n(2)]
    AwaitCrl(#[n(0)] TenantName, #[n(1)] CrlSourceName),
    /// Records the result of a broker node's report.
    #[n(3)]
    NoteReport {
        /// The number of denials that were repeated.
        #[n(0)]
        repeated: u64,
        /// The number of denials that could not be repeated.
        #[n(1)]
        failed: u64,
    },
    /// Records the ID that a certificate had in the lost history, by which later audit entries deny it.
    #[n(4)]
    NoteCertificate(#[n(0)] CertificateId, #[n(1)] Fingerprint),
    /// Records the progress of the replay. `None` finishes it.
    #[n(5)]
    NoteReplay(#[n(0)] Option<RestoreState>),
    /// Ends the [gaps](revoq_credentials::lineage::HistoryGap) in the history at the command's time, which
    /// several replicas' clocks or an administrator have confirmed.
    #[n(6)]
    ConfirmTime,
    /// Ends the pending recovery, and removes its precautions, because an administrator declares that it lost nothing.
    #[n(7)]
    OpenWithoutLoss,
    /// Restores an intermediate through which denials pass.
    #[n(310)]
    Announce(#[n(0)] KnownIntermediate),
}
