//! Queries about revocation lists.

use revoq_rows::{ReadError, Reader, decode_row};

use super::{row, rows, rows_of_index, successor};
use crate::authority_path::RevokedSerial;
use crate::command::Operation;
use crate::crl::{CertificateListing, CrlEntry, CrlSource, CrlStep, ListedSerial};
use crate::ids::{CertificateId, Fingerprint, Millis, Revision, Serial};
use crate::keys;
use crate::limits::CRL_BATCH_MAX;
use crate::names::{CrlSourceName, TenantName};
use crate::outcome::{Error, Refusal};
use crate::records::Certificate;
use crate::state::{RevocationReason, State, Status};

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

/// The sources of one tenant or of all tenants, by tenant and name.
pub fn sources(reader: &dyn Reader, tenant: Option<&TenantName>) -> Result<Vec<CrlSource>, ReadError> {
    rows(reader, tenant.map_or_else(|| keys::table(keys::CRL_SOURCES), keys::crl_sources), usize::MAX)
}

/// The sources that hold a registered certificate or have revoked it. Revocations come first.
pub fn listings(reader: &dyn Reader, id: &CertificateId) -> Result<Vec<CertificateListing>, ReadError> {
    Ok(row(reader, &keys::certificate_listings(id))?.unwrap_or_default())
}

/// The source that revoked the serial number of a CA certificate; `None` if an administrator did.
pub fn origin(reader: &dyn Reader, revoked: &RevokedSerial) -> Result<Option<CrlSourceName>, ReadError> {
    row(reader, &keys::serial_origin(revoked))
}

/// The commands that the leader should propose now: changes of lockouts, and one step of a sweep.
pub fn due_operations(reader: &dyn Reader, now: Millis) -> Result<Vec<Operation>, ReadError> {
    let due = sources(reader, None)?.into_iter().filter(|one| one.is_locked_out != one.is_lockout_due(now));
    let lockouts = due.map(|source| CrlStep::UpdateLockout {}.on(&source.tenant, &source.name));
    let removed = rows::<CrlSource>(reader, keys::table(keys::REMOVED_CRL_SOURCES), 1)?.pop();
    let sweep = removed.map(|source| CrlStep::Sweep { id: source.id }.on(&source.tenant, &source.name));
    Ok(lockouts.chain(sweep).collect())
}

/// The suspended status, if any source holds a registered certificate.
pub(crate) fn hold(reader: &dyn Reader, id: &CertificateId) -> Result<Option<Status>, ReadError> {
    Ok(listings(reader, id)?.iter().any(CertificateListing::is_hold).then_some(Status::SUSPENDED_UNUSED))
}

/// The id and name of each source whose issuer has a name, given as the SHA-256 of its DER.
pub(crate) fn sources_named(
    reader: &dyn Reader,
    tenant: &TenantName,
    issuer: &Fingerprint,
) -> Result<Vec<(Revision, CrlSourceName)>, ReadError> {
    rows(reader, keys::crl_issuer(tenant, issuer), usize::MAX)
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
    let from = successor(&keys::crl_entry(source, &after.map(ListedSerial::to_key).unwrap_or_default()));
    let entry = |(key, bytes): (Vec<u8>, Vec<u8>)| {
        let serial = ListedSerial::from_key(&key[prefix.len()..])
            .ok_or_else(|| ReadError(format!("key {} has no serial number", key.escape_ascii())))?;
        Ok(CrlEntry { serial, reason: Some(decode_row(&key, &bytes)?) })
    };
    reader.scan(&from, &to, CRL_BATCH_MAX)?.into_iter().map(entry).collect()
}

/// Selects the sorted entries for which a certificate of any tenant has that issuer name and serial number.
/// One read skips all entries up to the next certificate, so entries without one cost almost nothing.
pub(crate) fn entries_with_certificates(
    reader: &dyn Reader,
    issuer: &[u8],
    mut entries: &[CrlEntry],
) -> Result<Vec<CrlEntry>, ReadError> {
    let (prefix, to) = revoq_rows::prefix(keys::issuer(issuer));
    let mut found = Vec::new();
    while let [first, rest @ ..] = entries {
        let from = keys::issuer_serial(issuer, &first.serial.unsigned());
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

/// A tenant's certificates with an issuer name and serial number, excluding deleted ones.
pub(crate) fn candidates(
    reader: &dyn Reader,
    tenant: &TenantName,
    issuer: &[u8],
    serial: &Serial,
) -> Result<Vec<CertificateId>, ReadError> {
    let all = rows_of_index(reader, revoq_rows::prefix(keys::issuer_serial(issuer, serial)), usize::MAX)?;
    let is_wanted = |one: &&Certificate| one.tenant == *tenant && one.status.state != State::Deleted;
    Ok(all.iter().filter(is_wanted).map(|certificate| certificate.id).collect())
}

/// The revocations of a serial number that no certificate had at the time, for any key of the issuer.
pub(crate) fn unseen_revocations(
    reader: &dyn Reader,
    tenant: &TenantName,
    issuer: &Fingerprint,
    serial: &Serial,
) -> Result<Vec<RevokedSerial>, ReadError> {
    rows(reader, keys::unseen_serials(tenant, issuer, serial), usize::MAX)
}
