//! The provider, mappings and sessions of single sign-on.

use std::collections::BTreeSet;

use revoq_credentials::{Fingerprint, Millis, TenantName};
use revoq_rows::{ReadError, Reader};

use super::keys;
use super::rows::{SsoMapping, SsoProvider, SsoSession};
use crate::keys::table;
use crate::read::{row, rows};
use crate::tenants;

/// The identity provider.
pub fn sso_provider(reader: &dyn Reader) -> Result<Option<SsoProvider>, ReadError> {
    row(reader, &keys::SSO_PROVIDER)
}

/// The mappings of one tenant, or all of them, by tenant and group.
pub fn sso_mappings(reader: &dyn Reader, scope: Option<&TenantName>) -> Result<Vec<SsoMapping>, ReadError> {
    let mut all: Vec<SsoMapping> = rows(reader, table(keys::SSO_MAPPINGS), usize::MAX)?;
    all.retain(|one| scope.is_none() || one.tenant.as_ref() == scope);
    Ok(all)
}

/// The highest role that `groups` give in the cluster, and in each active tenant where it is higher than that.
pub fn sso_roles(reader: &dyn Reader, groups: &BTreeSet<String>) -> Result<Vec<SsoMapping>, ReadError> {
    let mut matching = sso_mappings(reader, None)?;
    matching.retain(|one| groups.contains(&one.group));
    // Higher roles sort first, and the cluster before its tenants.
    matching.sort_by_key(|one| one.role);
    let mut roles: Vec<SsoMapping> = Vec::new();
    for mapping in matching {
        let is_active = match &mapping.tenant {
            Some(name) => {
                tenants::query::tenant(reader, name)?.is_some_and(|tenant| !tenant.status.state.is_denied())
            }
            None => true,
        };
        if is_active && !roles.iter().any(|higher| higher.tenant.is_none() || higher.tenant == mapping.tenant)
        {
            roles.push(mapping);
        }
    }
    Ok(roles)
}

/// The session with this cookie, unless it has expired.
pub fn sso_session(
    reader: &dyn Reader,
    cookie: &Fingerprint,
    now: Millis,
) -> Result<Option<SsoSession>, ReadError> {
    Ok(row::<SsoSession>(reader, &keys::sso_session(cookie))?.filter(|session| !session.has_ended(now)))
}

/// The sessions in one tenant, or all of them, including expired ones that have not been pruned.
pub fn sso_sessions(reader: &dyn Reader, scope: Option<&TenantName>) -> Result<Vec<SsoSession>, ReadError> {
    let mut all: Vec<SsoSession> = rows(reader, table(keys::SSO_SESSIONS), usize::MAX)?;
    all.retain(|one| scope.is_none() || one.mapping.tenant.as_ref() == scope);
    Ok(all)
}
