//! The consequences of a CA certificate that a tenant did not know before. It may complete the paths of
//! registered certificates, or show that two keys belong to one CA.

use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{Authority, Change, Feature, KnownIntermediate, TenantName};
use revoq_rows::{ReadError, Reader};

use super::{registrations, sources};
use crate::certificates::NewCertificate;
use crate::error::Error;
use crate::formats::format_4::rules;
use crate::lifecycle::authorities::links;
use crate::limits::ANNOUNCED_INTERMEDIATES_PER_TENANT_MAX;
use crate::plan::authorities::intermediates::is_unregistered;
use crate::plan::authorities::{KeySearch, KnownCas};
use crate::revocation::crl::CrlSource;
use crate::revocation::query::crls;
use crate::signature_cache::SignatureCache;
use crate::transaction::{CommandTransaction, check_limit};
use crate::{authorities, certificates, plan, read, tenants};

/// Handles the issuer of a source that was just saved.
pub(super) fn learn_from_source(
    transaction: &mut CommandTransaction<'_>,
    source: &CrlSource,
) -> Result<(), Error> {
    let tenant = &source.tenant;
    let der = &source.config.issuer;
    if transaction.uses(Feature::DerivedDenials)? {
        // The issuer of a discovered source is already known.
        if !source.config.is_discovered && announce(transaction, tenant, der)? {
            check_announced(transaction, tenant, ANNOUNCED_INTERMEDIATES_PER_TENANT_MAX)?;
        }
        relate_keys(transaction, tenant, &[], &[])?;
        registrations::deny_if_listed(transaction, tenant, der)?;
    }
    Ok(())
}

/// Handles an intermediate that a forced recovery had lost. The lost authorities come on top of the lost
/// intermediates, so the limit is twice the usual one.
pub(crate) fn learn_from_recovery(
    transaction: &mut CommandTransaction<'_>,
    KnownIntermediate { tenant, der }: &KnownIntermediate,
) -> Result<(), Error> {
    read::expect_found(tenants::query::tenant(transaction, tenant)?, "tenant", tenant.as_str())?;
    if announce(transaction, tenant, der)? {
        check_announced(transaction, tenant, 2 * ANNOUNCED_INTERMEDIATES_PER_TENANT_MAX)?;
    }
    relate_keys(transaction, tenant, &[], &[])?;
    registrations::deny_if_listed(transaction, tenant, der)
}

/// Handles an authority that is about to be written.
pub(super) fn learn_from_authority(
    transaction: &mut CommandTransaction<'_>,
    authority: &Authority,
) -> Result<(), ReadError> {
    if transaction.uses(Feature::DerivedDenials)? {
        announce_issuers(transaction, &authority.tenant, &authority.der)?;
        relate_keys(transaction, &authority.tenant, &authority.chain().collect::<Vec<_>>(), &[])?;
    }
    Ok(())
}

/// Handles the intermediates of a certificate that is about to be written.
pub(crate) fn learn_from_registration(
    transaction: &mut CommandTransaction<'_>,
    new: &NewCertificate,
) -> Result<(), Error> {
    let tenant = &new.tenant;
    let mut unknown = Vec::new();
    for der in registrations::intermediates(new) {
        if transaction.uses(Feature::DerivedDenials)? && is_unregistered(transaction, tenant, der)? {
            unknown.push(der.as_slice());
        }
    }
    if unknown.is_empty() {
        return Ok(());
    }
    let cas = KnownCas::new(transaction, tenant, &[])?.with(&[], &unknown);
    for der in &unknown {
        if has_issued(transaction, tenant, der)?
            && may_announce(transaction, new, &cas, der, &transaction.signatures)?
            && announce(transaction, tenant, der)?
        {
            check_announced(transaction, tenant, ANNOUNCED_INTERMEDIATES_PER_TENANT_MAX)?;
        }
    }
    Ok(relate_keys(transaction, tenant, &[], &unknown)?)
}

