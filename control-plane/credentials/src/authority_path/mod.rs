//! Authority paths: the certificates and authorities above a client certificate.
//!
//! A principal carries its [`CertificateChain`], and the view holds each tenant's [`AuthorityHierarchy`]. The
//! path is derived from the two whenever a verdict is needed. Denying an authority is therefore a single
//! change, however many certificates are below it, and it also reaches sessions that were admitted before the
//! authority was trusted.

mod hierarchy;
mod hold;
mod index;
mod walk;

use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};

use minicbor::{Decode, Encode};

use crate::ids::{Fingerprint, Revision, Serial};
use crate::names::{AuthorityName, TenantName};
use crate::state::RevocationReason;
use crate::x509::{self, CertificateSummary, PublicKeyType, SignatureCheck};
pub use hierarchy::{AuthorityHierarchy, PathDenial};
pub use hold::{IssuerHold, LockoutCause};
pub use index::AuthorityIndex;
pub use walk::{AuthorityNode, CertificatePathSearch, IssuerMatching};

/// A certificate on an authority path. It caches verification results, so each signature is verified once per
/// key.
#[derive(Debug)]
pub struct PathCertificate {
    der: Box<[u8]>,
    outline: CertificateSummary,
    /// The result of each verification so far, by the SHA-256 of the key.
    verified: Mutex<Vec<(Fingerprint, SignatureCheck)>>,
}

impl PathCertificate {
    /// Reads a DER certificate; `None` if it is malformed.
    pub fn new(der: &[u8]) -> Option<PathCertificate> {
        Some(PathCertificate {
            der: der.into(),
            outline: CertificateSummary::of(der)?,
            verified: Mutex::default(),
        })
    }

    /// Reads a certificate that stands for all those of its issuer, so it has no serial number. Unless they are
    /// known to share a signer, it has no signature either, and any CA with the issuer's name may be above it.
    pub fn sample(der: &[u8], has_known_signer: bool) -> Option<PathCertificate> {
        Some(PathCertificate {
            der: if has_known_signer { der.into() } else { Box::default() },
            outline: CertificateSummary { serial: None, ..CertificateSummary::of(der)? },
            verified: Mutex::default(),
        })
    }

    /// Whether the certificate has an authority key identifier, which tells apart issuers that share a name.
    pub fn identifies_signer(&self) -> bool {
        x509::authority_key_identifier(&self.der).is_some()
    }

    /// The certificate, in DER.
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// The parts that place the certificate in a hierarchy.
    pub fn outline(&self) -> &CertificateSummary {
        &self.outline
    }

    /// Whether both certify the same name and key, as a renewed or cross-signed CA certificate does.
    pub fn has_subject_of(&self, other: &PathCertificate) -> bool {
        self.outline.subject == other.outline.subject && self.outline.public_key == other.outline.public_key
    }

    /// Checks the signature against a key, and caches the result.
    pub fn check_signature(&self, public_key: &[u8]) -> SignatureCheck {
        let key = Fingerprint::of(public_key);
        let mut verified = self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, check)) = verified.iter().find(|(known, _)| *known == key) {
            return *check;
        }
        let check = x509::check_signature(&self.der, public_key);
        verified.push((key, check));
        check
    }

    /// The SHA-256 of a key with which the signature has been verified.
    pub fn verified_key(&self) -> Option<Fingerprint> {
        let verified = self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        verified.iter().find(|(_, check)| *check == SignatureCheck::Valid).map(|(key, _)| *key)
    }

    /// Records the [`verified_key`](Self::verified_key) of a certificate with the same DER.
    pub fn record_verified_key(&self, key: Fingerprint) {
        self.verified.lock().unwrap_or_else(PoisonError::into_inner).push((key, SignatureCheck::Valid));
    }

    /// Records a signature that path validation has verified.
    pub(crate) fn record_signer(&self, signer: &PathCertificate) {
        self.record_verified_key(Fingerprint::of(&signer.outline.public_key));
    }
}

impl Clone for PathCertificate {
    fn clone(&self) -> PathCertificate {
        let verified = self.verified.lock().unwrap_or_else(PoisonError::into_inner).clone();
        PathCertificate {
            der: self.der.clone(),
            outline: self.outline.clone(),
            verified: Mutex::new(verified),
        }
    }
}

impl PartialEq for PathCertificate {
    fn eq(&self, other: &PathCertificate) -> bool {
        self.der == other.der
    }
}

impl Eq for PathCertificate {}

impl Hash for PathCertificate {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.der.hash(state);
    }
}

/// A registered certificate with the intermediates and authorities that were on its path when it was looked
/// up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct CertificateChain {
    /// The leaf certificate. `None` if it was restored from an audit log that did not contain its DER.
    pub leaf: Option<Arc<PathCertificate>>,
    /// The intermediates that were registered with the leaf. Their signatures were checked at registration.
    pub intermediates: Vec<Arc<PathCertificate>>,
    /// The authorities that the leaf is linked to.
    pub authorities: Vec<AuthorityName>,
    /// The revision that registered the leaf; zero if it was not recorded.
    pub registered: Revision,
    /// The leaf's key, if broker nodes cannot verify its signatures.
    pub unusable_key: Option<PublicKeyType>,
}

impl CertificateChain {
    /// Creates the chain of a DER certificate with no known intermediates or authorities.
    pub fn of_leaf(der: &[u8]) -> CertificateChain {
        CertificateChain {
            leaf: PathCertificate::new(der).map(Arc::new),
            unusable_key: x509::parse(der).ok().map(|leaf| leaf.key).filter(|key| !key.can_authenticate()),
            ..CertificateChain::default()
        }
    }
}

/// A CA certificate that completes the paths of certificates that were registered without it. It passes denials
/// on, and admits nothing.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct KnownIntermediate {
    /// The only tenant whose paths it completes.
    #[n(0)]
    pub tenant: TenantName,
    /// The certificate, in DER.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub der: Vec<u8>,
}

/// A revoked serial number. It denies that certificate and everything below it, whether registered or not.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RevokedSerial {
    /// The only tenant in which the revocation applies.
    #[n(0)]
    pub tenant: TenantName,
    /// The issuer name, in DER.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub issuer: Vec<u8>,
    /// The serial number.
    #[n(2)]
    pub serial: Serial,
    /// The issuer's public key, as in [`CertificateSummary`]. If empty, every issuer with that name matches.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub issuer_key: Vec<u8>,
    /// The revocation reason.
    #[n(4)]
    pub reason: RevocationReason,
}

/// This text is frozen because `apply` writes it to the audit log.
impl std::fmt::Display for RevokedSerial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let issuer = x509::name_text_of(&self.issuer).unwrap_or_default();
        write!(f, "serial {} of tenant {} and issuer {issuer}", self.serial, self.tenant)
    }
}
