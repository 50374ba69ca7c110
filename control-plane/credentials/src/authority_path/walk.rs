//! Path building: finds all authorities and intermediates above a certificate.

use super::PathCertificate;
use crate::ids::Fingerprint;
use crate::records::AuthorityView;
use crate::x509::SignatureCheck;

/// An authority with its certificate.
#[derive(Debug, PartialEq)]
pub struct AuthorityNode {
    /// The authority.
    pub authority: AuthorityView,
    /// `None` if the certificate is malformed. Such an authority is found by its name only.
    pub certificate: Option<PathCertificate>,
    /// The certificates above a subordinate authority.
    pub(super) issuers: Vec<PathCertificate>,
}

impl AuthorityNode {
    pub(super) fn new(authority: AuthorityView) -> AuthorityNode {
        let issuers = authority.chain().skip(1).filter_map(PathCertificate::new).collect();
        AuthorityNode { certificate: PathCertificate::new(&authority.der), issuers, authority }
    }

    pub(super) fn subject(&self) -> Option<&Fingerprint> {
        self.certificate.as_ref().map(|certificate| &certificate.outline.subject)
    }

    /// See [`PathCertificate::has_subject_of`].
    pub fn has_subject_of(&self, certificate: &PathCertificate) -> bool {
        self.certificate.as_ref().is_some_and(|own| own.has_subject_of(certificate))
    }
}

/// How a certificate is matched to its issuer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IssuerMatching {
    /// By name only. This is fast, but gives false positives if two authorities share a name.
    Name,
    /// By name, unless the signature rules the issuer out. Denials use this.
    Possible,
    /// By name and a verified signature.
    Verified,
    /// By the bytes of the name and a verified signature, as path validation and format 3 do.
    Exact,
}

impl IssuerMatching {
    /// `exact_name` is the SHA-256 of the issuer's DER name. The caller has compared the name ids.
    pub(crate) fn accepts_name(self, certificate: &PathCertificate, exact_name: &Fingerprint) -> bool {
        self != IssuerMatching::Exact || certificate.outline.exact_issuer == *exact_name
    }

    /// Whether the key counts as the signer of the certificate.
    pub fn accepts(self, certificate: &PathCertificate, issuer_key: &[u8]) -> bool {
        match self {
            IssuerMatching::Name => true,
            IssuerMatching::Possible => certificate.check_signature(issuer_key).is_possible(),
            IssuerMatching::Verified | IssuerMatching::Exact => {
                certificate.check_signature(issuer_key) == SignatureCheck::Valid
            }
        }
    }

    pub(super) fn is_issued_by(self, certificate: &PathCertificate, issuer: &PathCertificate) -> bool {
        certificate.outline.issuer == issuer.outline.subject
            && self.accepts_name(certificate, &issuer.outline.exact_subject)
            && self.accepts(certificate, &issuer.outline.public_key)
    }
}

/// The certificates on all paths above a leaf, nearest first. There can be several paths, because a CA can
/// have several certificates.
#[derive(Default)]
pub struct CertificatePathSearch<'a, 'node> {
    /// The authorities found.
    pub authorities: Vec<&'node AuthorityNode>,
    /// The intermediate certificates found, other than those of the authorities.
    pub intermediates: Vec<&'a PathCertificate>,
    /// The leaf, the intermediates and the certificates of the authorities.
    pub(super) certificates: Vec<&'a PathCertificate>,
}

impl<'a, 'node: 'a> CertificatePathSearch<'a, 'node> {
    pub(super) fn from_leaf(leaf: Option<&'a PathCertificate>) -> Self {
        CertificatePathSearch { certificates: leaf.into_iter().collect(), ..CertificatePathSearch::default() }
    }

    /// Whether nothing was found above the leaf, not even a deleted authority.
    pub fn is_empty(&self) -> bool {
        self.certificates.len() <= 1
    }

    pub(super) fn add_intermediate(&mut self, certificate: &'a PathCertificate) {
        self.intermediates.push(certificate);
        self.certificates.push(certificate);
    }

    pub(super) fn add_authority(&mut self, node: &'node AuthorityNode) {
        if !self.contains(node) {
            self.authorities.push(node);
            self.certificates.extend(&node.certificate);
            self.certificates.extend(&node.issuers);
        }
    }

    fn contains(&self, node: &AuthorityNode) -> bool {
        self.authorities.iter().any(|known| std::ptr::eq(*known, node))
    }

    /// Adds the issuers of every certificate until none is left. `candidates` returns the authorities that
    /// may have issued a certificate, and `offered` are unverified certificates that may fill gaps between them.
    /// The certificates before the position `next` have already been examined.
    pub(super) fn ascend<I: Iterator<Item = &'node AuthorityNode>>(
        mut self,
        mut next: usize,
        candidates: impl Fn(&'a PathCertificate) -> I,
        offered: &mut Vec<&'a PathCertificate>,
        matching: IssuerMatching,
    ) -> Self {
        while let Some(certificate) = self.certificates.get(next).copied() {
            let has_same_issuer =
                |other: &&PathCertificate| other.outline.issuer == certificate.outline.issuer;
            let is_repeated =
                matching == IssuerMatching::Name && self.certificates[..next].iter().any(has_same_issuer);
            next += 1;
            if is_repeated {
                continue;
            }
            for node in candidates(certificate) {
                // Every signature of an issuing authority can be verified.
                let is_certain = node.authority.signs && matching == IssuerMatching::Possible;
                let matching = if is_certain { IssuerMatching::Verified } else { matching };
                let is_issuer = |issuer| matching.is_issued_by(certificate, issuer);
                if !self.contains(node) && node.certificate.as_ref().is_some_and(is_issuer) {
                    self.add_authority(node);
                }
            }
            for issuer in offered.extract_if(.., |issuer| matching.is_issued_by(certificate, issuer)) {
                self.add_intermediate(issuer);
            }
        }
        self
    }
}
