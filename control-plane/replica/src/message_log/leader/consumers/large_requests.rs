//! Limits the concurrent requests whose single message is larger than a batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use revoq_credentials::TenantName;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const PER_CLUSTER_MAX: usize = 4;
/// Less than the cluster's limit, so that the stalled receivers of one tenant do not block the others.
const PER_TENANT_MAX: usize = 1;

pub(super) struct LargeRequests {
    cluster: Arc<Semaphore>,
    tenants: Mutex<BTreeMap<TenantName, Arc<Semaphore>>>,
}

/// The permits of the tenant and of the cluster.
pub(super) type LargeRequestPermit = [OwnedSemaphorePermit; 2];

impl LargeRequests {
    pub(super) fn new() -> LargeRequests {
        LargeRequests { cluster: Arc::new(Semaphore::new(PER_CLUSTER_MAX)), tenants: Mutex::default() }
    }

    pub(super) fn try_acquire(&self, tenant: &TenantName) -> Option<LargeRequestPermit> {
        let own = self.of_tenant(tenant).try_acquire_owned().ok()?;
        Some([own, Arc::clone(&self.cluster).try_acquire_owned().ok()?])
    }

    pub(super) async fn acquire(&self, tenant: &TenantName) -> LargeRequestPermit {
        let own = self.of_tenant(tenant).acquire_owned().await;
        [own, Arc::clone(&self.cluster).acquire_owned().await].map(|permit| permit.expect("never closed"))
    }

    fn of_tenant(&self, tenant: &TenantName) -> Arc<Semaphore> {
        let mut tenants = self.tenants.lock();
        tenants.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        Arc::clone(tenants.entry(tenant.clone()).or_insert_with(|| Arc::new(Semaphore::new(PER_TENANT_MAX))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tenant_cannot_take_every_permit() {
        let requests = LargeRequests::new();
        let acquire = |tenant: &str| requests.try_acquire(&tenant.parse().expect("a name"));
        let permits = ["a", "a", "b", "c", "d", "e"].map(acquire);
        assert_eq!(permits.each_ref().map(Option::is_some), [true, false, true, true, true, false]);
        drop(permits);
        assert!(acquire("e").is_some());
    }
}
