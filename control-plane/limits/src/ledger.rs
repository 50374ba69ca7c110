//! Counts how much of a pool each tenant holds.

use std::collections::HashMap;
use std::hash::Hash;

use crate::Tenancy;

/// The units of a pool that each holder has.
#[derive(Debug)]
pub struct Ledger<K> {
    /// No value is zero.
    held: HashMap<K, usize>,
    used: usize,
}

impl<K> Default for Ledger<K> {
    fn default() -> Ledger<K> {
        Ledger { held: HashMap::new(), used: 0 }
    }
}

impl<K: Eq + Hash> Ledger<K> {
    /// Counts `amount` more, regardless of the rule.
    pub fn add(&mut self, holder: K, amount: usize) {
        if amount > 0 {
            *self.held.entry(holder).or_default() += amount;
            self.used += amount;
        }
    }

    /// Reverts an [`add`](Ledger::add).
    pub fn remove(&mut self, holder: &K, amount: usize) {
        let Some(held) = self.held.get_mut(holder) else { return };
        *held -= amount;
        self.used -= amount;
        if *held == 0 {
            self.held.remove(holder);
        }
    }

    /// The amount that one holder has.
    pub fn of(&self, holder: &K) -> usize {
        self.held.get(holder).copied().unwrap_or(0)
    }

    /// The amount that all holders have.
    pub fn used(&self) -> usize {
        self.used
    }

    /// Whether a holder has less than the average of those that have anything.
    pub fn is_below_average(&self, holder: &K) -> bool {
        self.of(holder) * self.held.len() < self.used
    }

    /// Whether a tenant may take `amount` more of a pool with this capacity.
    pub fn admits(&self, tenancy: &Tenancy, capacity: usize, holder: &K, amount: usize) -> bool {
        tenancy.admits(capacity, self.used, self.of(holder), amount)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn competing_tenants_converge_on_equal_shares() {
        let mut ledger = Ledger::default();
        for _ in 0..1_000 {
            for tenant in 0..3 {
                ledger.remove(&tenant, 1);
                while ledger.admits(&Tenancy::shared(), 1_000, &tenant, 1) {
                    ledger.add(tenant, 1);
                }
            }
        }
        let shares = [0, 1, 2].map(|tenant| ledger.of(&tenant));
        assert!(shares.iter().all(|share| (310..=330).contains(share)), "{shares:?}");
        assert!(ledger.used() < 1_000);
    }
}
