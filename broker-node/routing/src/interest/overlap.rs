//! Bounds the number of groups that one message can match.

use std::collections::HashMap;

use ahash::RandomState;

use super::shape::{FilterKey, FilterShape};
use crate::hash::{HashSeeds, shrink_if_sparse};

/// The number of a tenant's shared subscriptions that can match one topic, across the cluster. For each shape of filter, the
/// filter with the most groups counts. At the limit, a filter that has a group gets a further one only if another filter of its
/// shape has more. At twice the limit, no new group is accepted. A refusal is 0x97, and counts as `groups_per_topic`.
pub const GROUPS_PER_TOPIC_MAX: usize = 256; // limit: client-input

/// For each tenant, the sum over its shapes of the most groups that have one filter.
///
/// A topic matches at most one filter of each shape, so it cannot match more groups than that.
pub(super) struct GroupOverlap {
    /// The number of filters of a shape that have at least this many groups. No value is zero, so the number of entries
    /// is the sum.
    tenants: HashMap<u64, HashMap<(FilterShape, usize), usize>, RandomState>,
}

/// The groups that one request has created, but that are not announced yet.
#[derive(Default)]
pub struct NewGroups {
    filters: Vec<FilterKey>,
    /// How much they add to the sum.
    overlap: usize,
}

impl GroupOverlap {
    pub(super) fn new(keys: HashSeeds) -> GroupOverlap {
        GroupOverlap { tenants: HashMap::with_hasher(keys.hasher()) }
    }

    /// Whether a filter that has this many groups may get another, which is then added to `new`.
    pub(super) fn admits(&self, key: FilterKey, groups: usize, new: &mut NewGroups) -> bool {
        let groups = groups + new.filters.iter().filter(|earlier| **earlier == key).count();
        let filters = self.tenants.get(&key.tenant);
        let overlap = filters.map_or(0, HashMap::len) + new.overlap;
        let is_covered = filters.is_some_and(|filters| filters.contains_key(&(key.shape, groups + 1)));
        // Nodes decide concurrently, and filters beyond the limit on shapes match every topic, so the exceptions need a limit too.
        let limit = if groups == 0 || is_covered { 2 * GROUPS_PER_TOPIC_MAX } else { GROUPS_PER_TOPIC_MAX };
        if overlap < limit {
            new.filters.push(key);
            new.overlap += usize::from(!is_covered);
        }
        overlap < limit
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
