//! Queries about revocation lists.

use revoq_credentials::x509::CertificateSummary;
use revoq_credentials::{
    Authority, CertificateId, CrlSourceName, Feature, Fingerprint, KnownIntermediate, Refusal, Revision,
    RevocationReason, RevokedSerial, Serial, Status, TenantName, x509,
};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::certificates::query::{renewals, rows_by_der_serial};
use crate::error::Error;
use crate::format::is_in_use;
use crate::keys::table;
use crate::limits::CRL_BATCH_MAX;
use crate::read::{row, rows, successor};
use crate::revocation::crl::{CertificateListing, CrlEntry, CrlSource, CrlStep, ListedSerial};
use crate::revocation::{crl, keys};
use crate::{authorities, certificates, format};

/// Looks up a source.
pub fn source(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &CrlSourceName,
) -> Result<Option<CrlSource>, ReadError> {
    row(reader, &keys::crl_source(tenant, name))
}

pub(crate) fn expect_source(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &CrlSourceName,
) -> Result<CrlSource, Error> {
    source(reader, tenant, name)?
        .ok_or_else(|| Refusal::not_found("revocation list", &format!("{tenant}/{name}")).into())
}

/// Refuses a step that was prepared before a later command changed the source; see [`CrlStep::IfUnchanged`].
/// The refusal is frozen because `apply` writes it to the audit log.
pub(crate) fn check_unchanged(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &CrlSourceName,
    configured: Option<Revision>,
    step: &CrlStep,
) -> Result<(), Error> {
    let is_current = match (source(reader, tenant, name)?, step) {
        (Some(source), CrlStep::Configure { config }) if source.config == *config => true,
        (None, CrlStep::Configure { config }) if config.is_discovered => {
            configured.is_none() && reader.get(&keys::crl_discovery(tenant))?.is_some()
        }
        (source, _) => source.map(|source| source.configured()) == configured,
    };
    if is_current {
        return Ok(());
    }
    let problem = "was changed, reset or removed while this list was being loaded";
    Err(Refusal::precondition(
        crl::subject(tenant, name),
        problem,
        "check `revoqctl crl status`, and try again",
    )
    .into())
}

/// The sources of one tenant or of all tenants, by tenant and name.
pub fn sources(reader: &dyn Reader, tenant: Option<&TenantName>) -> Result<Vec<CrlSource>, ReadError> {
    rows(reader, tenant.map_or_else(|| table(keys::CRL_SOURCES), keys::crl_sources), usize::MAX)
}

/// The sources that hold a registered certificate or have revoked it. Revocations come first.
pub fn listings(reader: &dyn Reader, id: &CertificateId) -> Result<Vec<CertificateListing>, ReadError> {
    Ok(row(reader, &keys::certificate_listings(id))?.unwrap_or_default())
}

/// The source that revoked the serial number of a CA certificate; `None` if an administrator did.
pub fn origin(reader: &dyn Reader, revoked: &RevokedSerial) -> Result<Option<CrlSourceName>, ReadError> {
    row(reader, &keys::serial_origin(revoked))
}

/// Whether a serial number is not revoked yet, or only for a reason that may spare successors.
pub(crate) fn is_new_revocation(reader: &dyn Reader, new: &RevokedSerial) -> Result<bool, ReadError> {
    let Some(old) = row::<RevokedSerial>(reader, &keys::revoked_serial(new))? else { return Ok(true) };
    let severity =
        |reason: RevocationReason| (reason != RevocationReason::Superseded, reason.is_compromise());
    Ok(severity(new.reason) > severity(old.reason) && format::derives_denials(reader)?)
}

/// The suspended status, if any source holds a registered certificate.
pub(crate) fn hold(reader: &dyn Reader, id: &CertificateId) -> Result<Option<Status>, ReadError> {
    Ok(listings(reader, id)?.iter().any(CertificateListing::is_hold).then_some(Status::SUSPENDED_UNUSED))
}

/// The id and name of each source with the name of a certificate's issuer.
pub(crate) fn sources_named(
    reader: &dyn Reader,
    tenant: &TenantName,
    certificate: &CertificateSummary,
) -> Result<Vec<(Revision, CrlSourceName)>, ReadError> {
    let [new, old] =
        certificate.issuer_hashes().map(|name| rows(reader, keys::crl_issuer(tenant, &name), usize::MAX));
    Ok([new?, old?].concat())
}

pub(crate) fn stored_reason(
    reader: &dyn Reader,
    source: Revision,
    serial: ListedSerial,
) -> Result<Option<RevocationReason>, ReadError> {
    row(reader, &keys::crl_entry(source, &serial.to_key()))
}

/// A source's next stored entries, in order. Empty after the last.
pub(crate) fn entries_after(
    reader: &dyn Reader,
    source: Revision,
    after: Option<ListedSerial>,
) -> Result<Vec<CrlEntry>, ReadError> {
    let (prefix, to) = revoq_rows::prefix(keys::crl_entry(source, &[]));
    let from = successor(&keys::crl_entry(source, &after.map_or_default(ListedSerial::to_key)));
    let entry = |(key, bytes): (Vec<u8>, Vec<u8>)| {
        let serial = ListedSerial::from_key(&key[prefix.len()..])
            .ok_or_else(|| ReadError(format!("key {} has no serial number", key.escape_ascii())))?;
        Ok(CrlEntry { serial, reason: Some(decode_row(&key, &bytes)?) })
    };
    reader.scan(&from, &to, CRL_BATCH_MAX)?.into_iter().map(entry).collect()
}

