//! Permissions and warnings for overlaps: certificates of one tenant below an authority of another.

use revoq_api::has_role;
use revoq_credentials::{Authority, Role};
use revoq_replica::Error;
use revoq_rows::{ReadError, Reader};
use revoq_state::plan::{self, CrossTenantOverlap};
use revoq_state::query;

use crate::access::AuthorizationProof;
use crate::admin::cluster::warnings::format_truncated_list;

/// Whether the caller may create an overlap between tenants.
pub(crate) fn may_cross_tenants(permit: AuthorizationProof<'_>) -> bool {
    permit.caller().bound_to().is_none() && has_role(permit.caller(), Role::Administrator)
}

/// Returns the error for a caller that may not create an overlap. It does not name the other tenant.
pub(crate) fn forbidden(what: &str) -> Error {
    Error::Forbidden(format!(
        "{what} is in use; only an administrator of the whole cluster can add it to this tenant"
    ))
}

/// Returns the warnings for a denial of an external authority. Only a cluster-wide caller learns which
/// tenants are affected. That holds even if this caller named a tenant, which is required to identify the
/// authority.
pub(crate) fn warnings(
    reader: &dyn Reader,
    permit: AuthorizationProof<'_>,
    authority: &Authority,
) -> Result<Vec<String>, ReadError> {
    let path = format!("{}/{}", authority.tenant, authority.name);
    let (overlaps, is_all) = plan::overlaps(reader, authority)?;
    let describe = |CrossTenantOverlap { tenant, devices }: &CrossTenantOverlap| {
        let at_least = if is_all { "" } else { "at least " };
        let count = devices.len();
        format!(
            "tenant {tenant} has {at_least}{count} working certificate(s) below authority {path} \
             (devices {}), and a denial never crosses tenants: suspend or revoke them in that tenant",
            format_truncated_list(devices.iter())
        )
    };
    let mut warnings: Vec<String> = match permit.caller().bound_to() {
        Some(_) if overlaps.is_empty() => Vec::new(),
        Some(_) => vec![format!(
            "certificates below authority {path} are in use outside its tenant and keep working: have a \
             cluster administrator repeat this command with --dry-run to list them"
        )],
        None => overlaps.iter().map(describe).collect(),
    };
    if !query::is_linked(reader, &authority.tenant)? {
        warnings.push(format!(
            "this applies to every certificate below authority {path} in its tenant, but they are still \
             being indexed: the count may be too low, and certificates in other tenants may be unreported"
        ));
    }
    warnings.extend(super::requests::subordinate_warnings(reader, permit.caller(), authority)?);
    Ok(warnings)
}
