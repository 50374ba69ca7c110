//! Divides a replica's concurrent requests or streams among tenants, by the rule of [`revoq_credentials::share`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use revoq_credentials::TenantName;
use revoq_credentials::share::Pool;
use tokio::sync::oneshot;

use crate::locks::TenantLocks;

/// A pool whose holders are tenants, and `None` for cluster administrators. Clones share it.
///
/// Even a cluster's only tenant gets just its share, because the last tenth of a small pool is no slot at all.
#[derive(Clone)]
pub struct SharedSlots(Arc<Slots>);

struct Slots {
    capacity: u64,
    state: Mutex<SlotsState>,
    /// Only one request of each tenant is in [`SlotsState::waiting`], so that tenants take turns.
    turns: TenantLocks,
}

#[derive(Default)]
struct SlotsState {
    held: BTreeMap<Option<TenantName>, u64>,
    /// Released slots are handed to these requests in order, so that their previous holder cannot take them again first.
    waiting: VecDeque<(Option<TenantName>, oneshot::Sender<Slot>)>,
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
            state: Mutex::default(),
            turns: TenantLocks::default(),
        }))
    }

    /// Returns `None` if the pool is full, or the holder would exceed its share.
    pub fn try_take(&self, holder: Option<&TenantName>, amount: usize) -> Option<Slot> {
        self.0.try_take(&mut self.0.state.lock(), holder, amount as u64)
    }

    /// Takes one slot. If it must wait for that, it first calls `on_wait`.
    pub async fn take(&self, holder: Option<&TenantName>, on_wait: impl FnOnce()) -> Slot {
        let turn = holder.map_or_default(|tenant| self.0.turns.of(tenant));
        if let Some(slot) = turn.try_lock().ok().and_then(|_first| self.try_take(holder, 1)) {
            return slot;
        }
        on_wait();
        let _first = turn.lock().await;
        let (sender, granted) = oneshot::channel();
        self.0.state.lock().waiting.push_back((holder.cloned(), sender));
        self.0.grant(self.0.state.lock());
        granted.await.expect("a request waits until it is granted or abandoned")
    }
}

impl Slots {
    fn try_take(
        self: &Arc<Slots>,
        SlotsState { held, .. }: &mut SlotsState,
        holder: Option<&TenantName>,
        amount: u64,
    ) -> Option<Slot> {
        let pool = Pool { capacity: self.capacity, used: held.values().sum(), is_shared: true };
        let held_by = |holder: Option<&TenantName>| held.get(&holder.cloned()).copied().unwrap_or(0);
        if !pool.admits_beside_cluster(holder.map(|_| held_by(holder)), held_by(None), amount) {
            return None;
        }
        *held.entry(holder.cloned()).or_default() += amount;
        Some(Slot { slots: Arc::clone(self), holder: holder.cloned(), amount })
    }

    /// Serves the waiting requests that the rule admits.
    fn grant(self: &Arc<Slots>, mut state: MutexGuard<'_, SlotsState>) {
        let mut grants = Vec::new();
        let waiting = std::mem::take(&mut state.waiting);
        for (holder, sender) in waiting.into_iter().filter(|(_, sender)| !sender.is_closed()) {
            match self.try_take(&mut state, holder.as_ref(), 1) {
                Some(slot) => grants.push((sender, slot)),
                None => state.waiting.push_back((holder, sender)),
            }
        }
        // A slot that cannot be delivered takes the lock when it is dropped.
        drop(state);
        grants.into_iter().for_each(|(sender, slot)| drop(sender.send(slot)));
    }
}

impl Slot {
    pub fn holder(&self) -> Option<&TenantName> {
        self.holder.as_ref()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.slots.state.lock();
        let left = state.held.remove(&self.holder).unwrap_or(0).saturating_sub(self.amount);
        if left > 0 {
            state.held.insert(self.holder.take(), left);
        }
        self.slots.grant(state);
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
            assert!(slots.0.state.lock().held.is_empty());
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

    #[tokio::test]
    async fn a_released_slot_goes_to_the_tenant_that_has_waited_longest() {
        let slots = SharedSlots::new(1);
        let [busy, quiet] = ["busy", "quiet"].map(|name| name.parse::<TenantName>().ok());
        let first = slots.take(busy.as_ref(), || ()).await;
        assert!(slots.take(None, || ()).now_or_never().is_none(), "this request is abandoned");
        let mut waiting = Box::pin(slots.take(quiet.as_ref(), || ()));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(first);
        assert!(slots.take(busy.as_ref(), || ()).now_or_never().is_none());
        assert!(waiting.now_or_never().is_some());
    }
}
