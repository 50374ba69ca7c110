//! Links from registered certificates to the authorities above them.
//!
//! Links are an index for lists, counts, `--issued-before` and the overlap report. Admission does not depend
//! on them being complete. They are created whichever is added first: a registration looks for
//! [`missing_links`] after it is committed, and trusting an authority starts a [`MissingLinkScan`]. So does a registration
//! that was planned before the latest CA was added.

use revoq_credentials::authority_path::AuthorityIndex;
use revoq_credentials::ids::PageToken;
use revoq_credentials::{
    Authority, AuthorityName, AuthorityView, Certificate, CertificateId, Fingerprint, PathCertificate, State,
    TenantName, x509,
};
use revoq_rows::{ReadError, Reader};

use super::descendants::descendants;
use super::intermediates::add_announced;
use super::searches::{CertificateSearch, searches};
use super::{all_authorities, companions};
use crate::command::Operation;
use crate::limits::LINK_MAX;
use crate::revocation::query::crls;
use crate::{authorities, certificates, read};

/// A missing link between a certificate and an authority above it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingAuthorityLink {
    /// The authority's tenant.
    pub tenant: TenantName,
    /// The authority.
    pub authority: AuthorityName,
    /// The certificate.
    pub certificate: CertificateId,
    /// The certificate's fingerprint.
    pub fingerprint: Fingerprint,
    /// The certificate's tenant. If it differs from the authority's, the link is an overlap and denies
    /// nothing.
    pub owner: TenantName,
}

impl MissingAuthorityLink {
    /// Whether the link leads to this authority.
    pub fn leads_to(&self, authority: &Authority) -> bool {
        (&self.tenant, &self.authority) == (&authority.tenant, &authority.name)
    }

    /// Whether certificate and authority belong to different tenants.
    pub fn is_overlap(&self) -> bool {
        self.owner != self.tenant
    }
}

/// The commands that write links, in the order given.
pub fn link_operations(links: &[MissingAuthorityLink]) -> Vec<Operation> {
    let by_authority =
        links.chunk_by(|one, next| (&one.tenant, &one.authority) == (&next.tenant, &next.authority));
    let batches = by_authority.flat_map(|links| links.chunks(LINK_MAX));
    let operation = |batch: &[MissingAuthorityLink]| Operation::LinkCertificates {
        tenant: batch[0].tenant.clone(),
        authority: batch[0].authority.clone(),
        certificates: batch.iter().map(|link| link.certificate).collect(),
    };
    batches.map(operation).collect()
}

/// The links that one certificate lacks.
pub fn missing_links(
    reader: &dyn Reader,
    id: &CertificateId,
) -> Result<Vec<MissingAuthorityLink>, ReadError> {
    let Some(certificate) = read::row::<Certificate>(reader, &certificates::keys::certificate(id))? else {
        return Ok(Vec::new());
    };
    links_of(reader, &all_authorities(reader)?, &certificate)
}

pub(crate) fn links_of(
    reader: &dyn Reader,
    index: &AuthorityIndex,
    certificate: &Certificate,
) -> Result<Vec<MissingAuthorityLink>, ReadError> {
    links_if(reader, index, certificate, |_| true)
}

/// Verifies no signature and returns no link, unless the leaf or one of its intermediates satisfies `is_relevant`.
fn links_if(
    reader: &dyn Reader,
    index: &AuthorityIndex,
    certificate: &Certificate,
    is_relevant: impl Fn(&PathCertificate) -> bool,
) -> Result<Vec<MissingAuthorityLink>, ReadError> {
    let registration = certificates::query::registration(reader, &certificate.id)?;
    let is_issued_here = registration.is_none() && certificate.authority.is_some();
    if is_issued_here || certificate.status.state == State::Deleted {
        return Ok(Vec::new());
    }
    let Some(leaf) = PathCertificate::new(&certificates::query::certificate_der(reader, &certificate.id)?)
    else {
        return Ok(Vec::new());
    };
    let mut offered = companions(&registration.unwrap_or_default());
    add_announced(reader, index, &certificate.tenant, &leaf, &mut offered)?;
    if !offered.iter().chain([&leaf]).any(is_relevant) {
        return Ok(Vec::new());
    }
    let own = index.above(&leaf, &offered, Some(&certificate.tenant)).authorities;
    let mut foreign = index.above(&leaf, &offered, None).authorities;
    foreign.retain(|node| node.authority.tenant != certificate.tenant);
    let mut links = Vec::new();
    for AuthorityView { tenant, name, .. } in own.into_iter().chain(foreign).map(|node| &node.authority) {
        if !is_linked(reader, certificate, tenant, name)? {
            let tenant = tenant.clone();
            let authority = name.clone();
            let owner = certificate.tenant.clone();
            links.push(MissingAuthorityLink {
                tenant,
                authority,
                certificate: certificate.id,
                fingerprint: certificate.fingerprint,
                owner,
            });
        }
    }
    Ok(links)
}

