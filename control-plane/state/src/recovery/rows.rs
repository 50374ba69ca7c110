//! The state of a cluster that was restored from a backup.

use minicbor::{Decode, Encode};
use revoq_credentials::records::AuditHead;
use revoq_credentials::{
    AuthorityName, CertificateId, DeviceName, Fingerprint, Millis, Revision, Serial, TenantName,
};

/// The state of an unfinished restore. Devices are rejected while this row exists, because some may have been
/// denied after the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RestoreState {
    /// The revision of the backup.
    #[n(0)]
    pub revision: Revision,
    /// When the backup was made.
    #[n(1)]
    pub time: Millis,
    /// The last entry of the lost cluster's audit log that has been applied to this cluster.
    #[n(2)]
    pub replayed: AuditHead,
    /// `None` until the replay begins.
    #[n(3)]
    pub progress: Option<ReplayProgress>,
}

/// Describes a restore from an archive that has segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RestoredArchive {
    /// The lost cluster's state digest. It is unknown if no segment follows the newest base backup.
    #[n(0)]
    pub digest: Option<Fingerprint>,
    /// Whether later changes are known or likely to exist, for example because the operator chose a revision.
    #[n(1)]
    pub is_partial: bool,
    /// The last audit entry that is saved beside the segments, if they end before it.
    #[n(2)]
    pub later_entry: Option<u64>,
}

/// The progress of a replay. Later requests use it to decide whether the replay can safely finish.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReplayProgress {
    /// The highest entry that was submitted. It is above [`RestoreState::replayed`] after a failure.
    #[n(0)]
    pub submitted: u64,
    /// The number of items that the administrator must handle manually.
    #[n(1)]
    pub unfinished: u64,
}

/// A certificate that is known only from the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "as in `Certificate`")]
pub struct RecalledCertificate {
    #[n(0)]
    pub id: CertificateId,
    #[n(1)]
    pub tenant: TenantName,
    #[n(2)]
    pub device: DeviceName,
    #[n(3)]
    pub authority: Option<AuthorityName>,
    #[n(4)]
    pub fingerprint: Fingerprint,
    #[n(5)]
    pub serial: Serial,
    #[n(6)]
    pub not_after: Millis,
    #[n(7)]
    pub issued: Millis,
    /// Whether the certificate awaits approval.
    #[n(8)]
    pub is_suspended: bool,
}
