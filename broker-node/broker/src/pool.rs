//! The forms in which tenants share a resource of this node, by [the rule](revoq_limits::Pool).
//!
//! [`TenantPool`] hands out permits, at once or after a wait. State that already has a lock of its own keeps
//! [`Holdings`] under that lock instead, and state that belongs to one tenant keeps a [`TenantAccount`].

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

pub(crate) use revoq_limits::Tenancy;
use revoq_limits::{FairSemaphore, Ledger, Permit};
use revoq_overload::Share;

pub(crate) type Holdings = Ledger<Share>;
pub(crate) type TenantPool = FairSemaphore<Share>;
pub(crate) type PoolPermit = Permit<Share>;

/// A pool that takes no lock, so that concurrent requests may exceed it by one request each.
#[derive(Clone)]
pub(crate) struct AtomicPool {
    capacity: usize,
    used: Arc<AtomicUsize>,
    tenancy: Tenancy,
}

/// One tenant's part of an [`AtomicPool`].
pub(crate) struct TenantAccount {
    pool: AtomicPool,
    held: AtomicUsize,
}

impl AtomicPool {
    pub(crate) fn new(capacity: usize, tenancy: Tenancy) -> AtomicPool {
        AtomicPool { capacity, used: Arc::default(), tenancy }
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Opens the account of a further tenant.
    pub(crate) fn account(&self) -> TenantAccount {
        TenantAccount { pool: self.clone(), held: AtomicUsize::new(0) }
    }
}

impl TenantAccount {
    pub(crate) fn capacity(&self) -> usize {
        self.pool.capacity
    }

    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.pool.tenancy.is_shared()
    }

    /// Whether the tenant may take `amount`, after `ahead` units that are not counted yet.
    pub(crate) fn admits(&self, ahead: usize, amount: usize) -> bool {
        let held = self.held() + ahead;
        self.pool.tenancy.admits(self.pool.capacity, self.pool.used() + ahead, held, amount)
    }

    /// Counts an entry whose size has changed, regardless of the rule.
    pub(crate) fn resize(&self, before: usize, after: usize) {
        for count in [&self.held, &*self.pool.used] {
            count.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Like [`TenantAccount::resize`], but returns `false` and changes nothing if the entry may not grow.
    pub(crate) fn try_resize(&self, before: usize, after: usize) -> bool {
        let fits = after <= before || self.admits(0, after - before);
        if fits {
            self.resize(before, after);
        }
        fits
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Takes all that one tenant may have, in requests of `amount`.
    fn exhaust(pool: &TenantPool, share: Share, amount: usize) -> Vec<PoolPermit> {
        std::iter::from_fn(|| pool.acquire(share, amount).now_or_never()).collect()
    }

    /// Exhausts a pool as one tenant, and then uses it as another.
    pub(crate) fn assert_shared(pool: &TenantPool, amount: usize) {
        let _held = exhaust(pool, Share::of("a"), amount);
        let mut waiting = pool.acquire(Share::of("a"), amount).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        assert!(pool.acquire(Share::of("b"), amount).now_or_never().is_some());
    }
}
