//! The memory of a node's subscriptions, which tenants share.

use revoq_mqtt::TopicFilter;

use super::TenantRouter;
use crate::mesh::ANNOUNCED_MAX;
use crate::pool::{AtomicPool, Tenancy};

/// The most of a node's memory, or of its cgroup's limit, that subscriptions may use, in percent. A further
/// subscription gets 0x97, and a persistent session that does not fit gets 0x89 and keeps its subscriptions.
const MEMORY_PERCENT_MAX: usize = 50; // limit: client-input
/// The entries of a subscription in the session, the router and the mesh.
const ENTRY_BYTES: usize = 256;
/// The session, the connection and the router each have the text of the filter.
const FILTER_COPIES: usize = 3;
/// A node of the trie that holds the filters with wildcards.
const LEVEL_BYTES: usize = 96;
/// The group of a shared subscription, which the other nodes store too.
const GROUP_BYTES: usize = 4096;

pub(super) fn pool(memory: usize, tenancy: Tenancy) -> AtomicPool {
    AtomicPool::new(memory / 100 * MEMORY_PERCENT_MAX, tenancy)
}

impl TenantRouter {
    /// Counts the memory of new subscriptions. If they do not all fit, counts the refusal and returns `false`.
    pub(crate) fn reserve_subscriptions<'a>(&self, filters: impl Iterator<Item = &'a TopicFilter>) -> bool {
        let fits = self.subscription_bytes.try_resize(0, self.weigh(filters));
        if !fits {
            self.metrics().limits.subscriptions.inc();
        }
        fits
    }

    /// Reverts [`TenantRouter::reserve_subscriptions`].
    pub(crate) fn release_subscriptions<'a>(&self, filters: impl Iterator<Item = &'a TopicFilter>) {
        self.subscription_bytes.resize(self.weigh(filters), 0);
    }

    fn weigh<'a>(&self, filters: impl Iterator<Item = &'a TopicFilter>) -> usize {
        let capacity = self.subscription_bytes.capacity();
        filters.map(|filter| weight(filter, capacity)).sum()
    }
}

/// Estimates the memory of a subscription in bytes. A shared one weighs enough that a full pool has no more of them
/// than the other nodes accept.
fn weight(filter: &TopicFilter, capacity: usize) -> usize {
    let levels = if filter.has_wildcard() { filter.levels().count() } else { 0 };
    let group = if filter.is_shared() { GROUP_BYTES.max(capacity.div_ceil(ANNOUNCED_MAX)) } else { 0 };
    ENTRY_BYTES + FILTER_COPIES * filter.as_bytes().len() + LEVEL_BYTES * levels + group
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shared_subscriptions_that_fit_in_memory_can_all_be_announced() {
        let filter = "$share/g/t".parse().expect("a filter");
        for capacity in [1 << 29, 1 << 40] {
            assert!(capacity / weight(&filter, capacity) <= ANNOUNCED_MAX);
        }
    }
}
