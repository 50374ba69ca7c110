//! Certificate queries.

pub(crate) mod expiry;
pub(crate) mod lineages;
pub(crate) mod renewals;

use std::ops::RangeInclusive;

use revoq_credentials::ids::PageToken;
use revoq_credentials::x509::{normal_form, reversed};
use revoq_credentials::{
    Authority, AuthorityName, Certificate, CertificateId, Device, DeviceCredential, DeviceName, Fingerprint,
    Issuer, Millis, Serial, State, Status, Tenant, TenantName,
};
use revoq_rows::{ReadError, Reader, decode_row};

use super::keys;
use super::rows::Registration;
use crate::format::format_3;
use crate::keys::name_hashes;
use crate::limits::{CERTIFICATES_PER_DEVICE_MAX, PAGE_SIZE_MAX, count};
use crate::read::{KeyRange, Page, page, row};
use crate::recovery::query::restored;
use crate::{authorities, format, tenants};

/// Filters a list of certificates. Deleted certificates are never listed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CertificateFilter {
    /// Only certificates of this device.
    pub device: Option<DeviceName>,
    /// Only certificates below this authority.
    pub authority: Option<AuthorityName>,
    /// Only certificates whose own state is this.
    pub state: Option<State>,
    /// Only certificates that expire in this period.
    pub expires: Option<RangeInclusive<Millis>>,
}

/// The states that determine the verdict on a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateStatuses {
    /// The certificate's own status.
    pub certificate: Status,
    /// The device's status; `None` if the device is deleted.
    pub device: Option<Status>,
    /// The certificate's authority, even if it is deleted; `None` for a registered leaf without one.
    pub authority: Option<Authority>,
    /// The tenant's status; `None` if the tenant does not exist.
    pub tenant: Option<Status>,
}

impl CertificateStatuses {
    /// The most severe of the certificate, device and tenant states.
    pub fn worst(&self) -> State {
        let state = |status: Option<Status>| status.map_or(State::Deleted, |status| status.state);
        effective_state(effective_state(self.certificate.state, state(self.device)), state(self.tenant))
    }
}

/// The effective state of a credential: the more severe of its own state and an inherited denial.
pub fn effective_state(own: State, above: State) -> State {
    if above.is_denied() { own.max(above) } else { own }
}

/// Looks up a certificate. A deleted certificate that an authority issued is found until it expires.
pub fn certificate_by_id(reader: &dyn Reader, id: &CertificateId) -> Result<Option<Certificate>, ReadError> {
    row(reader, &keys::certificate(id))?.map(|certificate| with_der(reader, certificate)).transpose()
}

/// Like [`certificate_by_id`], but by fingerprint.
pub fn certificate_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<Certificate>, ReadError> {
    row_by_fingerprint(reader, fingerprint)?.map(|certificate| with_der(reader, certificate)).transpose()
}

/// Like [`certificate_by_id`], but by issuer and serial number.
pub fn certificates_by_serial(
    reader: &dyn Reader,
    issuer: &Issuer,
    serial: &Serial,
) -> Result<Vec<Certificate>, ReadError> {
    let rows = rows_by_serial(reader, issuer, serial)?;
    rows.into_iter().map(|certificate| with_der(reader, certificate)).collect()
}

