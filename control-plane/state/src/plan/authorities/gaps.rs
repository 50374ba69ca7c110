//! Gaps in a tenant's CA hierarchy: issuers that are neither trusted nor known. A denial does not propagate
//! across a gap.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::{PathCertificate, TenantName, x509};
use revoq_rows::{ReadError, Reader};

use super::all_authorities;
use super::intermediates::add_announced;
use crate::{authorities, certificates};

/// The names of the unknown issuers of a tenant's certificates and authorities that are not denied. They could be below a
/// DER CA certificate, whose own issuer is excluded.
pub fn gaps(reader: &dyn Reader, tenant: &TenantName, below: &[u8]) -> Result<BTreeSet<String>, ReadError> {
    let index = all_authorities(reader)?;
    let mut searches = BTreeMap::new();
    let mut unknown_issuer = |der: &[u8], is_ca: bool| {
        let Some(certificate) = PathCertificate::new(der) else { return Ok(None) };
        // The leaves of an issuer share one search. A CA is left out of its own result.
        let key = (certificate.outline().issuer, is_ca.then(|| der.to_vec()));
        let announced = match searches.entry(key) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let announced = unknown.insert(Vec::new());
                add_announced(reader, &index, tenant, &certificate, announced)?;
                announced
            }
        };
        let path = index.above(&certificate, announced, Some(tenant));
        let top = path.intermediates.last().copied().unwrap_or(&certificate);
        let is_known = top.outline().is_self_issued() || !index.above(top, &[], Some(tenant)).is_empty();
        Ok::<_, ReadError>(x509::parse(top.der()).ok().filter(|_| !is_known).map(|parsed| parsed.issuer_text))
    };
    let mut issuers = BTreeSet::new();
    for authority in authorities::query::list_authorities(reader, tenant)? {
        // An issuing authority has its whole chain.
        if authority.sealed_key.is_none() && !authority.status.state.is_denied() {
            issuers.extend(unknown_issuer(&authority.der, true)?);
        }
    }
    // This index also has the certificates that are not linked to their authorities yet.
    let unlinked = certificates::keys::of_authority(tenant, None);
    let mut examined = BTreeSet::new();
    let mut token = None;
    loop {
        let page = certificates::query::indexed(reader, unlinked.clone(), token.as_ref())?;
        for certificate in &page.items {
            if certificate.issuer_text == certificate.subject_text || certificate.status.state.is_denied() {
                continue;
            }
            let registration = certificates::query::registration(reader, &certificate.id)?;
            match registration.unwrap_or_default().companions.pop() {
                Some(top) if examined.insert(top.der.clone()) => {
                    issuers.extend(unknown_issuer(&top.der, true)?);
                }
                None if !issuers.contains(&certificate.issuer_text) => {
                    let der = certificates::query::certificate_der(reader, &certificate.id)?;
                    issuers.extend(unknown_issuer(&der, false)?);
                }
                _ => {}
            }
        }
        token = page.next;
        if token.is_none() {
            break;
        }
    }
    if let Ok(parsed) = x509::parse(below) {
        issuers.retain(|name| *name != parsed.issuer_text && *name != parsed.subject_text);
    }
    Ok(issuers)
}
