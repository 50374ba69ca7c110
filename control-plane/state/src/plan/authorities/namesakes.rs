//! Bounds the work that is caused by CA certificates with one subject name and different keys.
//!
//! Only a signature tells which of the keys issued a certificate, so the work is a product of certificates and keys.
//! These limits are checked before a command is proposed, because the `apply` of earlier releases lacks them.
//! Concurrent requests can therefore exceed them by their own certificates. A recovery is never checked, and a tenant
//! that is already beyond a limit can still add the CAs that do not contribute to it.

use std::collections::{BTreeMap, BTreeSet};

use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{CrlSourceName, Fingerprint, Millis, Refusal, Revision, TenantName};
use revoq_rows::Reader;

use super::{KeySearch, KnownCas};
use crate::error::Error;
use crate::limits::{AMBIGUOUS_ISSUERS_PER_TENANT_MAX, CA_SIGNATURE_CHECKS_MAX, KEYS_PER_FOLLOWED_CA_MAX};
use crate::revocation::crl::{CrlSource, CrlSourceConfig};
use crate::revocation::query::crls;

const REMEDY: &str = "too many CA certificates of this tenant share a subject name; give each new CA key a name \
                      of its own, or use another tenant";

/// Checks the DER chain of an authority that is about to be added or renewed.
///
/// # Errors
/// [`Refusal::Limit`] if too many of the tenant's CA certificates would share a subject name.
pub fn check_namesakes(reader: &dyn Reader, tenant: &TenantName, chain: &[Vec<u8>]) -> Result<(), Error> {
    let stored = BTreeSet::from_iter(crls::authority_certificates(reader, tenant)?);
    let new = Vec::from_iter(chain.iter().filter(|der| !stored.contains(*der)).map(Vec::as_slice));
    let sources = crls::sources(reader, Some(tenant))?;
    check_ambiguity(reader, tenant, &new)?;
    check_relating(reader, &KnownCas::new(reader, tenant, &sources)?.with(&new, &[]), sources, &new)
}

/// Checks the `new` DER intermediates of a registration. `planned` are those of registrations that are not stored yet.
pub(crate) fn check_intermediates(
    reader: &dyn Reader,
    tenant: &TenantName,
    new: &[&[u8]],
    planned: &BTreeSet<Vec<u8>>,
) -> Result<(), Error> {
    let all = Vec::from_iter(planned.iter().map(Vec::as_slice).chain(new.iter().copied()));
    let sources = crls::sources(reader, Some(tenant))?;
    check_ambiguity(reader, tenant, &all)?;
    check_relating(reader, &KnownCas::new(reader, tenant, &sources)?.with(&[], &all), sources, new)
}

/// Like [`check_namesakes`], for the issuer of a source, unless the source already has it.
pub fn check_source_namesakes(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &CrlSourceName,
    config: &CrlSourceConfig,
) -> Result<(), Error> {
    let mut sources = crls::sources(reader, Some(tenant))?;
    match sources.iter_mut().find(|source| source.name == *name) {
        Some(CrlSource { config: old, .. })
            if old.issuer == config.issuer && old.is_discovered == config.is_discovered =>
        {
            return Ok(());
        }
        Some(source) => source.config = config.clone(),
        None => sources.push(CrlSource::new(tenant, name, config, Revision(0), Millis(0))?),
    }
    check_ambiguity(reader, tenant, &[&config.issuer])?;
    check_relating(reader, &KnownCas::new(reader, tenant, &sources)?, sources, &[&config.issuer])
}

/// Bounds the search for the path of a certificate, on replicas and on broker nodes.
fn check_ambiguity(reader: &dyn Reader, tenant: &TenantName, new: &[&[u8]]) -> Result<(), Error> {
    let stored = [crls::authority_certificates(reader, tenant)?, crls::announced(reader, tenant, None)?];
    let mut names = IssuerNames::default();
    let before = names.add(stored.iter().flatten().map(Vec::as_slice));
    if names.add(new.iter().copied()) > before.max(AMBIGUOUS_ISSUERS_PER_TENANT_MAX) {
        let most = AMBIGUOUS_ISSUERS_PER_TENANT_MAX as u64;
        return Err(Refusal::limit("ambiguous_issuers_per_tenant_max", most, REMEDY).into());
    }
    Ok(())
}

/// Relates the keys as `apply` would, and gives up at a limit.
fn check_relating(
    reader: &dyn Reader,
    cas: &KnownCas,
    sources: Vec<CrlSource>,
    new: &[&[u8]],
) -> Result<(), Error> {
    let mut search = KeySearch::with_limit(CA_SIGNATURE_CHECKS_MAX);
    let examined = cas.examined_subjects(reader, &sources, &mut search)?;
    if !new.iter().filter_map(|der| CertificateSummary::of(der)).any(|ca| examined.contains(&ca.subject)) {
        return Ok(());
    }
    for mut source in sources {
        let has_new_key = cas.add_other_keys(reader, &mut source, &mut search)?;
        if search.is_exhausted() {
            return Err(
                Refusal::limit("ca_signature_checks_max", CA_SIGNATURE_CHECKS_MAX as u64, REMEDY).into()
            );
        }
        if has_new_key && source.keys().count() > KEYS_PER_FOLLOWED_CA_MAX {
            return Err(
                Refusal::limit("keys_per_followed_ca_max", KEYS_PER_FOLLOWED_CA_MAX as u64, REMEDY).into()
            );
        }
    }
    Ok(())
}

/// The keys that have each name, and the certificates that name it as their issuer.
#[derive(Default)]
struct IssuerNames<'a> {
    keys: BTreeMap<Fingerprint, BTreeSet<Box<[u8]>>>,
    issued: BTreeMap<Fingerprint, BTreeSet<&'a [u8]>>,
}

impl<'a> IssuerNames<'a> {
    /// Adds DER certificates, and returns the number that [`AMBIGUOUS_ISSUERS_PER_TENANT_MAX`] limits.
    fn add(&mut self, certificates: impl Iterator<Item = &'a [u8]>) -> usize {
        for (der, ca) in certificates.filter_map(|der| Some((der, CertificateSummary::of(der)?))) {
            self.issued.entry(ca.issuer).or_default().insert(der);
            self.keys.entry(ca.subject).or_default().insert(ca.public_key);
        }
        let issued = |name| self.issued.get(name).map_or(0, BTreeSet::len);
        self.keys.iter().map(|(name, keys)| issued(name) * (keys.len() - 1)).sum()
    }
}
