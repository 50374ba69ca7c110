//! The CA certificates that a tenant knows.

use std::collections::BTreeSet;

use revoq_rows::{ReadError, Reader};

use super::intermediates;
use crate::keys;
use crate::names::TenantName;
use crate::query::{self, crls};
use crate::records::Authority;
use crate::x509::{self, CertificateSummary};

/// The DER certificates of a tenant's authorities, of the issuers above its subordinate authorities, and of
/// its registered intermediates. Deleted authorities are included, because paths can lead through them.
pub fn known_issuers(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<Vec<u8>>, ReadError> {
    let mut found = registered_intermediates(reader, tenant)?;
    for (key, bytes) in reader.scan_prefix(keys::authorities(tenant), usize::MAX)? {
        found.extend(revoq_rows::decode_row::<Authority>(&key, &bytes)?.chain().map(<[u8]>::to_vec));
    }
    Ok(found.into_iter().collect())
}

/// The subjects of a tenant's external CAs for which no list has been imported.
pub fn uncovered_issuers(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<String>, ReadError> {
    let mut external = registered_intermediates(reader, tenant)?;
    for authority in query::list_authorities(reader, tenant)? {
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

/// Reads one index entry for each intermediate, however many leaves were registered with it.
fn registered_intermediates(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<BTreeSet<Vec<u8>>, ReadError> {
    let mut found = BTreeSet::new();
    let (mut from, to) = revoq_rows::prefix(keys::table(keys::INTERMEDIATES));
    while let Some((key, _)) = reader.scan(&from, &to, 1)?.pop() {
        let (prefix, owner, der) = intermediates::read(reader, &key)?;
        if owner == *tenant {
            found.insert(der);
        }
        (_, from) = revoq_rows::prefix(prefix);
    }
    Ok(found)
}
