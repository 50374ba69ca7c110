//! The CA certificates that a tenant knows.

use std::collections::BTreeSet;

use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{TenantName, x509};
use revoq_rows::{ReadError, Reader};

use super::intermediates;
use crate::authorities;
use crate::keys::table;
use crate::revocation::query::crls;

/// The DER certificates of a tenant's authorities, of the issuers above its subordinate authorities, and of
/// its registered intermediates. Deleted authorities are included, because paths can lead through them.
pub fn known_issuers(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<Vec<u8>>, ReadError> {
    let mut found = intermediates::registered(reader, tenant, table(authorities::keys::INTERMEDIATES))?;
    found.extend(crls::authority_certificates(reader, tenant)?);
    Ok(found.into_iter().collect())
}

/// The DER CA certificates through which a denial can pass: the [`known_issuers`], and the issuers of current and
/// former sources.
pub fn listable_issuers(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<Vec<u8>>, ReadError> {
    let mut found = BTreeSet::from_iter(known_issuers(reader, tenant)?);
    found.extend(crls::announced(reader, tenant, None)?);
    Ok(found.into_iter().collect())
}

/// The subjects of a tenant's external CAs for which no list has been imported.
pub fn uncovered_issuers(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<String>, ReadError> {
    let mut external = intermediates::registered(reader, tenant, table(authorities::keys::INTERMEDIATES))?;
    for authority in authorities::query::list_authorities(reader, tenant)? {
        external
            .extend(authority.chain().skip(usize::from(authority.sealed_key.is_some())).map(<[u8]>::to_vec));
    }
    let sources = crls::sources(reader, Some(tenant))?;
    let is_covered = |ca| sources.iter().any(|source| source.imported.is_some() && source.has_issuer(&ca));
    let uncovered = external.iter().filter(|der| !CertificateSummary::of(der).is_some_and(is_covered));
    let subjects: BTreeSet<_> =
        uncovered.filter_map(|der| Some(x509::parse(der).ok()?.subject_text)).collect();
    Ok(subjects.into_iter().collect())
}