/// Selects the sorted entries for which a certificate of any tenant has that issuer name and serial number.
pub(crate) fn entries_with_certificates(
    reader: &dyn Reader,
    issuer: &[u8],
    entries: &[CrlEntry],
) -> Result<Vec<CrlEntry>, ReadError> {
    let mut found = entries_in_index(reader, certificates::keys::issuer(issuer), entries)?;
    let mut more = entries_in_index(reader, certificates::keys::registered_by(issuer), entries)?;
    more.retain(|entry| found.binary_search_by_key(&entry.serial, |known| known.serial).is_err());
    found.extend(more);
    found.sort_by_key(|entry| entry.serial);
    Ok(found)
}

/// One read skips all entries up to the next certificate, so entries without one cost almost nothing.
fn entries_in_index(
    reader: &dyn Reader,
    index: Vec<u8>,
    mut entries: &[CrlEntry],
) -> Result<Vec<CrlEntry>, ReadError> {
    let (prefix, to) = revoq_rows::prefix(index);
    let mut found = Vec::new();
    while let [first, rest @ ..] = entries {
        let from = certificates::keys::with_serial(prefix.clone(), &first.serial.unsigned());
        let Some((key, _)) = reader.scan(&from, &to, 1)?.pop() else { break };
        if key.starts_with(&from) {
            found.push(*first);
        }
        let digits = key.get(prefix.len() + 1..key.len() - size_of::<CertificateId>());
        let next = digits.and_then(|digits| ListedSerial::new(digits, false));
        entries = &rest[rest.partition_point(|entry| Some(entry.serial) < next)..];
    }
    Ok(found)
}

/// A tenant's certificates with an issuer name and serial number, excluding deleted ones without successors.
pub(crate) fn candidates(
    reader: &dyn Reader,
    tenant: &TenantName,
    issuer: &[u8],
    serial: &Serial,
) -> Result<Vec<CertificateId>, ReadError> {
    let all = rows_by_der_serial(reader, issuer, serial, usize::MAX)?;
    let mut found = Vec::new();
    for one in all.iter().filter(|one| one.tenant == *tenant) {
        found.extend(renewals::is_deniable(reader, one)?.then_some(one.id));
    }
    Ok(found)
}

/// The revocations of a serial number that no certificate had at the time, for any key of the issuer.
pub(crate) fn unseen_revocations(
    reader: &dyn Reader,
    tenant: &TenantName,
    certificate: &CertificateSummary,
    serial: &Serial,
) -> Result<Vec<RevokedSerial>, ReadError> {
    let [new, old] = certificate
        .issuer_hashes()
        .map(|name| rows(reader, keys::unseen_serials(tenant, &name, serial), usize::MAX));
    Ok([new?, old?].concat())
}

/// The stored entries that name a DER certificate, each with its source.
pub(crate) fn entries_for(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
) -> Result<Vec<(CrlSource, CrlEntry)>, ReadError> {
    let mut found = Vec::new();
    if is_in_use(reader, Feature::RevocationLists)?
        && let Some((summary, serial)) = CertificateSummary::of(der).zip(ListedSerial::of_certificate(der))
    {
        for (id, name) in sources_named(reader, tenant, &summary)? {
            if let reason @ Some(_) = stored_reason(reader, id, serial)?
                && let Some(source) = source(reader, tenant, &name)?.filter(|source| source.covers(der))
            {
                found.push((source, CrlEntry { serial, reason }));
            }
        }
    }
    Ok(found)
}

/// The DER certificates of a tenant's authorities, including deleted ones, and of the issuers stored with them.
pub(crate) fn authority_certificates(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<Vec<Vec<u8>>, ReadError> {
    let all = rows::<Authority>(reader, authorities::keys::authorities(tenant), usize::MAX)?;
    Ok(all.iter().flat_map(Authority::chain).map(<[u8]>::to_vec).collect())
}

/// The DER of a tenant's [`KnownIntermediate`]s: all, or those with a subject.
pub(crate) fn announced(
    reader: &dyn Reader,
    tenant: &TenantName,
    subject: Option<&Fingerprint>,
) -> Result<Vec<Vec<u8>>, ReadError> {
    let all = rows::<KnownIntermediate>(
        reader,
        authorities::keys::announced_intermediates(tenant, subject),
        usize::MAX,
    )?;
    Ok(all.into_iter().map(|intermediate| intermediate.der).collect())
}

/// Whether a DER certificate is an intermediate that the view has neither as such nor as an authority.
pub(crate) fn is_unannounced(
    reader: &dyn Reader,
    tenant: &TenantName,
    der: &[u8],
) -> Result<bool, ReadError> {
    let Some(ca) = CertificateSummary::of(der) else { return Ok(false) };
    if let Some(key) = authorities::keys::announced_intermediate(tenant, der)
        && reader.get(&key)?.is_some()
    {
        return Ok(false);
    }
    let authorities = rows::<Authority>(reader, authorities::keys::authorities(tenant), usize::MAX)?;
    let mut trusted = authorities.iter().filter_map(|authority| CertificateSummary::of(&authority.der));
    Ok(!trusted.any(|other| other.subject == ca.subject && other.public_key == ca.public_key)
        && !x509::is_signed_by(der, der))
}
