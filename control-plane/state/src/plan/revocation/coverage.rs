//! Finds the certificates that a tenant's revocation lists seem to cover, but do not.

use std::collections::BTreeMap;

use revoq_credentials::x509::{CertificateSummary, CrlPartition, CrlScope};
use revoq_credentials::{
    CrlSourceName, Fingerprint, Millis, PathCertificate, Refusal, Revision, Tenant, TenantName, x509,
};
use revoq_rows::{ReadError, Reader};

use crate::certificates::NewCertificate;
use crate::certificates::rows::authorities_above;
use crate::error::Error;
use crate::keys::table;
use crate::plan::authorities::{KeySearch, KnownCas, listable_issuers};
use crate::revocation::crl::{CrlSource, CrlSourceConfig, ListedSerial, RevocationList};
use crate::revocation::query::crls;
use crate::{authorities, certificates, read, tenants};

const OTHER_KEY: &str = "if the CA changed its key, trust the root or the link certificate that connects both \
                         keys, and the other key's certificate; otherwise follow that key's own CRL";

/// For each of one tenant's sources whose issuer has certificates that no list covers, a description of the
/// first such gap.
pub fn coverage_gaps(
    reader: &dyn Reader,
    sources: &[CrlSource],
    now: Millis,
) -> Result<BTreeMap<CrlSourceName, String>, ReadError> {
    let mut gaps = BTreeMap::new();
    let mut by_issuer = BTreeMap::<_, Vec<_>>::new();
    let Some(CrlSource { tenant, .. }) = sources.first() else { return Ok(gaps) };
    for source in sources.iter().filter(|source| source.full.is_some()) {
        by_issuer.entry(x509::name_id(&source.issuer_name)).or_default().push(source);
    }
    let cas = listable_issuers(reader, tenant)?;
    let cas: Vec<_> = cas.iter().filter_map(|der| Some((CertificateSummary::of(der)?, der))).collect();
    for (issuer, sources) in by_issuer {
        let mut samples = sample_leaves(reader, tenant, &issuer, now)?;
        let issued = cas.iter().filter(|(ca, _)| ca.issuer == issuer && !ca.is_self_issued());
        samples.extend(issued.map(|(_, der)| (*der).clone()));
        let is_whole =
            |one: &&CrlSource| !one.is_scoped() || one.scope().is_some_and(CrlScope::is_unpartitioned);
        if samples.is_empty() && !sources.iter().any(is_whole) {
            let gap = "the CRL covers only one partition, and no certificate shows yet which others exist; add a \
                       source for each partition";
            gaps.extend(sources.iter().map(|source| (source.name.clone(), gap.to_owned())));
        }
        for (affected, gap) in samples.iter().filter_map(|der| gap_of(&sources, der)) {
            for source in affected {
                gaps.entry(source.name.clone()).or_insert_with(|| gap.clone());
            }
        }
    }
    Ok(gaps)
}

/// A DER certificate for which a tenant follows no list, and the CA that has signed it.
pub struct UncoveredCertificate {
    /// The certificate.
    pub der: Vec<u8>,
    /// The CA's certificate.
    pub issuer: Vec<u8>,
}

/// Refuses a registration on first use if a list that the tenant follows might hide a revocation on its path, because it
/// has expired or does not cover the certificate. Adds the certificates that no list covers to `uncovered`, in either case.
pub fn check_lists(
    reader: &dyn Reader,
    new: &NewCertificate,
    now: Millis,
    uncovered: &mut Vec<UncoveredCertificate>,
) -> Result<(), Error> {
    let mut cas: Vec<_> =
        new.registration.iter().flat_map(|of| &of.companions).map(|one| one.der.clone()).collect();
    for name in authorities_above(new.authority.as_ref(), new.registration.as_ref()) {
        cas.extend(authorities::query::authority(reader, &new.tenant, name)?.map(|authority| authority.der));
    }
    let cas: Vec<_> = cas.iter().filter_map(|der| Some((CertificateSummary::of(der)?, der))).collect();
    let leaf = CertificateSummary::of(&new.der).map(|summary| (summary, &new.der));
    let mut refusal = None;
    for (summary, der) in leaf.iter().chain(&cas).filter(|(summary, _)| !summary.is_self_issued()) {
        let mut sources = Vec::new();
        for (_, name) in crls::sources_named(reader, &new.tenant, summary)? {
            sources.push(crls::expect_source(reader, &new.tenant, &name)?);
        }
        // `apply` refuses the registration until such a source is loaded.
        if sources.iter().any(|source| source.imported.is_none() && source.covers(der)) {
            continue;
        }
        let loaded: Vec<_> = sources.iter().filter(|source| source.imported.is_some()).collect();
        let gap = gap_of(&loaded, der).filter(|_| !loaded.is_empty());
        if loaded.is_empty() || gap.is_some() {
            let named: Vec<_> = cas.iter().filter(|(ca, _)| ca.subject == summary.issuer).collect();
            let issuer = named.iter().find(|(_, ca)| named.len() == 1 || x509::is_signed_by(der, ca));
            uncovered.extend(
                issuer.map(|(_, ca)| UncoveredCertificate { der: (*der).clone(), issuer: (*ca).clone() }),
            );
        }
        let of_gap = gap.map(|(affected, gap)| affected[0].refusal("does not cover this certificate", &gap));
        refusal = refusal.or(of_gap).or_else(|| expiry(&loaded, der, now));
    }
    refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
}

