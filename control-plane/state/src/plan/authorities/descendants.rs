//! The CA certificates below an authority.

use revoq_credentials::authority_path::{AuthorityIndex, IssuerMatching};
use revoq_credentials::{PathCertificate, TenantName};

/// Returns `top`, and the authorities of all tenants and the `announced` intermediates that may be below it.
///
/// Many tenants can use one name, such as easy-rsa's default. A certificate of another tenant than `tenant` is
/// therefore verified only if it [claims](AuthorityIndex::claims_issuer) the CA as its issuer. If its authority key
/// identifier is false, an overlap can go unreported. Denials do not depend on this search.
pub(super) fn descendants<'a>(
    index: &'a AuthorityIndex,
    tenant: &TenantName,
    top: &'a PathCertificate,
    announced: &'a [PathCertificate],
) -> Vec<&'a PathCertificate> {
    let authorities = index.nodes().iter();
    let mut remaining: Vec<_> = authorities
        .filter_map(|node| Some((node.certificate.as_ref()?, node.authority.tenant == *tenant)))
        .chain(announced.iter().map(|certificate| (certificate, true)))
        .filter(|(certificate, _)| *certificate != top)
        .collect();
    let mut found = vec![top];
    let mut next = 0;
    while let Some(ca) = found.get(next).copied() {
        next += 1;
        let below = remaining.extract_if(.., |(certificate, is_own)| {
            certificate.outline().issuer == ca.outline().subject
                && (*is_own || index.claims_issuer(certificate, ca))
                && IssuerMatching::Possible.accepts(certificate, &ca.outline().public_key)
        });
        found.extend(below.map(|(certificate, _)| certificate));
    }
    found
}
