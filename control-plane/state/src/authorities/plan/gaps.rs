//! Gaps in a tenant's CA hierarchy: issuers that are neither trusted nor known. A denial does not propagate
//! across a gap.

use std::collections::BTreeSet;

use revoq_credentials::{PathCertificate, TenantName, x509};
use revoq_rows::{ReadError, Reader};

use super::all_authorities;
use crate::{keys, query};

/// The unknown issuers of a tenant's certificates and authorities that are not denied.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UnknownIssuers {
    /// The issuer names.
    pub issuers: BTreeSet<String>,
    /// Whether the list may be incomplete, because more than a page of certificates have no authority.
    pub is_truncated: bool,
}

/// The unknown issuers that could be below a DER CA certificate, excluding that certificate's own issuer.
pub fn gaps(reader: &dyn Reader, tenant: &TenantName, below: &[u8]) -> Result<UnknownIssuers, ReadError> {
    let index = all_authorities(reader)?;
    let unknown_issuer = |der: &[u8]| {
        let certificate = PathCertificate::new(der).filter(|one| !one.outline().is_self_issued())?;
        let is_known = !index.above(&certificate, &[], Some(tenant)).is_empty();
        x509::parse(der).ok().filter(|_| !is_known).map(|parsed| parsed.issuer_text)
    };
    let mut issuers = BTreeSet::new();
    for authority in query::list_authorities(reader, tenant)? {
        if !authority.status.state.is_denied() {
            issuers.extend(unknown_issuer(&authority.der));
        }
    }
    let page = query::indexed(reader, keys::of_authority(tenant, None), None)?;
    for certificate in &page.items {
        if certificate.issuer_text == certificate.subject_text || certificate.status.state.is_denied() {
            continue;
        }
        let top = query::registration(reader, &certificate.id)?.unwrap_or_default().companions.pop();
        match top {
            Some(top) => issuers.extend(unknown_issuer(&top.der)),
            None if certificate.issuer.is_empty() => {}
            None => drop(issuers.insert(certificate.issuer_text.clone())),
        }
    }
    if let Ok(parsed) = x509::parse(below) {
        issuers.retain(|name| *name != parsed.issuer_text && *name != parsed.subject_text);
    }
    Ok(UnknownIssuers { issuers, is_truncated: page.next.is_some() })
}
