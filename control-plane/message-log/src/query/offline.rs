//! Counts the sessions of offline clients.

use revoq_rows::{ReadError, Reader};

use super::{each_with_prefix, offline_in_tenant};
use crate::keys;
use crate::quota::OfflineSessionCounts;

/// Whether [`crate::LogCommand::CountSessions`] has finished. Each tenant's usage then holds the result of
/// [`offline`].
///
/// # Errors
/// Fails if a row cannot be read.
pub fn are_sessions_counted(reader: &dyn Reader) -> Result<bool, ReadError> {
    Ok(reader.get(&keys::count_cursor())?.as_deref() == Some(keys::END))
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
