//! Counts the sessions of offline clients.

use revoq_rows::{ReadError, Reader};

use super::{each_with_prefix, offline_in_tenant};
use crate::keys;

/// The offline sessions of a tenant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OfflineSessionCounts {
    /// The number of sessions.
    pub sessions: u64,
    /// The number of their subscriptions.
    pub subscriptions: u64,
}

/// Counts a tenant's offline sessions. This reads every session of the tenant.
///
/// # Errors
/// Fails if a row cannot be read.
pub fn offline(reader: &dyn Reader, tenant: &str) -> Result<OfflineSessionCounts, ReadError> {
    let mut offline = OfflineSessionCounts::default();
    offline_in_tenant(reader, tenant, |_, session| {
        offline.sessions += 1;
        each_with_prefix(reader, keys::subscriptions(tenant, session), |_, _| {
            offline.subscriptions += 1;
            Ok(true)
        })
    })?;
    Ok(offline)
}
