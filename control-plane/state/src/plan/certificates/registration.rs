//! Locates a certificate in the CA hierarchy before it is registered.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};

use revoq_credentials::authority_path::{AuthorityHierarchy, AuthorityIndex};
use revoq_credentials::{
    Authority, AuthorityName, AuthorityView, CertificateChain, Fingerprint, PathCertificate, PathDenial,
    Refusal, Revision, State, TenantName, x509,
};
use revoq_rows::{ReadError, Reader};

use crate::admission::AdmissionEvaluator;
use crate::certificates::{Companion, Registration};
use crate::error::Error;
use crate::limits::COMPANIONS_MAX;
use crate::plan::authorities::intermediates::{KnownIntermediates, add_announced, is_unregistered};
use crate::plan::authorities::links::links_of;
use crate::plan::authorities::{MissingAuthorityLink, all_authorities, namesakes};
use crate::{admission, authorities, certificates, read};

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
/// A refusal if the path is denied, or has an intermediate that may not sign certificates or that has
/// [too many namesakes](crate::plan::check_namesakes).
pub fn place_certificate(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
    given: &[Vec<u8>],
) -> Result<CertificatePlacement, Error> {
    CertificatePlacer::new(reader, tenant)?.place(reader, der, given)
}

/// Locates many leaves of one tenant. It loads the authorities once, and verifies each intermediate once.
pub struct CertificatePlacer {
    tenant: TenantName,
    index: AuthorityIndex,
    hierarchy: AuthorityHierarchy,
    hierarchy_revision: Option<Revision>,
    /// By the leaf's issuer and the certificates that were supplied with it.
    candidates: HashMap<(Fingerprint, Vec<Vec<u8>>), IntermediateCandidates>,
    /// Whether an authority of another tenant is above one of the leaves.
    has_overlap: bool,
    /// The DER intermediates of the leaves that the tenant had not registered before.
    new_intermediates: BTreeSet<Vec<u8>>,
}

/// The intermediates that may be on a leaf's path.
struct IntermediateCandidates {
    /// Those supplied with the leaf.
    offered: Vec<PathCertificate>,
    /// With those of the tenant's earlier registrations.
    completed: Vec<PathCertificate>,
    /// With those of every tenant's earlier registrations.
    all: Vec<PathCertificate>,
    is_truncated: bool,
}

impl IntermediateCandidates {
    fn find(
        reader: &dyn Reader,
        index: &AuthorityIndex,
        tenant: &TenantName,
        leaf: &PathCertificate,
        given: &[Vec<u8>],
    ) -> Result<IntermediateCandidates, ReadError> {
        let offered = distinct(leaf.der(), given.iter());
        let issuers = offered.iter().chain([leaf]).flat_map(|one| one.outline().issuer_hashes()).collect();
        let known = KnownIntermediates::find(reader, issuers, |subject| index.issuers_of(subject))?;
        let [mut completed, all] =
            [Some(tenant), None].map(|of| distinct(leaf.der(), given.iter().chain(known.of(of))));
        add_announced(reader, index, tenant, leaf, &mut completed)?;
        Ok(IntermediateCandidates { offered, completed, all, is_truncated: known.is_truncated })
    }
}

impl CertificatePlacer {
    /// Loads the authorities.
    pub fn new(reader: &dyn Reader, tenant: &TenantName) -> Result<CertificatePlacer, ReadError> {
        let index = all_authorities(reader)?;
        let hierarchy = hierarchy(reader, tenant)?;
        Ok(CertificatePlacer {
            tenant: tenant.clone(),
            index,
            hierarchy,
            hierarchy_revision: read::row(reader, &authorities::keys::hierarchy_revision(tenant))?,
            candidates: HashMap::new(),
            has_overlap: false,
            new_intermediates: BTreeSet::new(),
        })
    }

