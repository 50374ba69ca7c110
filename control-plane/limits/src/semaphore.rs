//! A semaphore that no tenant can exhaust for the others.

use std::collections::VecDeque;
use std::hash::Hash;
use std::sync::Arc;

use futures_channel::oneshot;
use parking_lot::{Mutex, MutexGuard};

use crate::{Ledger, Pool, Tenancy};

/// Hands out the units of a [`Pool`]. Clones share them.
///
/// Waiting holders take turns, and each holder's requests are served in order.
#[derive(Clone, Debug)]
pub struct FairSemaphore<K: Clone + Eq + Hash>(Arc<Shared<K>>);

#[derive(Debug)]
struct Shared<K: Clone + Eq + Hash> {
    capacity: usize,
    tenancy: Tenancy,
    /// The holder that stands for cluster administrators, if they use the pool too.
    cluster: Option<K>,
    state: Mutex<State<K>>,
}

#[derive(Debug)]
struct State<K: Clone + Eq + Hash> {
    ledger: Ledger<K>,
    /// The holders with waiting requests, in the order of their turns.
    waiting: VecDeque<(K, VecDeque<Waiter<K>>)>,
}

#[derive(Debug)]
struct Waiter<K: Clone + Eq + Hash> {
    amount: usize,
    granted: oneshot::Sender<Permit<K>>,
}

/// Units of a [`FairSemaphore`], which are returned on drop.
#[derive(Debug)]
pub struct Permit<K: Clone + Eq + Hash> {
    semaphore: FairSemaphore<K>,
    holder: K,
    amount: usize,
}

impl<T: Clone + Eq + Hash> FairSemaphore<Option<T>> {
    /// Creates a pool for tenants and for cluster administrators, who are `None`. No tenant has such a pool to itself.
    pub fn beside_cluster(capacity: usize) -> FairSemaphore<Option<T>> {
        FairSemaphore::with(capacity, Tenancy::shared(), Some(None))
    }
}

impl<K: Clone + Eq + Hash> FairSemaphore<K> {
    /// Creates a pool that only tenants use.
    pub fn new(capacity: usize, tenancy: Tenancy) -> FairSemaphore<K> {
        FairSemaphore::with(capacity, tenancy, None)
    }

    fn with(capacity: usize, tenancy: Tenancy, cluster: Option<K>) -> FairSemaphore<K> {
        let state = Mutex::new(State { ledger: Ledger::default(), waiting: VecDeque::new() });
        FairSemaphore(Arc::new(Shared { capacity, tenancy, cluster, state }))
    }

    /// Takes `amount` units if the holder may have them, regardless of any waiting requests.
    pub fn try_acquire(&self, holder: K, amount: usize) -> Option<Permit<K>> {
        self.take(&mut self.0.state.lock().ledger, holder, amount)
    }

    /// Whether a request would have to wait, unless something is released first.
    pub fn is_exhausted_for(&self, holder: &K, amount: usize) -> bool {
        !self.admits(&self.0.state.lock().ledger, holder, amount)
    }

    /// Waits for `amount` units, or for the whole pool if that is less. Dropping the future gives up its place.
    pub async fn acquire(&self, holder: K, amount: usize) -> Permit<K> {
        self.acquire_noting_wait(holder, amount, || ()).await
    }

    /// Like [`acquire`](FairSemaphore::acquire), but calls `on_wait` before it waits.
    pub async fn acquire_noting_wait(&self, holder: K, amount: usize, on_wait: impl FnOnce()) -> Permit<K> {
        let (granted, mut permit) = oneshot::channel();
        self.enqueue(holder, Waiter { amount: amount.min(self.0.capacity), granted });
        if let Ok(Some(permit)) = permit.try_recv() {
            return permit;
        }
        on_wait();
        permit.await.expect("a waiter is kept until it is granted or abandoned")
    }

    fn enqueue(&self, holder: K, waiter: Waiter<K>) {
        let mut state = self.0.state.lock();
        if let Some((_, queue)) = state.waiting.iter_mut().find(|(waiting, _)| *waiting == holder) {
            if queue.len() == queue.capacity() {
                // Abandoned requests must not accumulate while nothing is released.
                queue.retain(|waiter| !waiter.granted.is_canceled());
                queue.reserve(queue.len());
            }
            queue.push_back(waiter);
        } else {
            state.waiting.push_back((holder, VecDeque::from([waiter])));
        }
        self.grant(state);
    }

    fn admits(&self, ledger: &Ledger<K>, holder: &K, amount: usize) -> bool {
        let Shared { capacity, tenancy, cluster, .. } = &*self.0;
        let Some(cluster) = cluster else { return ledger.admits(tenancy, *capacity, holder, amount) };
        let pool =
            Pool { capacity: *capacity as u64, used: ledger.used() as u64, is_shared: tenancy.is_shared() };
        let held = (holder != cluster).then(|| ledger.of(holder) as u64);
        pool.admits_beside_cluster(held, ledger.of(cluster) as u64, amount as u64)
    }

    fn take(&self, ledger: &mut Ledger<K>, holder: K, amount: usize) -> Option<Permit<K>> {
        self.admits(ledger, &holder, amount).then(|| {
            ledger.add(holder.clone(), amount);
            Permit { semaphore: self.clone(), holder, amount }
        })
    }

