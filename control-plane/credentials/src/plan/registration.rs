//! Where a certificate that is about to be registered stands in the hierarchy.

use crate::authority_path::{AuthorityIndex, Chain, PathCertificate, PathDenial};
use crate::ids::Revision;
use crate::keys;
use crate::names::{AuthorityName, TenantName};
use crate::outcome::{Error, Refusal};
use crate::query::{self, Admissions, IssuedBy};
use crate::records::{Companion, Registration};
use crate::x509;
use revoq_rows::{ReadError, Reader};

use super::{all_authorities, companions};

/// The position of a leaf among the authorities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    /// The tenant's nearest authority above it.
    pub authority: Option<AuthorityName>,
    /// The intermediates on its path, and the tenant's other authorities above it.
    pub registration: Registration,
    /// Another tenant issued it, or would register it on first use. Only a cluster administrator may take it from them.
    pub crosses_tenants: bool,
}

/// Places a DER leaf in a tenant. `given` are the certificates that came with it; those not on its path are dropped.
///
/// # Errors
/// A refusal if the path is denied, or has an intermediate that may not sign certificates.
pub fn place(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
    given: &[Vec<u8>],
) -> Result<Placement, Error> {
    let parsed = x509::parse(der).map_err(Refusal::from)?;
    let leaf =
        PathCertificate::new(der).ok_or_else(|| Refusal::invalid("certificate", "DER", "give X.509"))?;
    let distinct = given.iter().enumerate().filter(|(at, one)| *one != der && !given[..*at].contains(one));
    let offered: Vec<_> = distinct.filter_map(|(_, der)| PathCertificate::new(der)).collect();
    let index = all_authorities(reader)?;
    let above = index.above(&leaf, &offered, Some(tenant));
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
    let offered: Vec<_> =
        offered.into_iter().chain(known_intermediates(reader, tenant, &parsed.issuer)?).collect();
    Ok(Placement {
        authority,
        registration,
        crosses_tenants: is_claimed_elsewhere(&index, tenant, &leaf, &offered),
    })
}

fn check_path(reader: &dyn Reader, tenant: &TenantName, chain: Chain) -> Result<(), Error> {
    let mut admissions = Admissions::new(reader)?;
    admissions.load_tenant(tenant)?;
    let chain = Chain { registered: Revision(u64::MAX), ..chain };
    let problem =
        match admissions.view().hierarchy(tenant).and_then(|all| all.denial(tenant, None, Some(&chain))) {
            None => return Ok(()),
            Some(PathDenial::Serial(revoked)) => format!("has the revoked {revoked}"),
            Some(denial) => format!("was signed by {denial}, which is {}", denial.state()),
        };
    Err(Refusal::precondition("this certificate", problem, "it would be rejected, so use another one").into())
}

/// The intermediates that came with another tenant's certificate of the same issuer. Without them, omitting an
/// intermediate would hide whose certificate this is.
fn known_intermediates(
    reader: &dyn Reader,
    tenant: &TenantName,
    issuer: &[u8],
) -> Result<Vec<PathCertificate>, ReadError> {
    const SAMPLE: usize = 8;
    let mut known = Vec::new();
    for other in query::certificates_of_issuer(reader, issuer, IssuedBy::Itself, SAMPLE, None)?.items {
        if other.tenant != *tenant {
            let registration: Option<Registration> = query::row(reader, &keys::registration(&other.id))?;
            known.extend(registration.iter().flat_map(companions));
        }
    }
    Ok(known)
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