    /// The links that the leaves lack once they are registered: to authorities of other tenants, and to
    /// authorities that were trusted in the meantime.
    pub fn missing_links(
        &self,
        reader: &dyn Reader,
        leaves: &[Fingerprint],
    ) -> Result<Vec<MissingAuthorityLink>, ReadError> {
        let index = all_authorities(reader)?;
        let mut links = Vec::new();
        if self.has_overlap || index.nodes() != self.index.nodes() {
            for fingerprint in leaves {
                if let Some(certificate) = certificates::query::row_by_fingerprint(reader, fingerprint)? {
                    links.extend(links_of(reader, &index, &certificate)?);
                }
            }
        }
        links.sort_by_cached_key(|link| (link.tenant.clone(), link.authority.clone()));
        Ok(links)
    }

    /// See [`place_certificate`]. `reader` must be the one given to [`CertificatePlacer::new`].
    pub fn place(
        &mut self,
        reader: &dyn Reader,
        der: &[u8],
        given: &[Vec<u8>],
    ) -> Result<CertificatePlacement, Error> {
        let is_ca = x509::parse(der).map_err(Refusal::from)?.is_ca;
        let leaf =
            PathCertificate::new(der).ok_or_else(|| Refusal::invalid("certificate", "DER", "give X.509"))?;
        self.place_parsed(reader, &leaf, is_ca, given)
    }

    /// Like [`CertificatePlacer::place`], for a leaf that has been parsed strictly.
    pub fn place_parsed(
        &mut self,
        reader: &dyn Reader,
        leaf: &PathCertificate,
        is_ca: bool,
        given: &[Vec<u8>],
    ) -> Result<CertificatePlacement, Error> {
        const CACHED_MAX: usize = 16;
        let tenant = &self.tenant;
        let index = &self.index;
        let der = leaf.der();
        if self.candidates.len() >= CACHED_MAX {
            self.candidates.clear();
        }
        // The candidates exclude the leaf, so a leaf that may be among them does not share them.
        let is_candidate = is_ca || leaf.outline().is_self_issued() || given.iter().any(|one| one == der);
        let key = if is_candidate { Fingerprint::of(der) } else { leaf.outline().exact_issuer };
        let IntermediateCandidates { offered, completed, all, is_truncated } =
            match self.candidates.entry((key, given.to_vec())) {
                Entry::Occupied(cached) => cached.into_mut(),
                Entry::Vacant(entry) => {
                    entry.insert(IntermediateCandidates::find(reader, index, tenant, leaf, given)?)
                }
            };
        let mut above = index.above(leaf, completed, Some(tenant));
        if above.intermediates.len() > COMPANIONS_MAX {
            // Intermediates from earlier registrations must not make this registration exceed a limit.
            above = index.above(leaf, offered, Some(tenant));
        }
        let mut registration =
            Registration { hierarchy_revision: self.hierarchy_revision, ..Registration::default() };
        for certificate in above.intermediates {
            let parsed = x509::parse(certificate.der()).map_err(Refusal::from)?;
            let is_trusted = above.authorities.iter().any(|node| node.has_subject_of(certificate));
            let outline = certificate.outline();
            if !outline.may_sign_certificates && !outline.is_self_issued() && !is_trusted {
                let subject = format!("the intermediate certificate {}", parsed.subject_text);
                let remedy = "have it issued again with keyCertSign";
                return Err(
                    Refusal::precondition(subject, "has a key usage without keyCertSign", remedy).into()
                );
            }
            registration
                .companions
                .push(Companion { issuer: parsed.issuer, der: certificate.der().to_vec() });
        }
        registration.authorities = above.authorities.iter().map(|node| node.authority.name.clone()).collect();
        let chain = CertificateChain {
            leaf: Some(leaf.clone().into()),
            ..admission::chain(&[], registration.clone())
        };
        check_path(&self.hierarchy, tenant, chain)?;
        let authority = (!registration.authorities.is_empty()).then(|| registration.authorities.remove(0));
        let mut foreign = index.above(leaf, all, None).authorities;
        foreign.retain(|node| node.authority.tenant != *tenant);
        self.has_overlap |= !foreign.is_empty();
        let crosses_tenants = *is_truncated
            || foreign.iter().any(|node| node.authority.signs || node.authority.first_use.is_some());
        self.admit_intermediates(reader, &registration)?;
        Ok(CertificatePlacement { authority, registration, crosses_tenants })
    }

