//! The authorities of all tenants, by subject.

use std::collections::HashMap;

use super::PathCertificate;
use super::walk::{AuthorityNode, CertificatePathSearch, IssuerMatching};
use crate::ids::Fingerprint;
use crate::names::TenantName;
use crate::records::AuthorityView;
use crate::state::State;
use crate::x509::{self, KeyIdentifier, SignatureCheck};

/// Finds the authorities above a certificate whose tenant is not yet known.
#[derive(Debug, Default)]
pub struct AuthorityIndex {
    nodes: Vec<AuthorityNode>,
    /// Positions in `nodes`, latest expiry first, so that a renewed authority precedes the one that it
    /// replaces.
    by_subject: HashMap<Fingerprint, Vec<usize>>,
    /// A position in `nodes` for each identifier of a key. The identifiers are computed, not read from the
    /// certificates, so no tenant can claim that of another's key.
    by_key: HashMap<KeyIdentifier, usize>,
}

impl AuthorityIndex {
    /// Indexes the authorities.
    pub fn new(authorities: impl Iterator<Item = AuthorityView>) -> AuthorityIndex {
        let nodes: Vec<_> = authorities.map(AuthorityNode::new).collect();
        let mut by_subject: HashMap<_, Vec<usize>> = HashMap::new();
        let mut by_key = HashMap::new();
        for (position, node) in nodes.iter().enumerate() {
            if let Some(PathCertificate { outline, .. }) = &node.certificate {
                by_subject.entry(outline.subject).or_default().push(position);
                by_key.extend(x509::key_identifiers(&outline.public_key).map(|id| (id, position)));
            }
        }
        for positions in by_subject.values_mut() {
            positions.sort_by_key(|position| std::cmp::Reverse(nodes[*position].authority.not_after));
        }
        AuthorityIndex { nodes, by_subject, by_key }
    }

    /// All authorities.
    pub fn nodes(&self) -> &[AuthorityNode] {
        &self.nodes
    }

    /// The authority with a subject that expires last.
    pub(crate) fn latest_named(&self, subject: &Fingerprint) -> Option<&AuthorityNode> {
        self.by_subject.get(subject)?.first().map(|position| &self.nodes[*position])
    }

    /// The issuer names of the authorities with a subject.
    pub fn issuers_of(&self, subject: &Fingerprint) -> Vec<Fingerprint> {
        let nodes = self.by_subject.get(subject).into_iter().flatten().map(|position| &self.nodes[*position]);
        nodes
            .flat_map(|node| &node.certificate)
            .flat_map(|certificate| certificate.outline.issuer_hashes())
            .collect()
    }

    /// Whether a certificate names a CA as its issuer, and does not identify the key of another authority as its
    /// signer. This verifies no signature, so it cheaply tells apart unrelated CAs that share a name.
    pub fn claims_issuer(&self, certificate: &PathCertificate, ca: &PathCertificate) -> bool {
        certificate.outline.issuer == ca.outline.subject
            && self.claimed_key(certificate).is_none_or(|key| *key == *ca.outline.public_key)
    }

    /// The key of an authority that a certificate identifies as its signer.
    fn claimed_key(&self, certificate: &PathCertificate) -> Option<&[u8]> {
        let position = self.by_key.get(&x509::authority_key_identifier(certificate.der())?)?;
        Some(&self.nodes[*position].certificate.as_ref()?.outline.public_key)
    }

    /// Finds all issuers above a leaf, among the authorities of one tenant or of all tenants. A path may lead
    /// through a deleted authority, which is omitted from the result.
    ///
    /// Within a tenant, issuers whose signatures cannot be verified follow the others. Across tenants they are
    /// omitted, because anyone can create a certificate that names another tenant's CA.
    pub fn above<'a, 'node: 'a>(
        &'node self,
        leaf: &'a PathCertificate,
        offered: &'a [PathCertificate],
        tenant: Option<&TenantName>,
    ) -> CertificatePathSearch<'a, 'node> {
        let candidates = |certificate: &PathCertificate| {
            let named = self.by_subject.get(&certificate.outline.issuer).map_or(&[][..], Vec::as_slice);
            // Any number of tenants may use one name. If the claimed key verifies, their keys need not be tried.
            let claimed = (tenant.is_none() && named.len() > 1).then(|| self.claimed_key(certificate));
            let signer =
                claimed.flatten().filter(|key| certificate.check_signature(key) == SignatureCheck::Valid);
            named.iter().map(|position| &self.nodes[*position]).filter(move |node| {
                let key = node.certificate.as_ref().map(|own| &*own.outline.public_key);
                tenant.is_none_or(|tenant| node.authority.tenant == *tenant)
                    && (signer.is_none() || signer == key)
            })
        };
        let mut walk = CertificatePathSearch::from_leaf(Some(leaf));
        let mut offered = offered.iter().collect();
        let doubtful = tenant.map(|_| IssuerMatching::Possible);
        for matching in [IssuerMatching::Exact, IssuerMatching::Verified].into_iter().chain(doubtful) {
            walk = walk.ascend(0, candidates, &mut offered, matching);
        }
        walk.authorities.retain(|node| node.authority.state != State::Deleted);
        walk
    }
}
