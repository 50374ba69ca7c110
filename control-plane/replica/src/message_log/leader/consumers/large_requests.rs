//! Limits the concurrent requests whose single message is larger than a batch.

use std::sync::Arc;

use revoq_credentials::TenantName;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

use crate::locks::TenantLocks;

/// The concurrent requests with a message that is larger than a batch. Each tenant may have one.
const LARGE_REQUESTS_MAX: usize = 4; // limit: webhooks

pub(super) struct LargeRequests {
    cluster: Arc<Semaphore>,
    /// One request per tenant, so that the stalled receivers of one tenant do not block the others.
    tenants: TenantLocks,
}

/// The permits of the tenant and of the cluster.
pub(super) type LargeRequestPermit = (OwnedMutexGuard<()>, OwnedSemaphorePermit);

impl LargeRequests {
    pub(super) fn new() -> LargeRequests {
        LargeRequests {
            cluster: Arc::new(Semaphore::new(LARGE_REQUESTS_MAX)),
            tenants: TenantLocks::default(),
        }
    }

    pub(super) fn try_acquire(&self, tenant: &TenantName) -> Option<LargeRequestPermit> {
        let own = self.tenants.of(tenant).try_lock_owned().ok()?;
        Some((own, Arc::clone(&self.cluster).try_acquire_owned().ok()?))
    }

    pub(super) async fn acquire(&self, tenant: &TenantName) -> LargeRequestPermit {
        let own = self.tenants.of(tenant).lock_owned().await;
        (own, Arc::clone(&self.cluster).acquire_owned().await.expect("never closed"))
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