/// Refuses a DER certificate if the lists that have not expired do not cover it.
fn expiry(sources: &[&CrlSource], der: &[u8], now: Millis) -> Option<Refusal> {
    let (expired, current): (Vec<&CrlSource>, Vec<_>) =
        sources.iter().copied().partition(|source| source.next_update.is_some_and(|due| due < now));
    let source = expired.iter().find(|source| gap_of(&[source], der).is_none()).or(expired.first())?;
    let remedy = "certificates below its issuer are registered on first use once a current list is imported";
    gap_of(&current, der)
        .and(source.next_update)
        .map(|due| source.refusal(format!("expired at {due}"), remedy))
}

/// The other tenants that have certificates which a source would cover, and no source of their own for them.
pub fn unreached_tenants(
    reader: &dyn Reader,
    tenant: &TenantName,
    issuer: &[u8],
    now: Millis,
) -> Result<Vec<TenantName>, ReadError> {
    let Some(ca) = CertificateSummary::of(issuer) else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for Tenant { name, .. } in read::rows(reader, table(tenants::keys::TENANTS), usize::MAX)? {
        let mut samples = sample_leaves(reader, &name, &ca.subject, now)?;
        samples.retain(|der| name != *tenant && x509::may_be_signed_by(der, issuer));
        let sources = if samples.is_empty() { Vec::new() } else { crls::sources(reader, Some(&name))? };
        if samples.iter().any(|der| !sources.iter().any(|source| source.covers(der))) {
            found.push(name);
        }
    }
    Ok(found)
}

/// One unexpired DER certificate of each partition of an issuer.
fn sample_leaves(
    reader: &dyn Reader,
    tenant: &TenantName,
    issuer: &Fingerprint,
    now: Millis,
) -> Result<Vec<Vec<u8>>, ReadError> {
    let samples = certificates::query::partition_samples(reader, tenant, issuer)?;
    Ok(samples.into_iter().filter(|one| now <= one.not_after).map(|one| one.der).collect())
}

/// Why the sources with the name of a DER certificate's issuer do not cover it, and which are concerned.
fn gap_of<'a>(sources: &[&'a CrlSource], der: &[u8]) -> Option<(Vec<&'a CrlSource>, String)> {
    let certificate = PathCertificate::new(der)?;
    let partition = CrlPartition::of(der)?;
    let subject = x509::parse(der).ok()?.subject_text;
    let own: Vec<_> = sources.iter().copied().filter(|source| source.is_issuer_of(&certificate)).collect();
    if own.is_empty() {
        let gap = format!(
            "certificates such as {subject} name this issuer, but another key signed them; {OTHER_KEY}"
        );
        return Some((sources.to_vec(), gap));
    }
    if own.iter().any(|one| !one.is_scoped())
        || partition.is_covered_by(own.iter().filter_map(|one| one.scope()))
    {
        return None;
    }
    let url = partition.url.as_deref().and_then(|url| url.split('?').next());
    let gap = format!(
        "only some partitions of this issuer's CRL may be followed: none is known to cover every revocation of \
         certificates such as {subject} ({}); add a source for each partition, or follow the complete CRL",
        url.unwrap_or("no distribution point URL")
    );
    Some((own, gap))
}

/// The warnings about a list, as they apply once it is imported into a source with this configuration.
pub fn import_warnings(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &CrlSourceName,
    config: &CrlSourceConfig,
    list: &RevocationList,
    scope: Option<CrlScope>,
    now: Millis,
) -> Result<Vec<String>, Error> {
    let mut sources = crls::sources(reader, Some(tenant))?;
    let stored = sources.extract_if(.., |source| source.name == *name).next();
    let mut source = stored.map_or_else(|| CrlSource::new(tenant, name, config, Revision(0), now), Ok)?;
    source.full = Some(*list.header());
    source.coverage_mut().scope = scope;
    let cas = KnownCas::new(reader, tenant, &[&sources[..], std::slice::from_ref(&source)].concat())?;
    cas.add_other_keys(reader, &mut source, &mut KeySearch::default())?;
    let mut warnings: Vec<_> = unapplied_entries(reader, &source, list)?.into_iter().collect();
    for (above, _) in crls::entries_for(reader, tenant, &config.issuer)? {
        warnings.push(format!(
            "{} lists this CRL's issuer, which denies the certificates below it",
            above.subject()
        ));
    }
    sources.push(source);
    warnings.extend(coverage_gaps(reader, &sources, now)?.remove(name));
    Ok(warnings)
}

/// Warns of entries that match a certificate by issuer name and serial number, but not by key.
fn unapplied_entries(
    reader: &dyn Reader,
    source: &CrlSource,
    list: &RevocationList,
) -> Result<Option<String>, ReadError> {
    let tenant = &source.tenant;
    let issuer = &source.issuer_name;
    let entries = list.entries();
    let name = x509::name_id(issuer);
    let unapplied = |der: &[u8]| {
        let serial = ListedSerial::of_certificate(der)?;
        entries[entries.binary_search_by_key(&serial, |entry| entry.serial).ok()?].reason?;
        let parsed = x509::parse(der).ok()?;
        (x509::name_id(&parsed.issuer) == name && !source.covers(der))
            .then(|| format!("{} (serial {})", parsed.subject_text, parsed.serial))
    };
    let mut found: Vec<_> =
        listable_issuers(reader, tenant)?.iter().filter_map(|der| unapplied(der)).collect();
    for entry in crls::entries_with_certificates(reader, issuer, entries)? {
        for id in crls::candidates(reader, tenant, issuer, &entry.serial.unsigned())? {
            if crls::listings(reader, &id)?.is_empty() {
                found.extend(unapplied(&certificates::query::certificate_der(reader, &id)?));
            }
        }
    }
    Ok(found.first().map(|first| {
        format!(
            "the CRL is not applied to {} of the certificates that it lists, such as {first}: another key with the \
             issuer's name signed them, and no common anchor is known; {OTHER_KEY}",
            found.len()
        )
    }))
}