pub(crate) fn is_linked(
    reader: &dyn Reader,
    certificate: &Certificate,
    tenant: &TenantName,
    authority: &AuthorityName,
) -> Result<bool, ReadError> {
    let is_own = certificate.tenant == *tenant;
    if is_own && certificate.authority.as_ref() == Some(authority) {
        return Ok(true);
    }
    let index = if is_own { authorities::keys::linked } else { authorities::keys::overlaps };
    Ok(reader.get(&certificates::keys::with_id(index(tenant, authority), &certificate.id))?.is_some())
}

/// Finds the missing links of all certificates below an authority, one page of certificates at a time. Each
/// page may be read from a newer state.
pub struct MissingLinkScan {
    tenant: TenantName,
    authority: AuthorityName,
    index: AuthorityIndex,
    /// The authority's certificate, and the known CA certificates below it.
    cas: Vec<PathCertificate>,
    /// The remaining searches; the last one is in progress.
    searches: Vec<CertificateSearch>,
    token: Option<PageToken>,
}

impl MissingLinkScan {
    /// Starts a scan. The authority does not have to be trusted yet.
    pub fn new(reader: &dyn Reader, authority: &Authority) -> Result<MissingLinkScan, ReadError> {
        let is_it =
            |other: &AuthorityView| (&other.tenant, &other.name) == (&authority.tenant, &authority.name);
        let others = authorities::query::all_authorities(reader)?.into_iter().filter(|other| !is_it(other));
        let index = AuthorityIndex::new(others.chain([AuthorityView::from(authority)]));
        let mut names = Vec::new();
        let announced = crls::announced(reader, &authority.tenant, None)?;
        let announced: Vec<_> = announced.iter().filter_map(|der| PathCertificate::new(der)).collect();
        let top = PathCertificate::new(&authority.der);
        let cas = top.iter().flat_map(|top| descendants(&index, &authority.tenant, top, &announced));
        let cas: Vec<_> = cas.cloned().collect();
        let is_deleted = authority.status.state == State::Deleted;
        for certificate in index.nodes().iter().flat_map(|node| &node.certificate).chain(&announced) {
            if (certificate.der() == authority.der
                || (!is_deleted && !certificate.outline().is_self_issued() && cas.contains(certificate)))
                && let Ok(parsed) = x509::parse(certificate.der())
                && !names.contains(&parsed.subject)
            {
                names.push(parsed.subject);
            }
        }
        let searches = searches(reader, &index, &authority.tenant, &cas, names)?;
        Ok(MissingLinkScan {
            tenant: authority.tenant.clone(),
            authority: authority.name.clone(),
            index,
            cas,
            searches,
            token: None,
        })
    }

    /// The missing links on the next page, to this authority and to others; `None` after the last page. A
    /// certificate can appear on several pages until its links are written.
    pub fn next_page(&mut self, reader: &dyn Reader) -> Result<Option<Vec<MissingAuthorityLink>>, ReadError> {
        self.next_page_of(reader, |_| true)
    }

    /// Like [`MissingLinkScan::next_page`], but only for the certificates that satisfy `is_wanted`.
    pub(crate) fn next_page_of(
        &mut self,
        reader: &dyn Reader,
        is_wanted: impl Fn(&Certificate) -> bool,
    ) -> Result<Option<Vec<MissingAuthorityLink>>, ReadError> {
        let Some(search) = self.searches.last() else { return Ok(None) };
        let page = search.page(reader, self.token.as_ref())?;
        let mut links = Vec::new();
        for certificate in page.items.iter().filter(|certificate| is_wanted(certificate)) {
            if !is_linked(reader, certificate, &self.tenant, &self.authority)? {
                // A search also finds the certificates of unrelated CAs.
                let may_be_below = |one: &PathCertificate| {
                    let mut named = self.cas.iter().filter(|ca| one.outline().issuer == ca.outline().subject);
                    named.any(|ca| certificate.tenant == self.tenant || self.index.claims_issuer(one, ca))
                };
                links.extend(links_if(reader, &self.index, certificate, may_be_below)?);
            }
        }
        // A later scan skips certificates that are linked to this authority, so that link is written last.
        links.sort_by_cached_key(|link| {
            let authority = (link.tenant.clone(), link.authority.clone());
            ((&authority.0, &authority.1) == (&self.tenant, &self.authority), authority)
        });
        self.token = page.next;
        if self.token.is_none() {
            self.searches.pop();
        }
        Ok(Some(links))
    }
}
