//! Lets the tasks of each tenant take turns, without affecting other tenants.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use revoq_credentials::TenantName;

/// A lock for each tenant. Only the locks that are in use take memory.
#[derive(Default)]
pub(crate) struct TenantLocks(Mutex<BTreeMap<TenantName, Arc<tokio::sync::Mutex<()>>>>);

impl TenantLocks {
    pub(crate) fn of(&self, tenant: &TenantName) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(tenant.clone()).or_default())
    }
}