/// The intermediates of a lost registration that may complete the paths of stored certificates.
pub(crate) fn of_lost_registration<'a>(
    reader: &dyn Reader,
    new: &'a NewCertificate,
) -> Result<Vec<&'a [u8]>, ReadError> {
    let chain: Vec<&[u8]> = registrations::intermediates(new).map(Vec::as_slice).collect();
    if chain.is_empty() {
        return Ok(chain);
    }
    let cas = KnownCas::new(reader, &new.tenant, &[])?.with(&[], &chain);
    let checked = SignatureCache::default();
    let mut found = Vec::new();
    for der in chain {
        // A registration lists its intermediates from the leaf upwards, whatever order they were given in.
        if (!found.is_empty() || has_issued(reader, &new.tenant, der)?)
            && may_announce(reader, new, &cas, der, &checked)?
        {
            found.push(der);
        }
    }
    Ok(found)
}

/// On first use, a device must not place a certificate of its own making above other devices.
fn may_announce(
    reader: &dyn Reader,
    new: &NewCertificate,
    cas: &KnownCas,
    der: &[u8],
    checked: &SignatureCache,
) -> Result<bool, ReadError> {
    Ok(new.taken.is_none() || cas.is_anchored(reader, der, checked)?)
}

/// Whether a stored certificate names the subject of a DER certificate as its issuer.
fn has_issued(reader: &dyn Reader, tenant: &TenantName, der: &[u8]) -> Result<bool, ReadError> {
    let Some(CertificateSummary { subject, .. }) = CertificateSummary::of(der) else { return Ok(false) };
    for prefix in
        [certificates::keys::partitions(tenant, &subject), authorities::keys::companion_issuer(&subject)]
    {
        if !reader.scan_prefix(prefix, 1)?.is_empty() {
            return Ok(true);
        }
    }
    let cas = [crls::authority_certificates(reader, tenant)?, crls::announced(reader, tenant, None)?];
    Ok(cas.iter().flatten().filter_map(|ca| CertificateSummary::of(ca)).any(|ca| ca.issuer == subject))
}

/// Sends a DER intermediate to broker nodes, and returns whether they lacked it. It is never withdrawn,
/// because that would lift the denials above it.
pub(crate) fn announce(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    der: &[u8],
) -> Result<bool, ReadError> {
    let Some(key) = authorities::keys::announced_intermediate(tenant, der) else { return Ok(false) };
    if !crls::is_unannounced(transaction, tenant, der)? {
        return Ok(false);
    }
    let intermediate = KnownIntermediate { tenant: tenant.clone(), der: der.to_vec() };
    transaction.put(key, &intermediate);
    transaction.changes.push(Change::Intermediate(intermediate));
    for authority in authorities::query::list_authorities(transaction, tenant)? {
        links::queue_again(transaction, &authority)?;
    }
    rules::admit_intermediate(transaction, tenant, der)?;
    announce_issuers(transaction, tenant, der)?;
    Ok(true)
}

/// Announces the intermediates that other registrations supplied for the top of a chain.
pub(crate) fn announce_issuers(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    top: &[u8],
) -> Result<(), ReadError> {
    for der in plan::authorities::registered_issuers_of(transaction, tenant, top)? {
        announce(transaction, tenant, &der)?;
    }
    Ok(())
}

fn check_announced(reader: &dyn Reader, tenant: &TenantName, limit: u64) -> Result<(), Error> {
    let others = crls::announced(reader, tenant, None)?.len() as u64 - 1;
    let remedy = "trust the intermediate as an authority first";
    Ok(check_limit("announced_intermediates_per_tenant_max", others, limit, remedy)?)
}

/// Extends each source to the other keys of its CA. See [`KnownCas::with`] for the certificates.
fn relate_keys(
    transaction: &mut CommandTransaction<'_>,
    tenant: &TenantName,
    trusted: &[&[u8]],
    offered: &[&[u8]],
) -> Result<(), ReadError> {
    let all = crls::sources(transaction, Some(tenant))?;
    if all.is_empty() {
        return Ok(());
    }
    let cas = KnownCas::new(transaction, tenant, &all)?.with(trusted, offered);
    let mut search = KeySearch::with_cache(&transaction.signatures);
    for mut source in all {
        if cas.add_other_keys(transaction, &mut source, &mut search)? {
            source.start_rematch(transaction.revision);
            sources::save(transaction, &source)?;
        }
    }
    Ok(())
}
