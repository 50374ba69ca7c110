//! The stored rows of a source.

use std::collections::BTreeSet;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use revoq_credentials::authority_path::IssuerMatching;
use revoq_credentials::x509::{CertificateSummary, CrlScope};
use revoq_credentials::{
    CrlSourceName, Fingerprint, IssuerHold, LockoutCause, Millis, PathCertificate, Refusal, Revision,
    RevocationReason, RevokedSerial, TenantName, x509,
};

use super::list::{CrlEntry, CrlHeader, CrlVersion, ListedSerial};
use super::sequence::ImportMode;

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
    /// `None` in format 3, in which a source covers only certificates that match its issuer exactly.
    #[n(20)]
    pub(crate) coverage: Option<CrlCoverage>,
}

/// The certificates to which the lists of a source apply.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct CrlCoverage {
    /// The issuer's other keys. None is ever removed, because that would lift denials.
    #[n(0)]
    pub(crate) other_keys: BTreeSet<ByteVec>,
    /// Set while stored entries may name certificates to which they have not been applied.
    #[n(1)]
    pub(crate) rematch: Option<CrlRematch>,
    /// The revision of the last step of a rematch.
    #[n(2)]
    pub(crate) matched: Revision,
    /// The revision of the last change of the settings, or reset.
    #[n(3)]
    pub(crate) configured: Revision,
    /// The contents of the issuing distribution point. A header has only its digest.
    #[n(4)]
    pub(crate) scope: Option<CrlScope>,
}

/// The progress of matching the stored entries again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CrlRematch {
    #[n(0)]
    pub(crate) begun: Revision,
    /// The last entry that was matched.
    #[n(1)]
    pub(crate) after: Option<ListedSerial>,
}

impl CrlSource {
    pub(crate) fn new(
        tenant: &TenantName,
        name: &CrlSourceName,
        config: &CrlSourceConfig,
        id: Revision,
        created: Millis,
    ) -> Result<CrlSource, Refusal> {
        let issuer_name = x509::parse(&config.issuer)?.subject;
        let issuer = CertificateSummary::of(&config.issuer)
            .ok_or_else(|| Refusal::invalid("issuer", "DER", "give an X.509 certificate"))?;
        Ok(CrlSource {
            tenant: tenant.clone(),
            name: name.clone(),
            id,
            config: config.clone(),
            created,
            issuer_name,
            issuer_key: issuer.public_key.into(),
            full: None,
            delta: None,
            newest: None,
            pending: None,
            imported: None,
            next_update: None,
            entries: 0,
            failure: None,
            awaited: None,
            is_locked_out: false,
            held_issuers: Vec::new(),
            swept: None,
            is_newest_tied: false,
            coverage: None,
        })
    }

    /// The revision at which the source was last configured or reset.
    pub fn configured(&self) -> Revision {
        self.coverage.as_ref().map_or(self.id, |coverage| coverage.configured.max(self.id))
    }

    /// The progress of applying the stored entries to certificates that the source did not cover at first.
    pub fn rematch(&self) -> Option<CrlRematch> {
        self.coverage.as_ref()?.rematch
    }

    pub(crate) fn start_rematch(&mut self, begun: Revision) {
        self.coverage_mut().rematch = Some(CrlRematch { begun, after: None });
    }

    /// Converts the source to format 4, if necessary.
    pub(crate) fn coverage_mut(&mut self) -> &mut CrlCoverage {
        self.coverage.get_or_insert_default()
    }

    /// Whether the full list has an issuing distribution point.
    pub(crate) fn is_scoped(&self) -> bool {
        self.full.is_some_and(|full| full.scope.is_some())
    }

    /// The issuing distribution point of the full list, if it has been recorded.
    pub(crate) fn scope(&self) -> Option<&CrlScope> {
        let digest = self.full?.scope?;
        self.coverage.as_ref()?.scope.as_ref().filter(|scope| scope.digest == digest)
    }

    /// Whether this is the scope of the full list, and has not been recorded.
    pub fn lacks_scope(&self, scope: &CrlScope) -> bool {
        self.scope().is_none() && self.full.is_some_and(|full| full.scope == Some(scope.digest))
    }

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

    /// The issuer's keys, starting with the one that signs the lists.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let others = self.coverage.iter().flat_map(|coverage| &coverage.other_keys);
        std::iter::once(self.issuer_key.as_slice()).chain(others.map(|key| key.as_slice()))
    }

    /// The hash of the issuer's name, in the source's format.
    fn issuer_hash(&self) -> Fingerprint {
        if self.coverage.is_some() {
            x509::name_id(&self.issuer_name)
        } else {
            Fingerprint::of(&self.issuer_name)
        }
    }

    /// Whether a CA certificate has the issuer's name and one of its keys.
    pub(crate) fn has_issuer(&self, ca: &CertificateSummary) -> bool {
        self.keys().any(|key| *key == *ca.public_key)
            && [ca.subject, ca.exact_subject].contains(&self.issuer_hash())
    }

    /// Whether the same name and key sign the lists of both sources.
    pub(crate) fn has_issuer_of(&self, other: &CrlSource, compares_ids: bool) -> bool {
        let hash = if compares_ids { x509::name_id } else { Fingerprint::of };
        self.issuer_key == other.issuer_key && hash(&self.issuer_name) == hash(&other.issuer_name)
    }

    /// Whether the issuer may have signed a DER certificate. Two CAs can share a name and serial numbers.
    pub(crate) fn covers(&self, der: &[u8]) -> bool {
        PathCertificate::new(der).is_some_and(|certificate| self.is_issuer_of(&certificate))
    }

    pub(crate) fn is_issuer_of(&self, certificate: &PathCertificate) -> bool {
        let matching = if self.coverage.is_some() { IssuerMatching::Possible } else { IssuerMatching::Exact };
        certificate.outline().issuer_hashes().contains(&self.issuer_hash())
            && self.keys().any(|key| matching.accepts(certificate, key))
    }

    /// The denials of a listed CA certificate, one for each key, if the entry is a permanent revocation.
    pub(crate) fn revoked_serials(&self, entry: CrlEntry) -> Vec<RevokedSerial> {
        let Some(reason) = entry.revocation() else { return Vec::new() };
        let revoked = |key: &[u8]| RevokedSerial {
            tenant: self.tenant.clone(),
            issuer: self.issuer_name.clone(),
            serial: entry.serial.unsigned(),
            issuer_key: key.to_vec(),
            reason,
        };
        self.keys().map(revoked).collect()
    }

    /// The part of the source that broker nodes need, for each key.
    pub(crate) fn holds(&self) -> impl Iterator<Item = IssuerHold> {
        let stale = self.is_locked_out.then_some(LockoutCause::Stale);
        self.keys().map(move |key| IssuerHold {
            tenant: self.tenant.clone(),
            source: self.name.clone(),
            issuer: self.issuer_hash(),
            issuer_key: key.to_vec(),
            serials: self.held_issuers.iter().map(ListedSerial::unsigned).collect(),
            lockout: self.awaited.map(|_| LockoutCause::Restored).or(stale),
        })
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
