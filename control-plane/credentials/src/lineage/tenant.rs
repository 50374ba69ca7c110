//! Evaluates the lineages of one tenant.

use std::sync::Arc;

use imbl::OrdMap;

use super::{Exemption, Lineage, LineageId, PredecessorPath};
use crate::authority_path::{AuthorityHierarchy, CertificateChain, PathCertificate, PathDenial};
use crate::names::TenantName;
use crate::state::RevocationReason;

/// A tenant's lineages and exemptions.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct TenantLineages {
    chains: OrdMap<LineageId, Arc<[CertificateChain]>>,
    exemptions: OrdMap<String, Exemption>,
}

impl TenantLineages {
    pub(crate) fn define(&mut self, id: LineageId, lineage: Option<&Lineage>) {
        let Some(Lineage { authorities, paths, .. }) = lineage else { return drop(self.chains.remove(&id)) };
        let issued = (!authorities.is_empty()).then(|| CertificateChain {
            authorities: authorities.iter().cloned().collect(),
            ..CertificateChain::default()
        });
        self.chains.insert(id, paths.iter().map(chain).chain(issued).collect());
    }

    pub(crate) fn exemption_of(&self, subject: &str) -> Option<Exemption> {
        self.exemptions.get(subject).copied()
    }

    pub(crate) fn exempt(&mut self, subject: &str, exemption: Option<Exemption>) {
        match exemption {
            Some(exemption) => self.exemptions.insert(subject.to_owned(), exemption),
            None => self.exemptions.remove(subject),
        };
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chains.is_empty() && self.exemptions.is_empty()
    }

    /// The most severe denial that the certificates of a lineage inherit.
    pub(crate) fn denial(
        &self,
        tenant: &TenantName,
        hierarchy: &AuthorityHierarchy,
        id: LineageId,
    ) -> Option<PathDenial> {
        let Some(chains) = self.chains.get(&id) else { return Some(PathDenial::Undecided) };
        let of_chain = |chain| hierarchy.denial_on_path(tenant, None, chain, &|denial| self.effect(denial));
        chains.iter().filter_map(of_chain).max_by_key(PathDenial::state)
    }

    /// The effect on successors of a denial above their predecessor.
    fn effect(&self, denial: PathDenial) -> Option<PathDenial> {
        match (self.exemptions.get(&denial.to_string()), denial) {
            (Some(&Exemption { state, .. }), PathDenial::Authority { tenant, name, .. }) => {
                state.is_denied().then_some(PathDenial::Authority { tenant, name, state })
            }
            (Some(_), _) => None,
            (None, PathDenial::IssuerSerial(revoked)) if revoked.reason == RevocationReason::Superseded => {
                None
            }
            (None, denial) => Some(denial),
        }
    }
}

fn chain(path: &PredecessorPath) -> CertificateChain {
    let PredecessorPath { sample, intermediates, authorities, registered } = path;
    let has_known_signer = !intermediates.is_empty() || !authorities.is_empty();
    CertificateChain {
        leaf: PathCertificate::sample(sample, has_known_signer).map(Arc::new),
        intermediates: intermediates
            .iter()
            .filter_map(|der| PathCertificate::new(der))
            .map(Arc::new)
            .collect(),
        authorities: authorities.clone(),
        registered: *registered,
        ..CertificateChain::default()
    }
}
