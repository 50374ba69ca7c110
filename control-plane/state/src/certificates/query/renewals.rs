//! Queries about renewal. The refusals here are frozen because `apply` writes them to the audit log.

use revoq_credentials::ids::PageToken;
use revoq_credentials::lineage::has_external_origin;
use revoq_credentials::{Certificate, CertificateId, DeviceName, Fingerprint, State, Status, TenantName};
use revoq_rows::{ReadError, Reader, decode_row};

use crate::certificates::renewal::{Ancestry, EnrolmentToken, RenewalPolicy, Succession};
use crate::certificates::{keys, query};
use crate::read::{Page, page, row};

/// A tenant's renewal policy; `None` if renewal is disabled.
pub fn policy(reader: &dyn Reader, tenant: &TenantName) -> Result<Option<RenewalPolicy>, ReadError> {
    row(reader, &keys::renewal_policy(tenant))
}

/// A device's enrolment token, which may be used or expired.
pub fn token(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<Option<EnrolmentToken>, ReadError> {
    row(reader, &keys::enrolment_token(tenant, device))
}

/// A page of a tenant's enrolment tokens, ordered by device.
pub fn list_tokens(
    reader: &dyn Reader,
    tenant: &TenantName,
    size: usize,
    after: Option<&PageToken>,
) -> Result<Page<EnrolmentToken>, ReadError> {
    page::list(reader, keys::enrolment_tokens(tenant), size, after, |key, row| decode_row(key, row).map(Some))
}

/// The link to a certificate's predecessor, if it has one.
pub fn succession(reader: &dyn Reader, id: &CertificateId) -> Result<Option<Succession>, ReadError> {
    row(reader, &keys::succession(id))
}

/// A certificate's direct successors that have a row.
pub fn successors(reader: &dyn Reader, id: &CertificateId) -> Result<Vec<CertificateId>, ReadError> {
    Ok(row(reader, &keys::successors(id))?.unwrap_or_default())
}

pub(crate) fn ancestry(reader: &dyn Reader, id: &CertificateId) -> Result<Ancestry, ReadError> {
    if let Some(stored) = row(reader, &keys::ancestry(id))? {
        return Ok(stored);
    }
    let is_held = succession(reader, id)?.is_some_and(|succession| succession.is_held);
    Ok(Ancestry { inherited: is_held.then_some(Status::SUSPENDED_UNUSED), ..Ancestry::default() })
}

/// A certificate's direct predecessors. There are several if the real one is uncertain.
pub(crate) fn predecessors(reader: &dyn Reader, id: &CertificateId) -> Result<Vec<CertificateId>, ReadError> {
    let renewed = succession(reader, id)?.map(|succession| succession.predecessor);
    Ok(renewed.into_iter().chain(ancestry(reader, id)?.other_predecessors).collect())
}

/// The successors that a certificate is known to have requested itself.
pub(crate) fn requested_by(reader: &dyn Reader, id: &CertificateId) -> Result<Vec<CertificateId>, ReadError> {
    let mut requested = Vec::new();
    for successor in successors(reader, id)? {
        let is_own = succession(reader, &successor)?.is_some_and(|link| link.predecessor == *id);
        requested.extend(is_own.then_some(successor));
    }
    Ok(requested)
}

/// Whether a certificate was registered, and not issued by this cluster.
pub(crate) fn is_registered(reader: &dyn Reader, certificate: &Certificate) -> Result<bool, ReadError> {
    Ok(certificate.authority.is_none() || reader.get(&keys::registration(&certificate.id))?.is_some())
}

/// Whether the successors of a certificate descend from a registered one.
pub fn passes_on_external_origin(reader: &dyn Reader, predecessor: &Fingerprint) -> Result<bool, ReadError> {
    let Some(old) = query::row_by_fingerprint(reader, predecessor)? else { return Ok(false) };
    Ok(is_registered(reader, &old)? || has_external_origin(&old.serial))
}

/// The entry in the index of deleted certificates that are kept for their successors.
pub(crate) fn deleted_predecessor_key(certificate: &Certificate) -> Vec<u8> {
    let prefix = keys::issued(keys::deleted_predecessors(&certificate.tenant), certificate.issued);
    keys::with_id(prefix, &certificate.id)
}

/// Whether a denial of a certificate can have an effect: it is not deleted, or it is kept for its successors.
pub(crate) fn is_deniable(reader: &dyn Reader, certificate: &Certificate) -> Result<bool, ReadError> {
    Ok(certificate.status.state != State::Deleted
        || reader.get(&deleted_predecessor_key(certificate))?.is_some())
}
