//! Queries about authorities.

use revoq_credentials::{
    Authority, AuthorityName, AuthorityView, ExternalAuthorities, Fingerprint, Revision, State, TenantName,
};
use revoq_rows::{ReadError, Reader};

use super::keys;
use super::rows::AuthorityRequest;
use super::{ExternalKeyRow, UnrecordedCertificate};
use crate::format::is_migrated;
use crate::keys::table;
use crate::read::{row, rows};

/// The number of an authority's certificates, excluding deleted ones.
pub fn authority_count(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<u64, ReadError> {
    Ok(row(reader, &keys::authority_count(tenant, name))?.unwrap_or_default())
}

/// An authority that is not deleted.
pub fn authority(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<Option<Authority>, ReadError> {
    let authority: Option<Authority> = row(reader, &keys::authority(tenant, name))?;
    Ok(authority.filter(|authority| authority.status.state != State::Deleted))
}

/// The authority with this certificate fingerprint, in any tenant.
pub fn authority_by_fingerprint(
    reader: &dyn Reader,
    fingerprint: &Fingerprint,
) -> Result<Option<Authority>, ReadError> {
    let name: Option<(TenantName, AuthorityName)> = row(reader, &keys::authority_fingerprint(fingerprint))?;
    name.map_or(Ok(None), |(tenant, name)| authority(reader, &tenant, &name))
}

/// All authorities of a tenant that are not deleted, ordered by name. The number of authorities per tenant is
/// limited.
pub fn list_authorities(reader: &dyn Reader, tenant: &TenantName) -> Result<Vec<Authority>, ReadError> {
    let mut authorities: Vec<Authority> = rows(reader, keys::authorities(tenant), usize::MAX)?;
    authorities.retain(|authority| authority.status.state != State::Deleted);
    Ok(authorities)
}

/// The external authorities of all tenants.
pub fn external_authorities(reader: &dyn Reader) -> Result<ExternalAuthorities, ReadError> {
    let present = all_authorities(reader)?.into_iter().filter(|authority| authority.state != State::Deleted);
    Ok(ExternalAuthorities::from_authorities(present))
}

/// The authorities of all tenants, including the deleted ones.
pub fn all_authorities(reader: &dyn Reader) -> Result<Vec<AuthorityView>, ReadError> {
    let authorities: Vec<Authority> = rows(reader, table(keys::AUTHORITIES), usize::MAX)?;
    Ok(authorities.iter().map(AuthorityView::from).collect())
}

/// The first authority that is queued for linking, in one tenant or in all. It may have been deleted since.
pub fn next_to_link(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
) -> Result<Option<Authority>, ReadError> {
    let prefix = tenant.map_or_else(|| table(keys::LINKING), keys::linking_in);
    let Some((tenant, name)) = rows::<(TenantName, AuthorityName)>(reader, prefix, 1)?.pop() else {
        return Ok(None);
    };
    row(reader, &keys::authority(&tenant, &name))
}

/// The authorities of one tenant or of all that are queued for linking, including deleted ones.
pub fn queued_for_linking(
    reader: &dyn Reader,
    scope: Option<&TenantName>,
) -> Result<Vec<Authority>, ReadError> {
    let prefix = scope.map_or_else(|| table(keys::LINKING), keys::linking_in);
    let queued = rows::<(TenantName, AuthorityName)>(reader, prefix, usize::MAX)?;
    queued
        .iter()
        .filter_map(|(tenant, name)| row(reader, &keys::authority(tenant, name)).transpose())
        .collect()
}

/// The revision before which scans of a tenant's certificates may have missed a link.
pub fn linking_restarted(reader: &dyn Reader, tenant: &TenantName) -> Result<Option<Revision>, ReadError> {
    row(reader, &keys::linking_restarted(tenant))
}

/// Whether linking is complete for a tenant: every registered certificate is linked to the tenant's
/// authorities above it.
pub fn is_linked(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(is_migrated(reader)? && next_to_link(reader, Some(tenant))?.is_none())
}

/// Looks up a pending request.
pub fn authority_request(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<Option<AuthorityRequest>, ReadError> {
    row(reader, &keys::authority_request(tenant, name))
}

/// A tenant's pending requests, by name. A limit bounds their number.
pub fn authority_requests(
    reader: &dyn Reader,
    tenant: &TenantName,
) -> Result<Vec<AuthorityRequest>, ReadError> {
    rows(reader, keys::authority_requests(tenant), usize::MAX)
}

/// The external key of an authority or request. `None` if its key is sealed.
pub fn external_key(
    reader: &dyn Reader,
    tenant: &TenantName,
    name: &AuthorityName,
) -> Result<Option<ExternalKeyRow>, ReadError> {
    row(reader, &keys::external_key(tenant, name))
}

/// The external keys of all authorities and requests, except deleted ones.
pub fn external_keys(reader: &dyn Reader) -> Result<Vec<ExternalKeyRow>, ReadError> {
    let mut current = Vec::new();
    for row in rows::<ExternalKeyRow>(reader, keys::EXTERNAL_KEYS.to_vec(), usize::MAX)? {
        if authority(reader, &row.tenant, &row.authority)?.is_some()
            || authority_request(reader, &row.tenant, &row.authority)?.is_some()
        {
            current.push(row);
        }
    }
    Ok(current)
}

/// The unrecorded certificates of one tenant or of all, unless their authority is revoked or deleted.
pub fn unrecorded_certificates(
    reader: &dyn Reader,
    tenant: Option<&TenantName>,
) -> Result<Vec<UnrecordedCertificate>, ReadError> {
    let all: Vec<UnrecordedCertificate> = rows(reader, keys::unrecorded_in(tenant), usize::MAX)?;
    let mut current = Vec::new();
    for own in all.chunk_by(|a, b| a.tenant == b.tenant && a.authority == b.authority) {
        let authority = authority(reader, &own[0].tenant, &own[0].authority)?;
        if authority.is_some_and(|authority| authority.status.state < State::Revoked) {
            current.extend_from_slice(own);
        }
    }
    Ok(current)
}

/// Whether a tenant has a first-use rule that denials by time apply to, as they do from format 8 on.
pub fn registers_on_first_use(reader: &dyn Reader, tenant: &TenantName) -> Result<bool, ReadError> {
    Ok(crate::format::is_in_use(reader, revoq_credentials::Feature::Format8)?
        && list_authorities(reader, tenant)?.iter().any(|authority| authority.first_use.is_some()))
}
