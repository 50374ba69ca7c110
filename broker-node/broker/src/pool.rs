//! Drivers of [the rule](revoq_credentials::share) by which tenants share a resource of this node.
//!
//! [`TenantPool`] hands out permits, at once or after a wait. State that already has a lock of its own keeps
//! [`Holdings`] under that lock instead, and state that belongs to one tenant keeps a [`TenantAccount`].

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use revoq_credentials::share::Pool;
use revoq_overload::Share;
use tokio::sync::oneshot;

/// Whether the cluster has several tenants. Clones share the value, which starts as `false`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tenancy(Arc<AtomicBool>);

impl Tenancy {
    /// Creates a value that starts as `true`.
    pub(crate) fn shared() -> Tenancy {
        Tenancy(Arc::new(AtomicBool::new(true)))
    }

    pub(crate) fn set_tenants(&self, tenants: usize) {
        self.0.store(tenants > 1, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn is_shared(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Whether a tenant that holds `held` of the `used` units of a pool may take `amount` more.
    #[inline]
    pub(crate) fn admits(&self, capacity: usize, used: usize, held: usize, amount: usize) -> bool {
        // Separate atomics may show a change in `held` before it is in `used`.
        let used = used.max(held) as u64;
        Pool { capacity: capacity as u64, used, is_shared: self.is_shared() }
            .admits(held as u64, amount as u64)
    }
}

/// The units of a pool that each tenant holds.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    /// No value is zero.
    held: HashMap<Share, usize>,
    used: usize,
}

impl Holdings {
    pub(crate) fn add(&mut self, share: Share, amount: usize) {
        if amount > 0 {
            *self.held.entry(share).or_default() += amount;
            self.used += amount;
        }
    }

    /// Reverts an [`add`](Holdings::add).
    pub(crate) fn remove(&mut self, share: Share, amount: usize) {
        let Some(held) = self.held.get_mut(&share) else { return };
        *held -= amount;
        self.used -= amount;
        if *held == 0 {
            self.held.remove(&share);
        }
    }

    pub(crate) fn of(&self, share: Share) -> usize {
        self.held.get(&share).copied().unwrap_or(0)
    }

    pub(crate) fn used(&self) -> usize {
        self.used
    }

    /// Whether a tenant holds less than the average of the tenants that hold anything.
    pub(crate) fn is_below_average(&self, share: Share) -> bool {
        self.of(share) * self.held.len() < self.used
    }

    /// Whether a tenant may take `amount` more of a pool with this capacity.
    pub(crate) fn admits(&self, tenancy: &Tenancy, capacity: usize, share: Share, amount: usize) -> bool {
        tenancy.admits(capacity, self.used, self.of(share), amount)
    }
}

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

/// A semaphore that no tenant can exhaust for the others. Clones share the permits.
///
/// Waiting tenants take turns, and each tenant's requests are served in order.
#[derive(Clone, Debug)]
pub(crate) struct TenantPool(Arc<SharedPool>);

#[derive(Debug)]
struct SharedPool {
    capacity: usize,
    tenancy: Tenancy,
    state: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    holdings: Holdings,
    /// The tenants with waiting requests, in the order of their turns.
    waiting: VecDeque<(Share, VecDeque<Waiter>)>,
}

#[derive(Debug)]
struct Waiter {
    amount: usize,
    granted: oneshot::Sender<PoolPermit>,
}

/// Units of a [`TenantPool`], which are returned on drop.
#[derive(Debug)]
pub(crate) struct PoolPermit {
    pool: TenantPool,
    share: Share,
    amount: usize,
}

impl TenantPool {
    pub(crate) fn new(capacity: usize, tenancy: Tenancy) -> TenantPool {
        TenantPool(Arc::new(SharedPool { capacity, tenancy, state: Mutex::default() }))
    }

    /// Takes `amount` units if the tenant may have them, regardless of any waiting requests.
    pub(crate) fn try_acquire(&self, share: Share, amount: usize) -> Option<PoolPermit> {
        self.take(&mut self.0.state.lock().holdings, share, amount)
    }

    /// Whether a request would have to wait, unless something is released first.
    pub(crate) fn is_exhausted_for(&self, share: Share, amount: usize) -> bool {
        !self.0.state.lock().holdings.admits(&self.0.tenancy, self.0.capacity, share, amount)
    }

    /// Waits for `amount` units, or for the whole pool if that is less. Dropping the future gives up its place.
    pub(crate) async fn acquire(&self, share: Share, amount: usize) -> PoolPermit {
        let (granted, permit) = oneshot::channel();
        self.enqueue(share, Waiter { amount: amount.min(self.0.capacity), granted });
        permit.await.expect("the pool keeps a waiter until it is granted or abandoned")
    }

    fn enqueue(&self, share: Share, waiter: Waiter) {
        let mut state = self.0.state.lock();
        if let Some((_, queue)) = state.waiting.iter_mut().find(|(waiting, _)| *waiting == share) {
            if queue.len() == queue.capacity() {
                // Abandoned requests must not accumulate while nothing is released.
                queue.retain(|waiter| !waiter.granted.is_closed());
                queue.reserve(queue.len());
            }
            queue.push_back(waiter);
        } else {
            state.waiting.push_back((share, VecDeque::from([waiter])));
        }
        self.grant(state);
    }

    fn take(&self, holdings: &mut Holdings, share: Share, amount: usize) -> Option<PoolPermit> {
        holdings.admits(&self.0.tenancy, self.0.capacity, share, amount).then(|| {
            holdings.add(share, amount);
            PoolPermit { pool: self.clone(), share, amount }
        })
    }

    /// Serves the waiting requests that the rule admits.
    fn grant(&self, mut state: MutexGuard<'_, PoolState>) {
        let PoolState { holdings, waiting } = &mut *state;
        let mut grants = Vec::new();
        let mut index = 0;
        while let Some((share, queue)) = waiting.get_mut(index) {
            while queue.pop_front_if(|waiter| waiter.granted.is_closed()).is_some() {}
            let Some(first) = queue.front() else {
                waiting.remove(index);
                continue;
            };
            if let Some(permit) = self.take(holdings, *share, first.amount) {
                grants.extend(queue.pop_front().map(|waiter| (waiter.granted, permit)));
                let served = waiting.remove(index);
                waiting.extend(served);
            } else if holdings.of(*share) == 0 {
                // The freed units are saved up for this request, or smaller ones could overtake it forever.
                break;
            } else {
                index += 1;
            }
        }
        // A permit that cannot be delivered takes the lock when it is dropped.
        drop(state);
        for (granted, permit) in grants {
            let _ = granted.send(permit);
        }
    }
}

impl Drop for PoolPermit {
    fn drop(&mut self) {
        let mut state = self.pool.0.state.lock();
        state.holdings.remove(self.share, self.amount);
        self.pool.grant(state);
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

    #[test]
    fn a_tenant_gets_nine_tenths_of_a_pool_unless_it_is_alone() {
        let tenancy = Tenancy::default();
        let pool = TenantPool::new(100, tenancy.clone());
        assert_eq!(exhaust(&pool, Share::of("a"), 1).len(), 100);
        tenancy.set_tenants(2);
        let held = ["a", "b", "c"].map(|tenant| exhaust(&pool, Share::of(tenant), 1));
        assert_eq!(held.each_ref().map(Vec::len), [90, 9, 1]);
        assert!(pool.try_acquire(Share::of("d"), 1).is_none());
        drop(held);
        let state = pool.0.state.lock();
        assert!(state.waiting.is_empty() && state.holdings.held.is_empty() && state.holdings.used == 0);
    }

    #[test]
    fn the_waiting_requests_of_a_tenant_do_not_delay_another() {
        let pool = TenantPool::new(10, Tenancy::shared());
        let mut held = exhaust(&pool, Share::of("a"), 1);
        let mut waiting = [(); 2].map(|()| pool.acquire(Share::of("a"), 1).boxed());
        assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));
        assert!(pool.acquire(Share::of("b"), 1).now_or_never().is_some());
        held.pop();
        let granted = waiting.each_mut().map(FutureExt::now_or_never);
        assert_eq!(granted.each_ref().map(Option::is_some), [true, false]);
    }

    #[test]
    fn small_requests_do_not_starve_a_large_one() {
        let pool = TenantPool::new(10, Tenancy::shared());
        let mut held = exhaust(&pool, Share::of("a"), 1);
        let mut large = pool.acquire(Share::of("b"), 1_000).boxed();
        while let Some(permit) = held.pop() {
            assert!((&mut large).now_or_never().is_none());
            drop(permit);
            assert!(pool.acquire(Share::of("a"), 1).now_or_never().is_none());
        }
        assert!(large.now_or_never().is_some());
    }

    #[test]
    fn abandoned_requests_do_not_accumulate() {
        let pool = TenantPool::new(1, Tenancy::default());
        let _held = exhaust(&pool, Share::of("a"), 1);
        let mut first = pool.acquire(Share::of("a"), 1).boxed();
        assert!((&mut first).now_or_never().is_none());
        assert!((0..1_000).all(|_| pool.acquire(Share::of("a"), 1).now_or_never().is_none()));
        assert!(pool.0.state.lock().waiting[0].1.len() < 10);
    }
}
