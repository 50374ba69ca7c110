//! Divides a replica's concurrent requests or streams among tenants, by the rule of [`revoq_credentials::share`].

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use revoq_credentials::TenantName;
use revoq_credentials::share::Pool;
use tokio::sync::Notify;

use crate::locks::TenantLocks;

/// A pool whose holders are tenants, and `None` for cluster administrators. Clones share it.
///
/// Even a cluster's only tenant gets just its share, because the last tenth of a small pool is no slot at all.
#[derive(Clone)]
pub struct SharedSlots(Arc<Slots>);

struct Slots {
    capacity: u64,
    held: Mutex<BTreeMap<Option<TenantName>, u64>>,
    /// Only one request of each tenant waits for `released`, so that tenants take turns.
    turns: TenantLocks,
    released: Notify,
}

/// A part of a pool, which is returned when this is dropped.
pub struct Slot {
    slots: Arc<Slots>,
    holder: Option<TenantName>,
    amount: u64,
}

impl SharedSlots {
    pub fn new(capacity: usize) -> SharedSlots {
        SharedSlots(Arc::new(Slots {
            capacity: capacity as u64,
            held: Mutex::default(),
            turns: TenantLocks::default(),
            released: Notify::new(),
        }))
    }

    /// Returns `None` if the pool is full, or the holder would exceed its share.
    pub fn try_take(&self, holder: Option<&TenantName>, amount: usize) -> Option<Slot> {
        let amount = amount as u64;
        let mut held = self.0.held.lock();
        let pool = Pool { capacity: self.0.capacity, used: held.values().sum(), is_shared: true };
        let held_by = |holder: Option<&TenantName>| held.get(&holder.cloned()).copied().unwrap_or(0);
        if !pool.admits_beside_cluster(holder.map(|_| held_by(holder)), held_by(None), amount) {
            return None;
        }
        *held.entry(holder.cloned()).or_default() += amount;
        Some(Slot { slots: Arc::clone(&self.0), holder: holder.cloned(), amount })
    }

    /// Takes one slot. If it must wait for that, it first calls `on_wait`.
    pub async fn take(&self, holder: Option<&TenantName>, on_wait: impl FnOnce()) -> Slot {
        let turn = holder.map_or_default(|tenant| self.0.turns.of(tenant));
        if let Some(slot) = turn.try_lock().ok().and_then(|_first| self.try_take(holder, 1)) {
            return slot;
        }
        on_wait();
        let _first = turn.lock().await;
        loop {
            let released = self.0.released.notified();
            if let Some(slot) = self.try_take(holder, 1) {
                return slot;
            }
            released.await;
        }
    }
}

impl Slot {
    pub fn holder(&self) -> Option<&TenantName> {
        self.holder.as_ref()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut held = self.slots.held.lock();
        let left = held.remove(&self.holder).unwrap_or(0).saturating_sub(self.amount);
        if left > 0 {
            held.insert(self.holder.take(), left);
        }
        drop(held);
        self.slots.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_tenant_leaves_slots_for_others_and_for_the_cluster() {
        for (capacity, expected) in [(2, [1, 1, 0]), (32, [26, 2, 4]), (1_000, [810, 81, 109])] {
            let slots = SharedSlots::new(capacity);
            let fill = |holder: &str| {
                Vec::from_iter(std::iter::from_fn(|| slots.try_take(holder.parse().ok().as_ref(), 1)))
            };
            assert_eq!(["a", "b", ""].map(fill).map(|held| held.len()), expected);
            assert!(slots.0.held.lock().is_empty());
        }
    }

    #[tokio::test]
    async fn a_tenant_does_not_wait_behind_the_requests_of_another() {
        let slots = SharedSlots::new(2);
        let [busy, quiet] = ["busy", "quiet"].map(|name| name.parse::<TenantName>().ok());
        let first = slots.take(busy.as_ref(), || panic!("a slot is free")).await;
        let mut second = Box::pin(slots.take(busy.as_ref(), || ()));
        assert!(second.as_mut().now_or_never().is_none());
        let _other = slots.take(quiet.as_ref(), || panic!("a slot is kept")).await;
        drop(first);
        second.await;
    }
}
