//! Chooses the indexes in which to look for the certificates below an authority.
//!
//! The indexes by issuer name span all tenants, and any number of them may use one name, such as easy-rsa's
//! default. If those indexes hold more certificates than the related tenants have, these tenants are searched
//! instead. The size of an unrelated fleet then does not affect the cost.

use std::collections::BTreeSet;

use revoq_credentials::authority_path::{AuthorityIndex, IssuerMatching};
use revoq_credentials::ids::PageToken;
use revoq_credentials::{Certificate, PathCertificate, Tenant, TenantName, x509};
use revoq_rows::{ReadError, Reader};

use super::intermediates;
use crate::certificates::query::IssuerSearchKind;
use crate::keys::table;
use crate::limits::PAGE_SIZE_MAX;
use crate::read::{Page, rows, successor};
use crate::revocation::query::crls;
use crate::{authorities, certificates, format, tenants};

/// The number of certificates of unrelated tenants that a search by name may examine in each index.
const NAMESAKES_MAX: u64 = 32;

/// A range of certificates to examine.
pub(super) enum CertificateSearch {
    /// The certificates of all tenants below an issuer name (DER).
    Issuer(Vec<u8>, IssuerSearchKind),
    /// All certificates of a tenant.
    Tenant(TenantName),
}

impl CertificateSearch {
    pub(super) fn page(
        &self,
        reader: &dyn Reader,
        token: Option<&PageToken>,
    ) -> Result<Page<Certificate>, ReadError> {
        match self {
            CertificateSearch::Issuer(name, by) => {
                certificates::query::certificates_of_issuer(reader, name, *by, PAGE_SIZE_MAX, token)
            }
            CertificateSearch::Tenant(tenant) => {
                certificates::query::indexed(reader, certificates::keys::of_tenant(tenant), token)
            }
        }
    }
}

/// The searches that find the certificates below `cas`, which `tenant` trusts and which have the DER `names`.
pub(super) fn searches(
    reader: &dyn Reader,
    index: &AuthorityIndex,
    tenant: &TenantName,
    cas: &[PathCertificate],
    names: Vec<Vec<u8>>,
) -> Result<Vec<CertificateSearch>, ReadError> {
    if format::has_format_4(reader)? && outnumber(reader, &names, &BTreeSet::from([tenant.clone()]))? {
        let related = related_tenants(reader, index, tenant, cas)?;
        if outnumber(reader, &names, &related)? {
            return Ok(related.into_iter().map(CertificateSearch::Tenant).collect());
        }
    }
    let both = |name: Vec<u8>| {
        [IssuerSearchKind::Companion, IssuerSearchKind::Itself]
            .map(|by| CertificateSearch::Issuer(name.clone(), by))
    };
    Ok(names.into_iter().flat_map(both).collect())
}

/// Whether one of the indexes by name has more entries than the tenants have certificates. Reads only keys, and
/// stops at that number.
fn outnumber(
    reader: &dyn Reader,
    names: &[Vec<u8>],
    tenants: &BTreeSet<TenantName>,
) -> Result<bool, ReadError> {
    let mut most = NAMESAKES_MAX;
    for tenant in tenants {
        most += tenants::query::tenant_counts(reader, tenant)?.certificates;
    }
    let indexes = |name: &Vec<u8>| {
        let companions = authorities::keys::companion_issuer(&x509::name_id(name));
        [certificates::keys::registered_by(name), companions]
    };
    for (mut from, to) in names.iter().flat_map(indexes).map(revoq_rows::prefix) {
        let mut left = usize::try_from(most + 1).unwrap_or(usize::MAX);
        while let entries @ [.., (last, _)] = reader.scan(&from, &to, left.min(PAGE_SIZE_MAX))?.as_slice() {
            from = successor(last);
            left -= entries.len();
            if left == 0 {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns `own`, and the other tenants that may have a certificate below one of `cas`.
///
/// If a certificate has an authority, then its tenant knows its whole path, so the tenant's CA certificates decide.
/// The other certificates are sampled by their authority key identifier. As in
/// [`descendants`](super::descendants::descendants), an overlap can therefore go unreported if that
/// identifier is false. The same holds for a certificate without an authority whose subject equals its issuer.
fn related_tenants(
    reader: &dyn Reader,
    index: &AuthorityIndex,
    own: &TenantName,
    cas: &[PathCertificate],
) -> Result<BTreeSet<TenantName>, ReadError> {
    let is_related = |certificate: &PathCertificate| {
        cas.iter().any(|ca| {
            ca.has_subject_of(certificate)
                || (index.claims_issuer(certificate, ca)
                    && IssuerMatching::Possible.accepts(certificate, &ca.outline().public_key))
        })
    };
    let is_related_der = |der: &[u8]| PathCertificate::new(der).is_some_and(|parsed| is_related(&parsed));
    let trusted = index.nodes().iter().filter(|node| node.certificate.iter().any(is_related));
    let mut related: BTreeSet<_> = trusted.map(|node| &node.authority.tenant).chain([own]).cloned().collect();
    intermediates::for_each(reader, table(authorities::keys::INTERMEDIATES), |tenant, der| {
        if !related.contains(&tenant) && is_related_der(&der) {
            related.insert(tenant);
        }
    })?;
    let names: BTreeSet<_> = cas.iter().map(|ca| ca.outline().subject).collect();
    for Tenant { name: tenant, .. } in rows(reader, table(tenants::keys::TENANTS), usize::MAX)? {
        if related.contains(&tenant) {
            continue;
        }
        let mut is_found = crls::announced(reader, &tenant, None)?.iter().any(|der| is_related_der(der));
        if !reader.scan_prefix(certificates::keys::of_authority(&tenant, None), 1)?.is_empty() {
            for name in &names {
                let samples = certificates::query::partition_samples(reader, &tenant, name)?;
                let mut samples = samples.iter().filter_map(|sample| PathCertificate::new(&sample.der));
                is_found |= samples.any(|sample| !sample.identifies_signer() || is_related(&sample));
            }
        }
        related.extend(is_found.then_some(tenant));
    }
    Ok(related)
}
