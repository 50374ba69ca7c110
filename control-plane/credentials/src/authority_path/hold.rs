//! Suspensions of whole subtrees by a revocation list.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};

use super::walk::IssuerMatching;
use super::{PathCertificate, PathDenial};
use crate::codec::numbered;
use crate::ids::{Fingerprint, Serial};
use crate::names::{CrlSourceName, TenantName};

/// The certificates that one CRL source suspends together with everything below them. It replaces the
/// source's previous hold for the same key.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct IssuerHold {
    /// The only tenant in which the hold applies.
    #[n(0)]
    pub tenant: TenantName,
    /// The source.
    #[n(1)]
    pub source: CrlSourceName,
    /// The [name id](crate::x509::name_id) of the list's issuer. In format 3, the SHA-256 of its DER name.
    #[n(2)]
    pub issuer: Fingerprint,
    /// The contents of one `subjectPublicKey` of that issuer.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub issuer_key: Vec<u8>,
    /// The CA certificates that are on hold.
    #[n(4)]
    pub serials: BTreeSet<Serial>,
    /// If set, all certificates of the issuer are suspended.
    #[n(5)]
    pub lockout: Option<LockoutCause>,
}

/// Why a source suspends all certificates of its issuer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockoutCause {
    /// The next list is overdue, and the source is configured to fail closed.
    Stale,
    /// The cluster was restored from a backup, and the current list has not been imported since.
    Restored,
}

numbered!(LockoutCause, "lockout cause" { Stale = 1: "stale", Restored = 2: "not reloaded since the restore" });

impl IssuerHold {
    /// Whether the source suspends nothing.
    pub fn is_empty(&self) -> bool {
        self.serials.is_empty() && self.lockout.is_none()
    }

    pub(super) fn denial(
        &self,
        certificate: &PathCertificate,
        matching: IssuerMatching,
    ) -> Option<PathDenial> {
        let outline = &certificate.outline;
        let is_held = outline.issuer_hashes().contains(&self.issuer)
            && (self.lockout.is_some()
                || outline.serial.as_ref().is_some_and(|own| self.serials.contains(own)))
            && matching.accepts(certificate, &self.issuer_key);
        is_held.then(|| PathDenial::Hold {
            tenant: self.tenant.clone(),
            source: self.source.clone(),
            lockout: self.lockout,
        })
    }
}
