//! The rule for everything that tenants share: a tenant may hold at most nine tenths of what the others leave.
//!
//! The rule needs no configuration and no count of tenants. A tenant that takes all it can leaves a tenth, and tenants that
//! keep competing converge on equal shares. Callers count only live entries.

use std::collections::BTreeMap;

/// The state of a shared pool, in any unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pool {
    /// The limit for all holders together.
    pub capacity: u64,
    /// The amount that all holders have.
    pub used: u64,
    /// `false` if the cluster has only one tenant, which may then use all of the pool.
    pub is_shared: bool,
}

impl Pool {
    /// Whether a tenant that has `held` of the used amount may take `amount` more.
    ///
    /// A tenant that holds nothing may take whatever fits, so that a small pool or a large entry excludes nobody.
    #[must_use]
    pub fn admits(self, held: u64, amount: u64) -> bool {
        let left_by_others = self.capacity.saturating_sub(self.used.saturating_sub(held));
        let limit = if self.is_shared && held > 0 { for_tenants(left_by_others) } else { left_by_others };
        held.saturating_add(amount) <= limit
    }

    /// Like [`Pool::admits`], for a pool in which cluster administrators have `of_cluster`. `held` is `None` if they ask.
    ///
    /// They may take whatever fits, and tenants leave them a tenth of the rest. That tenth is rounded down, so that two
    /// tenants fit in a pool of two.
    #[must_use]
    pub fn admits_beside_cluster(self, held: Option<u64>, of_cluster: u64, amount: u64) -> bool {
        let Some(held) = held else { return self.used.saturating_add(amount) <= self.capacity };
        let rest = self.capacity.saturating_sub(of_cluster);
        Pool { capacity: rest - rest / 10, used: self.used.saturating_sub(of_cluster), ..self }
            .admits(held, amount)
    }
}

/// Nine tenths, rounded down. It is also the part that all tenants together get of a pool that cluster administrators need.
#[must_use]
pub fn for_tenants(capacity: u64) -> u64 {
    capacity - capacity.div_ceil(10)
}

/// A pool that counts the amount of each holder.
#[derive(Debug, Clone)]
pub struct Ledger<K> {
    capacity: u64,
    used: u64,
    /// No amount is zero.
    held: BTreeMap<K, u64>,
}

impl<K: Ord + Clone> Ledger<K> {
    /// Creates an empty pool.
    pub fn new(capacity: u64) -> Ledger<K> {
        Ledger { capacity, used: 0, held: BTreeMap::new() }
    }

    /// Takes `amount` if [`Pool::admits`] it.
    #[must_use]
    pub fn try_take(&mut self, holder: &K, amount: u64, is_shared: bool) -> bool {
        let pool = Pool { capacity: self.capacity, used: self.used, is_shared };
        let is_admitted = pool.admits(self.held(holder), amount);
        if is_admitted && amount > 0 {
            self.used += amount;
            *self.held.entry(holder.clone()).or_default() += amount;
        }
        is_admitted
    }

    /// Returns an amount that the holder has taken.
    pub fn release(&mut self, holder: &K, amount: u64) {
        let Some(held) = self.held.get_mut(holder) else { return };
        let amount = amount.min(*held);
        *held -= amount;
        self.used -= amount;
        if *held == 0 {
            self.held.remove(holder);
        }
    }

    /// The amount that one holder has.
    pub fn held(&self, holder: &K) -> u64 {
        self.held.get(holder).copied().unwrap_or(0)
    }

    /// The amount that all holders have.
    pub fn used(&self) -> u64 {
        self.used
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(ledger: &mut Ledger<u8>, tenant: u8, is_shared: bool) -> u64 {
        while ledger.try_take(&tenant, 1, is_shared) {}
        ledger.held(&tenant)
    }

    #[test]
    fn each_tenant_leaves_a_tenth_of_what_it_found() {
        let mut ledger = Ledger::new(1_000);
        assert_eq!([0, 1, 2, 3, 4].map(|tenant| fill(&mut ledger, tenant, true)), [900, 90, 9, 1, 0]);
        assert_eq!(fill(&mut Ledger::new(2), 0, true), 1);
    }

    #[test]
    fn the_only_tenant_can_use_the_whole_pool() {
        assert_eq!(fill(&mut Ledger::new(1_000), 0, false), 1_000);
    }

    #[test]
    fn competing_tenants_converge_on_equal_shares() {
        let mut ledger = Ledger::new(1_000);
        for _ in 0..1_000 {
            for tenant in 0..3 {
                ledger.release(&tenant, 1);
                fill(&mut ledger, tenant, true);
            }
        }
        let shares = [0, 1, 2].map(|tenant| ledger.held(&tenant));
        assert!(shares.iter().all(|share| (310..=330).contains(share)), "{shares:?}");
        assert!(ledger.used() < 1_000);
    }
}
