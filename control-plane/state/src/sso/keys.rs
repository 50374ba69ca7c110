//! [Row keys](crate::keys) for single sign-on.
//!
//! | table | key | row |
//! |---|---|---|
//! | `op` | | [`SsoProvider`](crate::sso::SsoProvider) |
//! | `om` | tenant (empty: the cluster), group | [`SsoMapping`](crate::sso::SsoMapping) |
//! | `os` | fingerprint of the cookie | [`SsoSession`](crate::sso::SsoSession) |

use revoq_credentials::{Fingerprint, TenantName};

use crate::keys::RowKeyBuilder;

pub(crate) const SSO_PROVIDER: [u8; 2] = *b"op";
pub(crate) const SSO_MAPPINGS: [u8; 2] = *b"om";
pub(crate) const SSO_SESSIONS: [u8; 2] = *b"os";

pub(crate) fn sso_mapping(tenant: Option<&TenantName>, group: &str) -> Vec<u8> {
    RowKeyBuilder::of(&SSO_MAPPINGS).text(tenant.map_or("", TenantName::as_str)).text(group).end()
}

pub(crate) fn sso_session(cookie: &Fingerprint) -> Vec<u8> {
    RowKeyBuilder::of(&SSO_SESSIONS).bytes(&cookie.0).end()
}
