use std::collections::HashMap;

use ahash::RandomState;
use revoq_mqtt::TopicFilter;

use super::groups::SharedGroupMemberCounts;
use super::notice::{InterestNotice, QosClasses};
use super::shape::FilterKey;
use crate::hash::{HashSeeds, shrink_if_sparse};
use crate::strategy::stable_hash;

/// The subscriptions of this broker node's clients.
///
/// Filters are reference-counted, so peers are notified only when a filter gains its first subscriber or
/// loses its last subscriber.
pub struct OwnInterest {
    filters: HashMap<FilterKey, QosCounts, RandomState>,
    /// Member counts, keyed by group id and inner filter: members that accept every QoS, and members that
    /// accept only QoS 0.
    groups: HashMap<(u64, FilterKey), [u32; 2], RandomState>,
    checksum: u64,
}

/// Reference counts for the two QoS classes: QoS 0, and QoS 1 and 2.
#[derive(Clone, Copy, Default)]
pub(crate) struct QosCounts([u32; 2]);

impl QosCounts {
    /// Updates the counts for one subscriber that changes from `was` to `wants`.
    pub(crate) fn change(&mut self, was: QosClasses, wants: QosClasses) {
        for ((count, was), wants) in self.0.iter_mut().zip(was.by_class()).zip(wants.by_class()) {
            *count = count.saturating_add(wants.into()).saturating_sub(was.into());
        }
    }

    /// Returns the classes that have at least one subscriber.
    pub(crate) fn wants(self) -> QosClasses {
        self.0.map(|count| count > 0).into()
    }
}

impl OwnInterest {
    /// Creates an empty interest.
    #[must_use]
    pub fn new(keys: HashSeeds) -> OwnInterest {
        let filters = HashMap::with_hasher(keys.hasher());
        let groups = HashMap::with_hasher(keys.hasher());
        OwnInterest { filters, groups, checksum: 0 }
    }

    /// Records a subscription that needs the QoS classes `wants` from other nodes. Returns the notice to send
    /// to peers, if any.
    ///
    /// `tenant` is the [`stable_hash`] of the tenant's name. For a shared subscription, this adds a member
    /// that accepts either every QoS or only QoS 0.
    pub fn add(&mut self, tenant: u64, filter: &TopicFilter, wants: QosClasses) -> Option<InterestNotice> {
        match filter.inner() {
            Some(inner) => {
                self.change_group(filter, FilterKey::new(tenant, &inner), wants, |members| members + 1)
            }
            None => self.change_filter(FilterKey::new(tenant, filter), QosClasses::NOTHING, wants),
        }
    }

    /// Undoes one [`OwnInterest::add`] with the same arguments. Returns the notice to send to peers, if any.
    pub fn remove(&mut self, tenant: u64, filter: &TopicFilter, wants: QosClasses) -> Option<InterestNotice> {
        match filter.inner() {
            Some(inner) => self.change_group(filter, FilterKey::new(tenant, &inner), wants, |members| {
                members.saturating_sub(1)
            }),
            None => self.change_filter(FilterKey::new(tenant, filter), wants, QosClasses::NOTHING),
        }
    }

    /// Returns a snapshot of the whole interest as notices, for a peer that starts from nothing.
    pub fn snapshot(&self) -> impl Iterator<Item = InterestNotice> {
        let filters = self.filters.iter().map(|(key, counts)| InterestNotice::Filter {
            key: *key,
            was: QosClasses::NOTHING,
            wants: counts.wants(),
        });
        let groups = self.groups.iter().map(|((group, key), members)| InterestNotice::Group {
            key: *key,
            group: *group,
            was: 0,
            members: encode_members(*members),
        });
        filters.chain(groups)
    }

    /// Returns the checksum of the announced interest. A peer that has applied all notices computes the same
    /// value in [`PeerInterest::checksum`](super::PeerInterest::checksum).
    #[must_use]
    pub fn checksum(&self) -> u64 {
        self.checksum
    }

    /// Returns the QoS classes that the subscribers of one non-shared filter need.
    #[must_use]
    pub fn wants(&self, key: FilterKey) -> QosClasses {
        self.filters.get(&key).map_or(QosClasses::NOTHING, |counts| counts.wants())
    }

    /// Records that one subscriber of a non-shared filter needs `wants` instead of `was`. Returns the notice to
    /// send to peers, if any.
    pub fn change_filter(
        &mut self,
        key: FilterKey,
        was: QosClasses,
        wants: QosClasses,
    ) -> Option<InterestNotice> {
        let counts = self.filters.entry(key).or_default();
        let before = counts.wants();
        counts.change(was, wants);
        let after = counts.wants();
        if after == QosClasses::NOTHING {
            self.filters.remove(&key);
            shrink_if_sparse(&mut self.filters);
        }
        (before != after)
            .then(|| self.add_to_checksum(InterestNotice::Filter { key, was: before, wants: after }))
    }

    fn change_group(
        &mut self,
        filter: &TopicFilter,
        key: FilterKey,
        wants: QosClasses,
        change: impl FnOnce(u32) -> u32,
    ) -> Option<InterestNotice> {
        let group = stable_hash(filter.as_bytes());
        let members = self.groups.entry((group, key)).or_default();
        let was = encode_members(*members);
        let count = &mut members[usize::from(!wants.qos_1_2)];
        *count = change(*count);
        let members = encode_members(*members);
        if members == 0 {
            self.groups.remove(&(group, key));
            shrink_if_sparse(&mut self.groups);
        }
        (was != members).then(|| self.add_to_checksum(InterestNotice::Group { key, group, was, members }))
    }

    fn add_to_checksum(&mut self, notice: InterestNotice) -> InterestNotice {
        self.checksum = self.checksum.wrapping_add(notice.checksum_delta());
        notice
    }
}

fn encode_members([all, qos_0]: [u32; 2]) -> u32 {
    let saturate = |count: u32| u16::try_from(count).unwrap_or(u16::MAX);
    SharedGroupMemberCounts { all: saturate(all), qos_0: saturate(qos_0) }.into()
}