    /// Serves the waiting requests that the rule admits.
    fn grant(&self, mut state: MutexGuard<'_, State<K>>) {
        let State { ledger, waiting } = &mut *state;
        let mut grants = Vec::new();
        let mut index = 0;
        while let Some((holder, queue)) = waiting.get_mut(index) {
            while queue.pop_front_if(|waiter| waiter.granted.is_canceled()).is_some() {}
            let Some(first) = queue.front() else {
                waiting.remove(index);
                continue;
            };
            if let Some(permit) = self.take(ledger, holder.clone(), first.amount) {
                grants.extend(queue.pop_front().map(|waiter| (waiter.granted, permit)));
                let served = waiting.remove(index);
                waiting.extend(served);
            } else if ledger.of(holder) == 0 {
                // The freed units are saved up for this request, or smaller ones could overtake it forever. Only cluster
                // administrators may still pass, into the part that is kept for them.
                let mut later = waiting.iter().skip(index + 1);
                let Some(distance) = later.position(|(holder, _)| Some(holder) == self.0.cluster.as_ref())
                else {
                    break;
                };
                index += 1 + distance;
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

impl<K: Clone + Eq + Hash> Permit<K> {
    /// The holder for which the units were taken.
    pub fn holder(&self) -> &K {
        &self.holder
    }
}

impl<K: Clone + Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut state = self.semaphore.0.state.lock();
        state.ledger.remove(&self.holder, self.amount);
        self.semaphore.grant(state);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Takes all that one holder may have, in requests of `amount`.
    fn exhaust<K: Copy + Eq + Hash>(pool: &FairSemaphore<K>, holder: K, amount: usize) -> Vec<Permit<K>> {
        std::iter::from_fn(|| pool.acquire(holder, amount).now_or_never()).collect()
    }

    #[test]
    fn a_tenant_gets_nine_tenths_of_a_pool_unless_it_is_alone() {
        let tenancy = Tenancy::default();
        let pool = FairSemaphore::new(100, tenancy.clone());
        assert_eq!(exhaust(&pool, "a", 1).len(), 100);
        tenancy.set_tenants(2);
        let held = ["a", "b", "c"].map(|tenant| exhaust(&pool, tenant, 1));
        assert_eq!(held.each_ref().map(Vec::len), [90, 9, 1]);
        assert!(pool.try_acquire("d", 1).is_none());
        drop(held);
        let state = pool.0.state.lock();
        assert!(state.waiting.is_empty() && state.ledger.used() == 0);
    }

    #[test]
    fn the_waiting_requests_of_a_tenant_do_not_delay_another() {
        let pool = FairSemaphore::new(10, Tenancy::shared());
        let mut held = exhaust(&pool, "a", 1);
        let mut waiting = [(); 2].map(|()| pool.acquire("a", 1).boxed());
        assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));
        assert!(pool.acquire("b", 1).now_or_never().is_some());
        held.pop();
        let granted = waiting.each_mut().map(FutureExt::now_or_never);
        assert_eq!(granted.each_ref().map(Option::is_some), [true, false]);
    }

    #[test]
    fn small_requests_do_not_starve_a_large_one() {
        let pool = FairSemaphore::new(10, Tenancy::shared());
        let mut held = exhaust(&pool, "a", 1);
        let mut large = pool.acquire("b", 1_000).boxed();
        while let Some(permit) = held.pop() {
            assert!((&mut large).now_or_never().is_none());
            drop(permit);
            assert!(pool.acquire("a", 1).now_or_never().is_none());
        }
        assert!(large.now_or_never().is_some());
    }

    #[test]
    fn abandoned_requests_do_not_accumulate() {
        let pool = FairSemaphore::new(1, Tenancy::default());
        let _held = exhaust(&pool, "a", 1);
        let mut first = pool.acquire("a", 1).boxed();
        assert!((&mut first).now_or_never().is_none());
        assert!((0..1_000).all(|_| pool.acquire("a", 1).now_or_never().is_none()));
        assert!(pool.0.state.lock().waiting[0].1.len() < 10);
    }

    #[test]
    fn a_tenant_leaves_slots_for_others_and_for_the_cluster() {
        for (capacity, expected) in [(2, [1, 1, 0]), (32, [26, 2, 4]), (1_000, [810, 81, 109])] {
            let pool = FairSemaphore::beside_cluster(capacity);
            let held = [Some("a"), Some("b"), None].map(|holder| exhaust(&pool, holder, 1));
            assert_eq!(held.map(|held| held.len()), expected);
        }
    }

    #[test]
    fn a_waiting_tenant_does_not_delay_the_cluster() {
        let pool = FairSemaphore::beside_cluster(10);
        let _held = ["a", "b"].map(|tenant| exhaust(&pool, Some(tenant), 1));
        let mut has_waited = false;
        let mut waiting = pool.acquire_noting_wait(Some("c"), 1, || has_waited = true).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        assert!(pool.acquire_noting_wait(None, 1, || panic!("a unit is kept")).now_or_never().is_some());
        drop(waiting);
        assert!(has_waited);
    }

    #[test]
    fn a_released_unit_goes_to_the_tenant_that_has_waited_longest() {
        let pool = FairSemaphore::beside_cluster(1);
        let first = exhaust(&pool, Some("busy"), 1);
        let mut waiting = pool.acquire(Some("quiet"), 1).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        drop(first);
        assert!(pool.acquire(Some("busy"), 1).now_or_never().is_none());
        assert!(waiting.now_or_never().is_some());
    }
}
