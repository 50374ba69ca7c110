//! Queries about subordinate authorities.

use crate::authority_path::PathDenial;
use crate::keys;
use crate::names::{AuthorityName, TenantName};
use crate::records::Authority;
use crate::subordinate::AuthorityRequest;
use revoq_rows::{ReadError, Reader};

use super::{AdmissionEvaluator, row, rows};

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

/// The denial that every certificate of a stored issuing authority inherits from its authority path.
pub fn authority_denial(reader: &dyn Reader, authority: &Authority) -> Result<Option<PathDenial>, ReadError> {
    let Authority { tenant, name, issuers, status, .. } = authority;
    if issuers.is_none() && !status.state.is_denied() {
        return Ok(None);
    }
    let mut admissions = AdmissionEvaluator::new(reader)?;
    admissions.load_tenant(tenant)?;
    Ok(admissions.view().hierarchy(tenant).and_then(|hierarchy| hierarchy.denial(tenant, Some(name), None)))
}
