//! Tenant scope: restricts a call to the resources of one tenant.
//!
//! Each transport passes the requested tenant to [`AuthenticatedCaller::limited_to`], and
//! [`AuthenticatedCaller::scope`] resolves it. Operations get the result from their
//! [`AuthorizationProof`](super::AuthorizationProof), which is granted only for an [`AccessTarget`] within
//! the scope.

use revoq_api::AuthenticatedCaller;
use revoq_credentials::{State, TenantName};
use revoq_replica::Error;
use revoq_rows::Reader;
use revoq_state::query;

/// The part of the cluster that an operation reads or changes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AccessTarget<'a> {
    /// Every tenant: settings, nodes, backups.
    Cluster,
    /// The contents of a tenant.
    Tenant(&'a TenantName),
    /// The existence or state of a tenant, which its own administrators cannot change.
    TenantItself(&'a TenantName),
    /// Anything within the scope. The operation filters by
    /// [`AuthorizationProof::tenant`](super::AuthorizationProof::tenant).
    Visible,
    /// Like `Visible`, but only for cluster-wide callers.
    Infrastructure,
}

/// The kind of administrator that `reach` requires, if the caller's binding to a tenant rules it out.
pub(super) fn required_administrator(
    caller: &AuthenticatedCaller,
    reach: AccessTarget<'_>,
) -> Option<String> {
    let own = caller.bound_to()?;
    let named = match reach {
        AccessTarget::Cluster | AccessTarget::TenantItself(_) | AccessTarget::Infrastructure => {
            return Some("an administrator of the whole cluster".to_owned());
        }
        AccessTarget::Tenant(tenant) => Some(tenant),
        AccessTarget::Visible => None,
    };
    let other = named.into_iter().chain(caller.requested()).find(|tenant| *tenant != own)?;
    Some(format!("an administrator of tenant {other}"))
}

/// Rejects a request that reaches beyond its requested tenant scope.
pub(super) fn check_requested(caller: &AuthenticatedCaller, reach: AccessTarget<'_>) -> Result<(), Error> {
    let Some(requested) = caller.requested() else { return Ok(()) };
    let remedy = match reach {
        AccessTarget::Cluster => {
            "this operation applies to the whole cluster; leave the tenant out".to_owned()
        }
        AccessTarget::Tenant(named) | AccessTarget::TenantItself(named) if named != requested => {
            format!("the request also names tenant {named}; name only one of them")
        }
        _ => return Ok(()),
    };
    Err(Error::invalid("tenant", requested, remedy))
}

/// Rejects the administrators and API tokens of a tenant that is suspended, revoked or deleted.
pub fn check_tenant_active(reader: &dyn Reader, caller: &AuthenticatedCaller) -> Result<(), Error> {
    let Some(own) = caller.bound_to() else { return Ok(()) };
    let state = query::tenant(reader, own)?.map_or(State::Deleted, |tenant| tenant.status.state);
    if !state.is_denied() {
        return Ok(());
    }
    Err(Error::Forbidden(format!(
        "tenant {own} is {state}, so its administrators and API tokens are rejected; contact a cluster administrator"
    )))
}

#[cfg(test)]
mod tests {
    use revoq_credentials::Role;

    use super::*;

    #[test]
    fn binding_and_requested_tenant_limit_the_reach() {
        let [a, b] = ["a", "b"].map(|name| name.parse::<TenantName>().expect("a name"));
        let reaches = [
            AccessTarget::Visible,
            AccessTarget::Tenant(&a),
            AccessTarget::Tenant(&b),
            AccessTarget::TenantItself(&a),
            AccessTarget::TenantItself(&b),
            AccessTarget::Infrastructure,
            AccessTarget::Cluster,
        ];
        for (bound, requested, expected) in [
            (None, None, [true; 7]),
            (None, Some(&a), [true, true, false, true, false, true, false]),
            (Some(&a), None, [true, true, false, false, false, false, false]),
            (Some(&a), Some(&a), [true, true, false, false, false, false, false]),
            (Some(&a), Some(&b), [false; 7]),
        ] {
            let caller = AuthenticatedCaller::Administrator {
                name: "olga".parse().expect("a name"),
                fingerprint: revoq_credentials::Fingerprint::of(b"olga"),
                role: Role::Administrator,
                tenant: bound.cloned(),
                requested: requested.cloned(),
            };
            let is_allowed = |reach| {
                required_administrator(&caller, reach).is_none() && check_requested(&caller, reach).is_ok()
            };
            assert_eq!(reaches.map(is_allowed), expected, "{caller:?}");
        }
    }
}
