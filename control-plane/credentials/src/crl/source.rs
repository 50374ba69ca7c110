//! The stored rows of a source.

use minicbor::{Decode, Encode};

use super::{CrlEntry, CrlHeader, CrlVersion, ImportMode, ListedSerial};
use crate::authority_path::{IssuerHold, LockoutCause, RevokedSerial};
use crate::ids::{Fingerprint, Millis, Revision};
use crate::names::{CrlSourceName, TenantName};
use crate::state::RevocationReason;
use crate::x509::{self, CertificateSummary};

/// Names a source. This text is frozen because `apply` writes it to the audit log.
pub fn subject(tenant: &TenantName, name: &CrlSourceName) -> String {
    format!("revocation list {tenant}/{name}")
}

/// The settings of a source.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CrlSourceConfig {
    /// The certificate of the CA that signs the lists, in DER.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub issuer: Vec<u8>,
    /// The URL of the full list. `None` if lists are uploaded.
    #[n(1)]
    pub url: Option<String>,
    /// The URL of the delta list.
    #[n(2)]
    pub delta_url: Option<String>,
    /// The polling interval, in milliseconds.
    #[n(3)]
    pub interval_ms: u64,
    /// How long the list may be stale before all certificates below the issuer are suspended, in
    /// milliseconds. `None` never suspends them.
    #[n(4)]
    pub lockout_after_ms: Option<u64>,
    /// Whether the source was created from a certificate's distribution point.
    #[n(5)]
    pub is_discovered: bool,
}

impl CrlSourceConfig {
    /// Whether a list with this nextUpdate has been stale for long enough to cause a lockout.
    pub fn locks_out(&self, next_update: Millis, now: Millis) -> bool {
        self.lockout_after_ms.is_some_and(|grace| now.minus(grace) > next_update)
    }
}

/// A sequence of lists with one issuer key and one scope.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CrlSource {
    /// The only tenant in which the lists apply.
    #[n(0)]
    pub tenant: TenantName,
    /// The source name.
    #[n(1)]
    pub name: CrlSourceName,
    /// The revision that created the source. Unlike the name, it is never reused.
    #[n(2)]
    pub id: Revision,
    /// The settings.
    #[n(3)]
    pub config: CrlSourceConfig,
    /// The creation time.
    #[n(4)]
    pub created: Millis,
    /// The issuer name, in DER.
    #[cbor(n(5), with = "minicbor::bytes")]
    pub issuer_name: Vec<u8>,
    /// The issuer's public key, as in [`CertificateSummary`].
    #[cbor(n(6), with = "minicbor::bytes")]
    pub issuer_key: Vec<u8>,
    /// The last full list that was imported completely.
    #[n(7)]
    pub full: Option<CrlHeader>,
    /// The last delta list that was imported completely, unless `full` includes it.
    #[n(8)]
    pub delta: Option<CrlHeader>,
    /// The newest list whose import began. No older list may remove entries.
    #[n(9)]
    pub(crate) newest: Option<CrlHeader>,
    /// The import that is running or was interrupted.
    #[n(10)]
    pub pending: Option<PendingImport>,
    /// The revision and time at which the last import finished.
    #[n(11)]
    pub imported: Option<(Revision, Millis)>,
    /// When the next full or delta list is due.
    #[n(12)]
    pub next_update: Option<Millis>,
    /// The number of stored entries after the last complete import.
    #[n(13)]
    pub entries: u64,
    /// Why the last attempt to load a list failed.
    #[n(14)]
    pub failure: Option<CrlFailure>,
    /// After a restore, the newest list that the lost cluster is known to have had. All certificates below
    /// the issuer are suspended until this list or a newer one is imported.
    #[n(15)]
    pub awaited: Option<CrlVersion>,
    /// Whether all certificates below the issuer are suspended because the list is stale.
    #[n(16)]
    pub is_locked_out: bool,
    /// The known CA certificates that are on hold, in order.
    #[n(17)]
    pub(crate) held_issuers: Vec<ListedSerial>,
    /// The last deleted entry of a removed source. Continuing from it avoids scanning the store's tombstones.
    #[n(18)]
    pub(crate) swept: Option<ListedSerial>,
    /// Whether another list is at least as new as `newest`, such as an unnumbered list of the same second. Then
    /// neither may remove the other's entries.
    #[n(19)]
    pub(crate) is_newest_tied: bool,
}

impl CrlSource {
    /// Whether the next list is overdue.
    pub fn is_stale(&self, now: Millis) -> bool {
        self.next_update.is_some_and(|due| now > due)
    }

    /// The value that [`CrlSource::is_locked_out`] should have.
    pub(crate) fn is_lockout_due(&self, now: Millis) -> bool {
        self.next_update.is_some_and(|due| self.config.locks_out(due, now))
    }

    pub(crate) fn subject(&self) -> String {
        subject(&self.tenant, &self.name)
    }

    /// Whether a CA certificate has the issuer's name and key.
    pub(crate) fn has_issuer(&self, ca: &CertificateSummary) -> bool {
        *ca.public_key == *self.issuer_key && ca.subject == Fingerprint::of(&self.issuer_name)
    }

    /// Whether the issuer signed a DER certificate. Two CAs can share a name and serial numbers.
    pub(crate) fn covers(&self, der: &[u8]) -> bool {
        CertificateSummary::of(der).is_some_and(|signed| signed.issuer == Fingerprint::of(&self.issuer_name))
            && x509::is_signed_with(der, &self.issuer_key)
    }

    /// The denial of a listed CA certificate, if the entry is a permanent revocation.
    pub(crate) fn revoked_serial(&self, entry: CrlEntry) -> Option<RevokedSerial> {
        entry.revocation().map(|reason| RevokedSerial {
            tenant: self.tenant.clone(),
            issuer: self.issuer_name.clone(),
            serial: entry.serial.unsigned(),
            issuer_key: self.issuer_key.clone(),
            reason,
        })
    }

    /// The part of the source that broker nodes need.
    pub(crate) fn hold(&self) -> IssuerHold {
        let stale = self.is_locked_out.then_some(LockoutCause::Stale);
        IssuerHold {
            tenant: self.tenant.clone(),
            source: self.name.clone(),
            issuer: Fingerprint::of(&self.issuer_name),
            issuer_key: self.issuer_key.clone(),
            serials: self.held_issuers.iter().map(ListedSerial::unsigned).collect(),
            lockout: self.awaited.map(|_| LockoutCause::Restored).or(stale),
        }
    }
}

/// An import that has begun and not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PendingImport {
    /// The revision at which the import began. Its later commands carry this value.
    #[n(0)]
    pub begun: Revision,
    /// The list.
    #[n(1)]
    pub header: CrlHeader,
    #[n(2)]
    pub(crate) mode: ImportMode,
}

/// A failure to load a list.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CrlFailure {
    /// The time of the first failure since the last success.
    #[n(0)]
    pub since: Millis,
    /// The latest error message.
    #[n(1)]
    pub problem: String,
}

/// The fact that a source holds a registered certificate, or has revoked it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CertificateListing {
    /// The source's [id](CrlSource::id).
    #[n(0)]
    pub id: Revision,
    /// The source name.
    #[n(1)]
    pub source: CrlSourceName,
    /// The entry's reason code.
    #[n(2)]
    pub reason: RevocationReason,
}

impl CertificateListing {
    /// Whether the listing can be lifted.
    pub fn is_hold(&self) -> bool {
        self.reason == RevocationReason::CertificateHold
    }
}
