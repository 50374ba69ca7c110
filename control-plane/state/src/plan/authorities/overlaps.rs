//! Overlaps: certificates of one tenant below an authority of another.

use std::collections::BTreeMap;

use revoq_credentials::authority_path::AuthorityIndex;
use revoq_credentials::{Authority, AuthorityView, DeviceName, PathCertificate, State, TenantName};
use revoq_rows::{ReadError, Reader};

use super::descendants::descendants;
use super::links::MissingLinkScan;
use crate::limits::PAGE_SIZE_MAX;
use crate::{authorities, certificates, revocation};

/// The certificates of another tenant that remain valid when an authority is denied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrossTenantOverlap {
    /// The other tenant.
    pub tenant: TenantName,
    /// The device of each certificate.
    pub devices: Vec<DeviceName>,
}

/// The overlaps below an authority by tenant, and whether the list is complete. The search stops after about
/// one page.
pub fn overlaps(
    reader: &dyn Reader,
    authority: &Authority,
) -> Result<(Vec<CrossTenantOverlap>, bool), ReadError> {
    let mut by_tenant: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut token = None;
    let mut count = 0;
    loop {
        let page = certificates::query::indexed(
            reader,
            authorities::keys::overlaps(&authority.tenant, &authority.name),
            token.as_ref(),
        )?;
        for certificate in page.items {
            if revocation::query::denied(reader, &certificate.fingerprint)?.is_none() {
                by_tenant.entry(certificate.tenant).or_default().push(certificate.device);
                count += 1;
            }
        }
        token = page.next;
        if token.is_none() || count >= PAGE_SIZE_MAX {
            let overlaps =
                by_tenant.into_iter().map(|(tenant, devices)| CrossTenantOverlap { tenant, devices });
            return Ok((overlaps.collect(), token.is_none()));
        }
    }
}

/// Whether trusting an authority affects another tenant. That is the case if the authority is above that
/// tenant's certificates or authorities. It is also the case if the authority is below an authority of that
/// tenant that has a first-use rule. In both cases, only a cluster administrator may trust it.
pub fn crosses_tenants(reader: &dyn Reader, authority: &Authority) -> Result<bool, ReadError> {
    if is_related_to_foreign_authority(reader, authority)? {
        return Ok(true);
    }
    let mut scan = MissingLinkScan::new(reader, authority)?;
    while let Some(links) = scan.next_page_of(reader, |certificate| certificate.tenant != authority.tenant)? {
        if links.iter().any(|link| link.leads_to(authority)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_related_to_foreign_authority(reader: &dyn Reader, authority: &Authority) -> Result<bool, ReadError> {
    let Some(new) = PathCertificate::new(&authority.der) else { return Ok(false) };
    let index = AuthorityIndex::new(
        authorities::query::all_authorities(reader)?.into_iter().chain([AuthorityView::from(authority)]),
    );
    let is_foreign =
        |other: &AuthorityView| other.tenant != authority.tenant && other.state != State::Deleted;
    let mut above = index.above(&new, &[], None).authorities.into_iter().map(|node| &node.authority);
    if above.any(|other| is_foreign(other) && other.first_use.is_some()) {
        return Ok(true);
    }
    let mut foreign =
        index.nodes().iter().filter(|node| is_foreign(&node.authority)).flat_map(|node| &node.certificate);
    let possibly_below = descendants(&index, &authority.tenant, &new, &[]);
    Ok(foreign.any(|other| {
        let is_below = || {
            possibly_below.contains(&other)
                && index.above(other, &[], None).authorities.iter().any(|node| node.has_subject_of(&new))
        };
        other.has_subject_of(&new) || (!other.outline().is_self_issued() && is_below())
    }))
}
