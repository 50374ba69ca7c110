//! The certificates that a denial misses until the cluster has format 4.
//!
//! Format 3 matches an issuer only by the bytes of its name and by a verified signature, and has no index for
//! anything else. These functions therefore read all certificates of a tenant, but only during an upgrade.

use revoq_credentials::authority_path::AuthorityHierarchy;
use revoq_credentials::{Authority, Certificate, RevocationReason, TenantName};
use revoq_rows::{ReadError, Reader};

use crate::authorities::plan::links::{self, links_of};
use crate::keys;
use crate::plan::{KnownCas, MissingAuthorityLink, all_authorities, listable_issuers};
use crate::query::{self, AdmissionEvaluator, crls};
use crate::revocation::crl::{CrlEntry, CrlSource, ListedSerial};

/// The certificates that some node accepts now, and that format 4 denies through their issuers.
pub fn denied_only_in_format_4(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<Vec<Certificate>, ReadError> {
    let mut found = Vec::new();
    if query::has_format_4(reader)? {
        return Ok(found);
    }
    let mut admissions = AdmissionEvaluator::new(reader)?;
    admissions.load_tenant(tenant)?;
    let current = admissions.view().hierarchy(tenant).cloned().unwrap_or_default();
    let (future, sources) = migrated(reader, tenant, current.clone())?;
    for_each_certificate(reader, tenant, |certificate| {
        let issuer = certificate.authority.as_ref();
        let is_settled = issuer
            .and_then(|name| current.authority(name))
            .is_some_and(|one| one.signs || one.state.is_denied());
        if is_settled || query::denied(reader, &certificate.fingerprint)?.is_some() {
            return Ok(());
        }
        let der = query::certificate_der(reader, &certificate.id)?;
        let chain = query::chain(&der, query::registration(reader, &certificate.id)?.unwrap_or_default());
        let denies =
            |hierarchy: &AuthorityHierarchy| hierarchy.denial(tenant, issuer, Some(&chain)).is_some();
        if !denies(&current) && (denies(&future) || listing(reader, &sources, &der)?.is_some()) {
            found.push(certificate);
        }
        Ok(())
    })?;
    Ok(found)
}

/// The hierarchy and the sources after the migration. A CA certificate on hold appears as revoked.
fn migrated(
    reader: &dyn Reader,
    tenant: &TenantName,
    mut hierarchy: AuthorityHierarchy,
) -> Result<(AuthorityHierarchy, Vec<CrlSource>), ReadError> {
    hierarchy.is_format_3 = false;
    let (mut sources, mut issuers) =
        (crls::sources(reader, Some(tenant))?, listable_issuers(reader, tenant)?);
    let cas = KnownCas::new(reader, tenant, &sources)?;
    for source in &mut sources {
        source.coverage_mut();
        cas.add_other_keys(reader, source)?;
        source.holds().for_each(|hold| hierarchy.set_hold(&hold));
        issuers.push(source.config.issuer.clone());
    }
    for der in issuers {
        if crls::is_unannounced(reader, tenant, &der)? {
            hierarchy.add_intermediate(&der);
        }
        if let Some((source, serial)) = listing(reader, &sources, &der)? {
            let entry = CrlEntry { serial, reason: Some(RevocationReason::default()) };
            source.revoked_serials(entry).into_iter().for_each(|revoked| hierarchy.revoke_serial(revoked));
        }
    }
    for revoked in query::rows(reader, keys::unseen_serials_of(tenant), usize::MAX)? {
        hierarchy.revoke_serial(revoked);
    }
    Ok((hierarchy, sources))
}

pub(super) fn listing<'a>(
    reader: &dyn Reader,
    sources: &'a [CrlSource],
    der: &[u8],
) -> Result<Option<(&'a CrlSource, ListedSerial)>, ReadError> {
    let Some(serial) = ListedSerial::of_certificate(der) else { return Ok(None) };
    for source in sources {
        if crls::stored_reason(reader, source.id, serial)?.is_some() && source.covers(der) {
            return Ok(Some((source, serial)));
        }
    }
    Ok(None)
}

/// The links to an authority that a [`MissingLinkScan`](crate::plan::MissingLinkScan) finds only in format 4.
pub fn unindexed_links(
    reader: &dyn Reader,
    authority: &Authority,
) -> Result<Vec<MissingAuthorityLink>, ReadError> {
    let mut links = Vec::new();
    if !query::has_format_4(reader)? {
        let index = all_authorities(reader)?;
        for_each_certificate(reader, &authority.tenant, |certificate| {
            if !links::is_linked(reader, &certificate, &authority.tenant, &authority.name)? {
                links.extend(
                    links_of(reader, &index, &certificate)?
                        .into_iter()
                        .filter(|link| link.leads_to(authority)),
                );
            }
            Ok(())
        })?;
    }
    Ok(links)
}

pub(super) fn for_each_certificate(
    reader: &dyn Reader,
    tenant: &TenantName,
    mut visit: impl FnMut(Certificate) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    let mut token = None;
    loop {
        let page = query::indexed(reader, keys::of_tenant(tenant), token.as_ref())?;
        page.items.into_iter().try_for_each(&mut visit)?;
        token = page.next;
        if token.is_none() {
            return Ok(());
        }
    }
}