    fn admit_intermediates(&mut self, reader: &dyn Reader, registration: &Registration) -> Result<(), Error> {
        let mut new = Vec::new();
        for Companion { der, .. } in &registration.companions {
            if !self.new_intermediates.contains(der) && is_unregistered(reader, &self.tenant, der)? {
                new.push(der.as_slice());
            }
        }
        if !new.is_empty() {
            namesakes::check_intermediates(reader, &self.tenant, &new, &self.new_intermediates)?;
            self.new_intermediates.extend(new.into_iter().map(<[u8]>::to_vec));
        }
        Ok(())
    }
}

/// The well-formed DER certificates other than the leaf, each once.
fn distinct<'a>(leaf: &[u8], all: impl Iterator<Item = &'a Vec<u8>>) -> Vec<PathCertificate> {
    let mut seen = BTreeSet::new();
    all.filter(|der| *der != leaf && seen.insert(*der)).filter_map(|der| PathCertificate::new(der)).collect()
}

/// The hierarchy for new registrations. A deleted authority denies only certificates that were registered
/// before its deletion. If it had been revoked, it also denies new registrations.
fn hierarchy(reader: &dyn Reader, tenant: &TenantName) -> Result<AuthorityHierarchy, ReadError> {
    let mut admissions = AdmissionEvaluator::new(reader)?;
    admissions.load_tenant(tenant)?;
    let mut hierarchy = admissions.view().hierarchy(tenant).cloned().unwrap_or_default();
    hierarchy.is_format_3 = false;
    for authority in admission::revoked_and_deleted(reader, tenant)? {
        hierarchy.set_authority(AuthorityView { changed: Some(Revision(u64::MAX)), ..(&authority).into() });
    }
    Ok(hierarchy)
}

/// Refuses a path that is denied.
fn check_path(
    hierarchy: &AuthorityHierarchy,
    tenant: &TenantName,
    chain: CertificateChain,
) -> Result<(), Error> {
    const NOW: Revision = Revision(u64::MAX - 1);
    let problem = match hierarchy.denial(tenant, None, Some(&CertificateChain { registered: NOW, ..chain })) {
        None => return Ok(()),
        Some(PathDenial::Serial(revoked)) => format!("has the revoked {revoked}"),
        Some(hold @ PathDenial::Hold { lockout: Some(cause), .. }) => {
            return Err(Refusal::precondition(
                hold.to_string(),
                format!("is {cause}"),
                "import the current list first",
            )
            .into());
        }
        Some(hold @ PathDenial::Hold { .. }) => format!("is below a CA certificate that {hold} has on hold"),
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
    Ok(same_ca(authority, admission::revoked_and_deleted(reader, &authority.tenant)?))
}

/// The authority that takes over the certificates of one that is deleted, because both have the same name and key.
pub fn replacement(reader: &dyn Reader, authority: &Authority) -> Result<Option<AuthorityName>, ReadError> {
    let mut others = authorities::query::list_authorities(reader, &authority.tenant)?;
    others.retain(|other| other.name != authority.name);
    Ok(same_ca(authority, others))
}

fn same_ca(authority: &Authority, others: Vec<Authority>) -> Option<AuthorityName> {
    let own = PathCertificate::new(&authority.der)?;
    let is_same =
        |other: &Authority| PathCertificate::new(&other.der).is_some_and(|ca| ca.has_subject_of(&own));
    others.into_iter().find(is_same).map(|other| other.name)
}
