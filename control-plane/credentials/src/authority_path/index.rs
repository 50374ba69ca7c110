//! The authorities of all tenants, by subject.

use std::collections::HashMap;

use super::PathCertificate;
use super::walk::{AuthorityNode, CertificatePathSearch, IssuerMatching};
use crate::ids::Fingerprint;
use crate::names::TenantName;
use crate::records::AuthorityView;
use crate::state::State;

/// Finds the authorities above a certificate whose tenant is not yet known.
#[derive(Debug, Default)]
pub struct AuthorityIndex {
    nodes: Vec<AuthorityNode>,
    /// Positions in `nodes`, latest expiry first, so that a renewed authority precedes the one that it
    /// replaces.
    by_subject: HashMap<Fingerprint, Vec<usize>>,
}

impl AuthorityIndex {
    /// Indexes the authorities.
    pub fn new(authorities: impl Iterator<Item = AuthorityView>) -> AuthorityIndex {
        let nodes: Vec<_> = authorities.map(AuthorityNode::new).collect();
        let mut by_subject: HashMap<_, Vec<usize>> = HashMap::new();
        for (position, node) in nodes.iter().enumerate() {
            if let Some(subject) = node.subject() {
                by_subject.entry(*subject).or_default().push(position);
            }
        }
        for positions in by_subject.values_mut() {
            positions.sort_by_key(|position| std::cmp::Reverse(nodes[*position].authority.not_after));
        }
        AuthorityIndex { nodes, by_subject }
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
        let named = |subject| {
            let nodes =
                self.by_subject.get(&subject).into_iter().flatten().map(|position| &self.nodes[*position]);
            nodes.filter(move |node| tenant.is_none_or(|tenant| node.authority.tenant == *tenant))
        };
        let (mut walk, mut offered) =
            (CertificatePathSearch::from_leaf(Some(leaf)), offered.iter().collect());
        let doubtful = tenant.map(|_| IssuerMatching::Possible);
        for matching in [IssuerMatching::Exact, IssuerMatching::Verified].into_iter().chain(doubtful) {
            walk = walk.ascend(named, &mut offered, matching);
        }
        walk.authorities.retain(|node| node.authority.state != State::Deleted);
        walk
    }
}
