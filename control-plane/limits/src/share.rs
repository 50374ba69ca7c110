//! The rule for everything that tenants share: a tenant may hold at most nine tenths of what the others leave.
//!
//! The rule needs no configuration and no count of tenants. A tenant that takes all it can leaves a tenth, and tenants that
//! keep competing converge on equal shares. Callers count only live entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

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

/// Nine tenths, rounded down.
fn for_tenants(capacity: u64) -> u64 {
    capacity - capacity.div_ceil(10)
}

/// Whether the cluster has several tenants. Clones share the value, which starts as `false`.
#[derive(Clone, Debug, Default)]
pub struct Tenancy(Arc<AtomicBool>);

impl Tenancy {
    /// Creates a value that starts as `true`.
    pub fn shared() -> Tenancy {
        Tenancy(Arc::new(AtomicBool::new(true)))
    }

    /// Records the number of tenants.
    pub fn set_tenants(&self, tenants: usize) {
        self.0.store(tenants > 1, Ordering::Relaxed);
    }

    /// Whether the cluster has several tenants.
    #[inline]
    pub fn is_shared(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Whether a tenant that holds `held` of the `used` units of a pool may take `amount` more.
    #[inline]
    pub fn admits(&self, capacity: usize, used: usize, held: usize, amount: usize) -> bool {
        // Separate atomics may show a change in `held` before it is in `used`.
        let used = used.max(held) as u64;
        Pool { capacity: capacity as u64, used, is_shared: self.is_shared() }
            .admits(held as u64, amount as u64)
    }
}
