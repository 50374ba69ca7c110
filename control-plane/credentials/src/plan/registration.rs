//! Locates a certificate in the CA hierarchy before it is registered.

use std::collections::BTreeSet;

use crate::authority_path::{AuthorityIndex, CertificateChain, PathCertificate, PathDenial};
use crate::ids::Revision;
use crate::limits::COMPANIONS_MAX;
use crate::names::{AuthorityName, TenantName};
use crate::outcome::{Error, Refusal};
use crate::query::{self, AdmissionEvaluator};
use crate::records::{Authority, AuthorityView, Companion, Registration};
use crate::state::State;
use crate::x509;
use revoq_rows::{ReadError, Reader};

use super::all_authorities;
use super::intermediates::KnownIntermediates;

/// The position of a leaf among the authorities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificatePlacement {
    /// The tenant's nearest authority above the leaf.
    pub authority: Option<AuthorityName>,
    /// The intermediates on the leaf's path, and the tenant's other authorities above it.
    pub registration: Registration,
    /// Whether another tenant issued the leaf or would register it on first use, or this cannot be ruled out.
    /// If so, only a cluster administrator may register it.
    pub crosses_tenants: bool,
}

/// Locates a DER leaf among a tenant's authorities. `given` are the certificates supplied with the leaf.
/// Those not on its path are dropped, and missing ones are filled in from the tenant's earlier registrations.
///
/// # Errors
/// A refusal if the path is denied, or has an intermediate that may not sign certificates.
pub fn place_certificate(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
    given: &[Vec<u8>],
) -> Result<CertificatePlacement, Error> {
    x509::parse(der).map_err(Refusal::from)?;
    let leaf =
        PathCertificate::new(der).ok_or_else(|| Refusal::invalid("certificate", "DER", "give X.509"))?;
    let index = all_authorities(reader)?;
    let offered = distinct(der, given.iter());
    let issuers = offered.iter().chain([&leaf]).map(|one| one.outline().issuer).collect();
    let known = KnownIntermediates::find(reader, issuers, |subject| index.issuers_of(subject))?;
    let completed = distinct(der, given.iter().chain(known.of(Some(tenant))));
    let mut above = index.above(&leaf, &completed, Some(tenant));
    if above.intermediates.len() > COMPANIONS_MAX {
        // Intermediates from earlier registrations must not make this registration exceed a limit.
        above = index.above(&leaf, &offered, Some(tenant));
    }
    let mut registration = Registration::default();
    for certificate in above.intermediates {
        let parsed = x509::parse(certificate.der()).map_err(Refusal::from)?;
        let is_trusted = above.authorities.iter().any(|node| node.has_subject_of(certificate));
        let outline = certificate.outline();
        if !outline.may_sign_certificates && !outline.is_self_issued() && !is_trusted {
            let subject = format!("the intermediate certificate {}", parsed.subject_text);
            let remedy = "have it issued again with keyCertSign";
            return Err(Refusal::precondition(subject, "has a key usage without keyCertSign", remedy).into());
        }
        registration.companions.push(Companion { issuer: parsed.issuer, der: certificate.der().to_vec() });
    }
    registration.authorities = above.authorities.iter().map(|node| node.authority.name.clone()).collect();
    check_path(reader, tenant, query::chain(der, registration.clone()))?;
    let authority = (!registration.authorities.is_empty()).then(|| registration.authorities.remove(0));
    let all = distinct(der, given.iter().chain(known.of(None)));
    let crosses_tenants = known.is_truncated || is_claimed_elsewhere(&index, tenant, &leaf, &all);
    Ok(CertificatePlacement { authority, registration, crosses_tenants })
}

/// The well-formed DER certificates other than the leaf, each once.
fn distinct<'a>(leaf: &[u8], all: impl Iterator<Item = &'a Vec<u8>>) -> Vec<PathCertificate> {
    let mut seen = BTreeSet::new();
    all.filter(|der| *der != leaf && seen.insert(*der)).filter_map(|der| PathCertificate::new(der)).collect()
}

/// Refuses a path that is denied. A deleted authority denies only certificates that were registered before
/// its deletion. If it had been revoked, it also denies new registrations.
fn check_path(reader: &dyn Reader, tenant: &TenantName, chain: CertificateChain) -> Result<(), Error> {
    const NOW: Revision = Revision(u64::MAX - 1);
    let mut admissions = AdmissionEvaluator::new(reader)?;
    admissions.load_tenant(tenant)?;
    let mut hierarchy = admissions.view().hierarchy(tenant).cloned().unwrap_or_default();
    for authority in query::revoked_and_deleted(reader, tenant)? {
        hierarchy.set_authority(AuthorityView { changed: Some(Revision(u64::MAX)), ..(&authority).into() });
    }
    let problem = match hierarchy.denial(tenant, None, Some(&CertificateChain { registered: NOW, ..chain })) {
        None => return Ok(()),
        Some(PathDenial::Serial(revoked)) => format!("has the revoked {revoked}"),
        Some(denial) if denial.state() == State::Deleted => {
            format!("was signed by {denial}, which was revoked and then deleted")
        }
        Some(denial) => format!("was signed by {denial}, which is {}", denial.state()),
    };
    Err(Refusal::precondition("this certificate", problem, "it would be rejected, so use another one").into())
}

/// The revoked and deleted authority that a new authority replaces, because both have the same name and key.
pub fn revoked_predecessor(
    reader: &dyn Reader,
    authority: &Authority,
) -> Result<Option<AuthorityName>, ReadError> {
    let Some(new) = PathCertificate::new(&authority.der) else { return Ok(None) };
    let is_same =
        |old: &Authority| PathCertificate::new(&old.der).is_some_and(|old| old.has_subject_of(&new));
    Ok(query::revoked_and_deleted(reader, &authority.tenant)?.into_iter().find(is_same).map(|old| old.name))
}

fn is_claimed_elsewhere(
    index: &AuthorityIndex,
    tenant: &TenantName,
    leaf: &PathCertificate,
    offered: &[PathCertificate],
) -> bool {
    let mut above = index.above(leaf, offered, None).authorities.into_iter().map(|node| &node.authority);
    above.any(|authority| authority.tenant != *tenant && (authority.signs || authority.first_use.is_some()))
}
