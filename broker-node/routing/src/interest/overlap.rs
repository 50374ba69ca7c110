//! Bounds the number of groups that one message can match.

use std::collections::HashMap;

use ahash::RandomState;

use super::shape::FilterShape;
use crate::hash::{HashSeeds, shrink_if_sparse};

/// The most shared subscriptions of a tenant that may match one topic, across the cluster. For each shape of filter, the
/// filter with the most groups counts. At the limit, a new group gets 0x97, which counts as `groups_per_topic`.
/// Existing groups still accept members.
pub const GROUPS_PER_TOPIC_MAX: usize = 256; // limit: client-input

/// For each tenant, the sum over its shapes of the most groups that have one filter.
///
/// A topic matches at most one filter of each shape, so it cannot match more groups than that.
pub(super) struct GroupOverlap {
    /// The number of filters of a shape that have at least this many groups. No value is zero, so the number of entries
    /// is the sum.
    tenants: HashMap<u64, HashMap<(FilterShape, usize), usize>, RandomState>,
}

impl GroupOverlap {
    pub(super) fn new(keys: HashSeeds) -> GroupOverlap {
        GroupOverlap { tenants: HashMap::with_hasher(keys.hasher()) }
    }

    pub(super) fn of(&self, tenant: u64) -> usize {
        self.tenants.get(&tenant).map_or(0, HashMap::len)
    }

    /// Records that the number of groups with one filter has changed.
    pub(super) fn resize(&mut self, tenant: u64, shape: FilterShape, before: usize, after: usize) {
        if before == after {
            return;
        }
        let filters = self.tenants.entry(tenant).or_default();
        for groups in before..after {
            *filters.entry((shape, groups + 1)).or_default() += 1;
        }
        for groups in after..before {
            let key = (shape, groups + 1);
            if *filters.entry(key).and_modify(|filters| *filters -= 1).or_default() == 0 {
                filters.remove(&key);
            }
        }
        if filters.is_empty() {
            self.tenants.remove(&tenant);
            shrink_if_sparse(&mut self.tenants);
        }
    }
}