/// The certificates of a device, in the order of their ids. The number of certificates per device is limited.
pub fn certificates_of_device(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<Vec<Certificate>, ReadError> {
    let rows = rows_of_device(reader, tenant, device)?;
    rows.into_iter().map(|certificate| with_der(reader, certificate)).collect()
}

/// The key range of the certificate rows that the index by private key may lack.
pub(crate) fn unindexed_by_key(reader: &dyn Reader) -> Result<KeyRange, ReadError> {
    let all = KeyRange::prefix(crate::keys::table(keys::CERTIFICATES));
    Ok(KeyRange { from: reader.get(&keys::key_index_progress())?.unwrap_or(all.from), to: all.to })
}

/// Whether the index by private key is complete, so that the compromise of a key reaches all its certificates.
pub fn has_key_index(reader: &dyn Reader) -> Result<bool, ReadError> {
    unindexed_by_key(reader).map(|rest| rest.from >= rest.to)
}

/// Whether a device has a certificate for the key of this DER certificate.
pub fn has_key_of(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
    der: &[u8],
) -> Result<bool, ReadError> {
    let key_id = revoq_credentials::x509::key_id;
    let Some(key) = key_id(der) else { return Ok(false) };
    for certificate in rows_of_device(reader, tenant, device)? {
        if key_id(&with_der(reader, certificate)?.der) == Some(key) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A page of a tenant's certificates, excluding deleted ones.
pub fn list_certificates(
    reader: &dyn Reader,
    tenant: &TenantName,
    filter: &CertificateFilter,
    size: usize,
    token: Option<&PageToken>,
) -> Result<Page<Certificate>, ReadError> {
    let prefix = match filter {
        CertificateFilter { device: Some(device), .. } => keys::of_device(tenant, device),
        CertificateFilter { authority: Some(authority), .. } => keys::of_authority(tenant, Some(authority)),
        _ => keys::of_tenant(tenant),
    };
    // A list that began before the expiry index was complete continues without it.
    let may_use_index =
        filter.device.is_none() && token.is_none_or(|token| token.0.starts_with(&keys::EXPIRING));
    let range = match &filter.expires {
        Some(period) if may_use_index && expiry::is_indexed(reader)? => expiry::index_range(tenant, period),
        _ => KeyRange::prefix(prefix),
    };
    page::list_range(reader, range, size, token, |key, _| {
        let certificate = row_by_id(reader, &id_from_index_key(key)?)?;
        let wanted = match &filter.authority {
            Some(name) if certificate.authority.as_ref() != Some(name) => {
                registration(reader, &certificate.id)?.is_some_and(|linked| linked.authorities.contains(name))
            }
            _ => true,
        };
        let wanted = wanted && filter.state.is_none_or(|state| state == certificate.status.state);
        let wanted =
            wanted && filter.expires.as_ref().is_none_or(|period| period.contains(&certificate.not_after));
        wanted.then(|| with_der(reader, certificate)).transpose()
    })
}

/// Which issuer a certificate search matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IssuerSearchKind {
    /// The issuer of the certificate itself.
    Itself,
    /// The issuer of an intermediate that was registered with the certificate.
    Companion,
}

/// The registered certificates of all tenants below an issuer (DER of the Name), without their DER. May include
/// deleted and issued certificates.
pub fn certificates_of_issuer(
    reader: &dyn Reader,
    issuer: &[u8],
    by: IssuerSearchKind,
    size: usize,
    token: Option<&PageToken>,
) -> Result<Page<Certificate>, ReadError> {
    let [by_id, exact] = match by {
        IssuerSearchKind::Itself => [keys::registered_by(issuer), keys::issuer(issuer)],
        IssuerSearchKind::Companion => {
            name_hashes(issuer).map(|name| authorities::keys::companion_issuer(&name))
        }
    };
    // A search that began before the migration was complete continues in its index.
    let uses_ids = token.map_or(format::has_format_4(reader)?, |token| token.0.starts_with(&by_id));
    let prefix = if uses_ids { by_id } else { exact };
    page::list(reader, prefix, size, token, |key, _| row_by_id(reader, &id_from_index_key(key)?).map(Some))
}

/// For each [CRL partition](revoq_credentials::x509::CrlPartition) of an issuer, the tenant's registered certificate
/// that expires last. The certificates of a partition have the same authority key identifier, or none.
pub(crate) fn partition_samples(
    reader: &dyn Reader,
    tenant: &TenantName,
    issuer: &Fingerprint,
) -> Result<Vec<Certificate>, ReadError> {
    let (mut from, to) = revoq_rows::prefix(keys::partitions(tenant, issuer));
    let length = from.len() + size_of::<Fingerprint>();
    let mut samples = Vec::new();
    while let Some((mut key, _)) = reader.scan(&from, &to, 1)?.pop() {
        samples.extend(certificate_by_id(reader, &id_from_index_key(&key)?)?);
        key.truncate(length);
        (_, from) = revoq_rows::prefix(key);
    }
    Ok(samples)
}

/// Whether a first-use rule registered the certificate as suspended, and its state has not changed since.
pub fn awaits_approval(reader: &dyn Reader, certificate: &Certificate) -> Result<bool, ReadError> {
    if certificate.status.state != State::Suspended {
        return Ok(false);
    }
    let registration = registration(reader, &certificate.id)?;
    Ok(registration.and_then(|registration| registration.suspended_at) == Some(certificate.revision))
}

/// Whether a replay must not reactivate a credential: a certificate that is known only from the audit log may
/// have been suspended as a [precaution](crate::plan::precautions), in place of a revocation.
pub(crate) fn stays_suspended(reader: &dyn Reader, credential: &DeviceCredential) -> Result<bool, ReadError> {
    let DeviceCredential::Certificate(certificate) = credential else { return Ok(false) };
    let incomplete = keys::with_id(keys::incomplete(&certificate.tenant), &certificate.id);
    Ok(certificate.status.state == State::Suspended
        && reader.get(&incomplete)?.is_some()
        && restored(reader)?.is_some())
}

/// Reads the states that determine the verdict on a certificate.
pub fn certificate_statuses(
    reader: &dyn Reader,
    certificate: &Certificate,
) -> Result<CertificateStatuses, ReadError> {
    let Certificate { tenant, device, authority, status, .. } = certificate;
    let device: Option<Device> = row(reader, &tenants::keys::device(tenant, device))?;
    let authority = authority
        .as_ref()
        .map(|name| row(reader, &authorities::keys::authority(tenant, name)))
        .transpose()?;
    let tenant: Option<Tenant> = row(reader, &tenants::keys::tenant(tenant))?;
    Ok(CertificateStatuses {
        certificate: *status,
        device: device.map(|device| device.status),
        authority: authority.flatten(),
        tenant: tenant.map(|tenant| tenant.status),
    })
}

fn with_der(reader: &dyn Reader, mut certificate: Certificate) -> Result<Certificate, ReadError> {
    certificate.der = certificate_der(reader, &certificate.id)?;
    Ok(certificate)
}

/// A certificate's DER. Empty if the certificate no longer exists, or was restored without its DER.
pub(crate) fn certificate_der(reader: &dyn Reader, id: &CertificateId) -> Result<Vec<u8>, ReadError> {
    Ok(reader.get(&keys::certificate_der(id))?.unwrap_or_default())
}

/// A page of the certificates in an index, excluding deleted ones, without their DER.
pub(crate) fn indexed(
    reader: &dyn Reader,
    prefix: Vec<u8>,
    token: Option<&PageToken>,
) -> Result<Page<Certificate>, ReadError> {
    page::list(reader, prefix, PAGE_SIZE_MAX, token, |key, _| {
        let certificate: Option<Certificate> = row(reader, &keys::certificate(&id_from_index_key(key)?))?;
        Ok(certificate.filter(|certificate| certificate.status.state != State::Deleted))
    })
}

/// The row that an index entry refers to. A missing row means that the store is inconsistent.
pub(crate) fn row_by_id(reader: &dyn Reader, id: &CertificateId) -> Result<Certificate, ReadError> {
    row(reader, &keys::certificate(id))?
        .ok_or_else(|| ReadError(format!("an index refers to missing certificate {id}")))
}

/// The certificate with this fingerprint, without its DER.
pub(crate) fn row_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<Certificate>, ReadError> {
    let key = keys::certificate_fingerprint(fingerprint);
    let id: Option<CertificateId> = reader.get(&key)?.map(|bytes| decode_row(&key, &bytes)).transpose()?;
    id.map(|id| row_by_id(reader, &id)).transpose()
}

pub(crate) fn rows_by_serial(
    reader: &dyn Reader,
    issuer: &Issuer,
    serial: &Serial,
) -> Result<Vec<Certificate>, ReadError> {
    let prefixes: Vec<_> = match issuer {
        Issuer::Der(der) => return rows_by_der_serial(reader, der, serial, SELECTOR_MATCH_MAX + 1),
        Issuer::Text(text) => {
            let mut spellings = vec![normal_form(text), reversed(text)];
            spellings.dedup();
            spellings.iter().map(|text| keys::issuer_text_serial(text, serial)).collect()
        }
    };
    let mut certificates = Vec::new();
    for prefix in prefixes {
        certificates.extend(rows_of_index(reader, &KeyRange::prefix(prefix), SELECTOR_MATCH_MAX + 1)?);
    }
    Ok(certificates)
}

/// The certificates with an issuer name, however they encode it, and a serial number. `limit` applies to each
/// of two indexes.
pub(crate) fn rows_by_der_serial(
    reader: &dyn Reader,
    issuer: &[u8],
    serial: &Serial,
    limit: usize,
) -> Result<Vec<Certificate>, ReadError> {
    let read = |index| rows_of_index(reader, &KeyRange::prefix(keys::with_serial(index, serial)), limit);
    let mut found = read(keys::issuer(issuer))?;
    found.extend(read(keys::registered_by(issuer))?.into_iter().filter(|other| other.issuer != issuer));
    Ok(found)
}

pub(crate) fn rows_of_device(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<Vec<Certificate>, ReadError> {
    // A replay that skips missing entries can leave a device with more certificates than the limit. Earlier
    // releases read no more than the limit.
    let reads_all = format_3::reads_excess_certificates(reader)?;
    let most = if reads_all { usize::MAX } else { CERTIFICATES_PER_DEVICE_MAX as usize };
    rows_of_index(reader, &KeyRange::prefix(keys::of_device(tenant, device)), most)
}

/// The certificates in a range of an index, at most `limit`.
pub(crate) fn rows_of_index(
    reader: &dyn Reader,
    range: &KeyRange,
    limit: usize,
) -> Result<Vec<Certificate>, ReadError> {
    let entries = reader.scan(&range.from, &range.to, limit)?;
    entries.iter().map(|(key, _)| row_by_id(reader, &id_from_index_key(key)?)).collect()
}

/// The certificate id at the end of an index key.
pub(crate) fn id_from_index_key(key: &[u8]) -> Result<CertificateId, ReadError> {
    let id = key.last_chunk().ok_or_else(|| ReadError(format!("key {} has no id", key.escape_ascii())))?;
    Ok(CertificateId(*id))
}

/// A certificate's registration. `None` for a certificate issued here, and for a certificate that the first
/// release registered and that has not been linked yet.
pub fn registration(
    reader: &dyn Reader,
    certificate: &CertificateId,
) -> Result<Option<Registration>, ReadError> {
    row(reader, &keys::registration(certificate))
}

/// The maximum number of credentials that one command of the log changes. A larger selection is changed in parts, but at most
/// this many certificates can be revoked for sharing a compromised key.
///
/// Each credential adds about 60 bytes to the command's event, which must fit into one 4 MiB message on the
/// watch stream.
pub const SELECTOR_MATCH_MAX: usize = count!(50_000, model: 3); // limit: cluster
