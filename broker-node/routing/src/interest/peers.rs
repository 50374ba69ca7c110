use std::collections::HashMap;

use ahash::RandomState;
use revoq_mqtt::{QoS, Topic};

use super::groups::{GroupsById, SharedGroup, SharedGroupMemberCounts};
use super::index::{FilterIndex, IndexPass};
use super::notice::{InterestNotice, QosClasses, qos_class};
use super::overlap::{GroupOverlap, NewGroups};
use super::own::QosCounts;
use super::sets::{EMPTY, NodeSet, NodeSetPool};
use super::shape::{FilterKey, FilterShape};
use crate::hash::{HashSeeds, shrink_if_sparse};

/// The number of filters that are checked for garbage when a node's filters are removed.
const CLEANUP_PER_REMOVAL: isize = 32_768;
/// The number of further filters that are checked with each notice, so that cleanup outpaces growth.
const CLEANUP_PER_NOTICE: isize = 16;

/// The interest that the other broker nodes have announced.
///
/// The caller assigns each node an index, which it may reuse after [`PeerInterest::remove_node`]. When a link
/// is established, or when [`PeerInterest::checksum`] shows that notices were lost, the peer resyncs:
///
/// 1. Call [`begin_resync`](PeerInterest::begin_resync). The peer now receives every message.
/// 2. Call [`apply`](PeerInterest::apply) for each [`InterestNotice`] from
///    [`OwnInterest::snapshot`](super::OwnInterest::snapshot).
/// 3. Call [`complete_resync`](PeerInterest::complete_resync). The peer now receives only the messages that
///    it needs.
/// 4. Call [`apply`](PeerInterest::apply) for each later notice.
///
/// The local node also has an index. Apply its [group notices](InterestNotice::Group) like a peer's, so
/// that its members take part in owner selection. Do not apply the local node's other notices.
pub struct PeerInterest {
    /// For each filter, the id in `sets` of the nodes that need it.
    filters: FilterIndex<u32>,
    sets: NodeSetPool,
    groups: FilterIndex<GroupsById>,
    overlap: GroupOverlap,
    /// Nodes that receive every message of every tenant.
    receive_all: NodeSet,
    /// Indexed by node.
    peers: Vec<PeerInterestState>,
    /// Counts of the filters that exceed a limit, by tenant and node. `filters` holds their union under
    /// [`FilterShape::ANY`].
    overflow: HashMap<(u64, u8), QosCounts, RandomState>,
    announced_max: usize,
    cleanup: Option<FilterCleanup>,
}

/// Frees the filters that no node needs any more. Removing a node changes only the node sets, because no
/// message can be routed while the table is being changed.
#[derive(Default)]
struct FilterCleanup {
    pass: IndexPass,
    needs_another_pass: bool,
    /// The number of filters that may be checked now. A step checks a whole table, so it can be negative.
    budget: isize,
}

#[derive(Clone, Default)]
struct PeerInterestState {
    checksum: u64,
    filters: usize,
    groups: usize,
    /// The peer announced filters for more tenants than can be tracked, so it receives every message until
    /// its next resync.
    exceeds_tenant_limit: bool,
}

impl PeerInterest {
    /// Creates an empty interest. At most `announced_max` filters and `announced_max` groups are stored per
    /// node. Further filters are only counted.
    #[must_use]
    pub fn new(keys: HashSeeds, announced_max: usize) -> PeerInterest {
        PeerInterest {
            filters: FilterIndex::new(keys),
            sets: NodeSetPool::new(keys),
            groups: FilterIndex::new(keys),
            overlap: GroupOverlap::new(keys),
            receive_all: NodeSet::default(),
            peers: vec![PeerInterestState::default(); usize::from(u8::MAX) + 1],
            overflow: HashMap::with_hasher(keys.hasher()),
            announced_max,
            cleanup: None,
        }
    }

    /// Calls `each` once for every node that needs messages with this topic and QoS.
    ///
    /// `tenant` is the [`stable_hash`](crate::stable_hash) of the tenant's name.
    pub fn each_node(&self, tenant: u64, topic: &Topic, qos: QoS, each: impl FnMut(u8)) {
        let mut nodes = self.receive_all;
        self.filters.matches(tenant, topic, |set| nodes |= self.sets.nodes(*set)[qos_class(qos)]);
        nodes.for_each(each);
    }

    /// Calls `each` for every group that may match `topic`. False positives are possible, so the owner
    /// matches the topic again.
    pub fn each_group(&self, tenant: u64, topic: &Topic, mut each: impl FnMut(&SharedGroup)) {
        self.groups.matches(tenant, topic, |groups| groups.values().for_each(&mut each));
    }

    /// Returns the group with this [id](SharedGroup::id), if [`each_group`](PeerInterest::each_group) would report
    /// it. The other groups add nothing to the cost.
    #[must_use]
    pub fn matching_group(&self, tenant: u64, topic: &Topic, id: u64) -> Option<&SharedGroup> {
        let mut found = None;
        self.groups.matches(tenant, topic, |groups| found = groups.get(&id).or(found));
        found
    }

    /// Returns the QoS classes that `node` has announced for exactly this filter. It returns none for a filter that
    /// exceeded a limit, or that a resync has not reached yet.
    #[must_use]
    pub fn wants(&self, node: u8, key: FilterKey) -> QosClasses {
        self.filters.get(key).map_or(QosClasses::NOTHING, |set| self.sets.wants(*set, node))
    }

    /// Returns the group with this key and [id](SharedGroup::id).
    #[must_use]
    pub fn group(&self, key: FilterKey, id: u64) -> Option<&SharedGroup> {
        [key, FilterKey::any(key.tenant)].into_iter().find_map(|key| self.groups.get(key)?.get(&id))
    }

    /// Returns whether a client may join a group: if it exists, or fits within
    /// [`GROUPS_PER_TOPIC_MAX`](crate::GROUPS_PER_TOPIC_MAX).
    pub fn admits_member(&self, key: FilterKey, id: u64, new: &mut NewGroups) -> bool {
        self.group(key, id).is_some()
            || self.overlap.admits(key, self.groups.get(key).map_or(0, GroupsById::len), new)
    }

    /// Returns whether `node` is an owner of any group.
    #[must_use]
    pub fn has_groups(&self, node: u8) -> bool {
        self.peers[usize::from(node)].groups > 0
    }

    /// Returns the size of the tables of filters, in bytes.
    #[must_use]
    pub fn table_bytes(&self) -> usize {
        self.filters.bytes() + self.groups.bytes()
    }

    /// Returns the checksum of the interest announced by `node`, for comparison with its
    /// [`OwnInterest::checksum`](super::OwnInterest::checksum).
    #[must_use]
    pub fn checksum(&self, node: u8) -> u64 {
        self.peers[usize::from(node)].checksum
    }

    /// Starts a resync of `node`. Until [`complete_resync`](PeerInterest::complete_resync), the node receives
    /// every message and remains an owner of its groups.
    pub fn begin_resync(&mut self, node: u8) {
        self.remove_filters(node);
        if self.has_groups(node) {
            self.groups.retain(|_, _, groups| {
                groups.values_mut().for_each(|group| group.mark_stale(node));
                true
            });
        }
        let peer = &mut self.peers[usize::from(node)];
        *peer = PeerInterestState { groups: peer.groups, ..PeerInterestState::default() };
        self.receive_all.set(node, true);
    }

    /// Finishes a resync, and removes `node` from the groups that it did not announce again.
    pub fn complete_resync(&mut self, node: u8) {
        self.leave_groups(node, |group| group.is_stale(node));
        self.receive_all.set(node, self.peers[usize::from(node)].exceeds_tenant_limit);
    }

    /// Removes all state of `node`.
    pub fn remove_node(&mut self, node: u8) {
        self.remove_filters(node);
        self.leave_groups(node, |_| true);
        self.receive_all.set(node, false);
        self.peers[usize::from(node)] = PeerInterestState::default();
    }

    /// Applies a notice from `node`. Returns false if the notice exceeds a limit or withdraws a filter that
    /// exceeded a limit.
    ///
    /// A filter that exceeds a limit is treated as matching every topic of its tenant. If that limit is the
    /// number of tenants, the filter matches every topic of all tenants. A group that exceeds `announced_max`
    /// or the tenant limit is ignored, so its members on that node receive only messages published on that
    /// node.
    pub fn apply(&mut self, node: u8, notice: &InterestNotice) -> bool {
        self.clean_up(CLEANUP_PER_NOTICE);
        let peer = &mut self.peers[usize::from(node)];
        peer.checksum = peer.checksum.wrapping_add(notice.checksum_delta());
        match *notice {
            InterestNotice::Filter { key, was, wants } => self.apply_filter(node, key, was, wants),
            InterestNotice::Group { key, group, members, .. } => self.apply_group(node, key, group, members),
        }
    }

    fn apply_filter(&mut self, node: u8, key: FilterKey, was: QosClasses, wants: QosClasses) -> bool {
        let is_any = key.shape == FilterShape::ANY;
        let set = self.filters.get(key).filter(|_| !is_any);
        let is_stored = set.is_some_and(|set| self.sets.wants(*set, node) != QosClasses::NOTHING);
        // A filter that overflowed must stay in the overflow count. Otherwise withdrawing it would not
        // decrement that count.
        let is_new = was == QosClasses::NOTHING && wants != QosClasses::NOTHING && !is_any;
        let has_room = self.peers[usize::from(node)].filters < self.announced_max;
        if (is_stored || (is_new && has_room)) && self.set_wants(node, key, wants) {
            let filters = &mut self.peers[usize::from(node)].filters;
            *filters = *filters + usize::from(wants != QosClasses::NOTHING) - usize::from(is_stored);
            return true;
        }
        self.apply_overflow(node, key.tenant, was, wants)
    }

    /// Counts a filter that exceeds a limit. Always returns false, the result of [`PeerInterest::apply`] for
    /// such a filter.
    fn apply_overflow(&mut self, node: u8, tenant: u64, was: QosClasses, wants: QosClasses) -> bool {
        let counts = self.overflow.entry((tenant, node)).or_default();
        counts.change(was, wants);
        let all = counts.wants();
        let is_counted = self.set_wants(node, FilterKey::any(tenant), all);
        if !is_counted && all != QosClasses::NOTHING {
            self.peers[usize::from(node)].exceeds_tenant_limit = true;
            self.receive_all.set(node, true);
        }
        if !is_counted || all == QosClasses::NOTHING {
            self.overflow.remove(&(tenant, node));
            shrink_if_sparse(&mut self.overflow);
        }
        false
    }

    /// Returns false if a limit prevents storing the filter.
    fn set_wants(&mut self, node: u8, key: FilterKey, wants: QosClasses) -> bool {
        let Some(set) = self.filters.entry(key) else { return false };
        self.sets.change(set, node, wants);
        if *set == EMPTY {
            self.filters.remove(key);
        }
        true
    }

    fn apply_group(&mut self, node: u8, key: FilterKey, id: u64, members: u32) -> bool {
        let any = FilterKey::any(key.tenant);
        // All owners of a group must be stored under one key. Otherwise a message would be delivered once per
        // key.
        let existing = [key, any].into_iter().find_map(|key| Some((key, self.groups.get(key)?.get(&id)?)));
        let was_owner = existing.is_some_and(|(_, group)| group.has(node));
        let existing = existing.map(|(key, _)| key);
        if !was_owner && members == 0 {
            return true;
        }
        let count = &mut self.peers[usize::from(node)].groups;
        if !was_owner && *count >= self.announced_max {
            return false;
        }
        let key = match existing {
            Some(key) => key,
            None if self.groups.entry(key).is_some() => key,
            // The shape limit is reached, so the group's owners are offered every message of the tenant.
            None => any,
        };
        let Some(groups) = self.groups.entry(key) else { return false };
        let before = groups.len();
        let group = groups.entry(id).or_insert_with(|| SharedGroup::new(id));
        group.set(node, members.into());
        *count = *count + usize::from(members > 0) - usize::from(was_owner);
        if group.is_empty() {
            groups.remove(&id);
        }
        self.overlap.resize(key.tenant, key.shape, before, groups.len());
        if groups.is_empty() {
            self.groups.remove(key);
        }
        true
    }

    /// Removes `node` from the groups for which `leaves` returns true.
    fn leave_groups(&mut self, node: u8, leaves: impl Fn(&SharedGroup) -> bool) {
        if !self.has_groups(node) {
            return;
        }
        let count = &mut self.peers[usize::from(node)].groups;
        self.groups.retain(|tenant, shape, groups| {
            let before = groups.len();
            groups.retain(|_, group| {
                if group.has(node) && leaves(group) {
                    group.set(node, SharedGroupMemberCounts::NONE);
                    *count -= 1;
                }
                !group.is_empty()
            });
            self.overlap.resize(tenant, shape, before, groups.len());
            !groups.is_empty()
        });
    }

    /// Checks about `filters` more filters, if any may be garbage.
    fn clean_up(&mut self, filters: isize) {
        let Some(FilterCleanup { pass, needs_another_pass, budget }) = &mut self.cleanup else { return };
        *budget += filters;
        while *budget > 0 {
            let keep = |set: &mut u32| {
                *budget -= 1;
                self.sets.deduplicate(set);
                *set != EMPTY
            };
            if self.filters.retain_step(pass, keep) {
                continue;
            }
            if !std::mem::take(needs_another_pass) {
                self.cleanup = None;
                return;
            }
            *pass = self.filters.begin_pass();
        }
    }

    fn remove_filters(&mut self, node: u8) {
        if self.sets.remove_node(node) {
            self.cleanup.get_or_insert_default().needs_another_pass = true;
        }
        self.clean_up(CLEANUP_PER_REMOVAL);
        self.overflow.retain(|(_, peer), _| *peer != node);
        shrink_if_sparse(&mut self.overflow);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interest::OwnInterest;

    #[test]
    fn a_resync_takes_effect_at_once_and_frees_its_filters_gradually() {
        const FILTERS: usize = 200_000;
        let keys = HashSeeds::from([1, 2, 3, 4]);
        let mut peers = PeerInterest::new(keys, usize::MAX);
        let announce = |peers: &mut PeerInterest, node, count: usize| {
            for number in 0..count {
                let key = FilterKey::new(1, &format!("command/{number}").parse().expect("a filter"));
                let was = QosClasses::NOTHING;
                let wants = QosClasses::EVERYTHING;
                assert!(peers.apply(node, &InterestNotice::Filter { key, was, wants }));
            }
        };
        let deliveries = |peers: &PeerInterest| {
            let mut counts = [0; 2];
            for number in 0..FILTERS {
                let topic = format!("command/{number}").parse().expect("a topic");
                peers.each_node(1, &topic, QoS::AtLeastOnce, |node| counts[usize::from(node)] += 1);
            }
            counts
        };
        let stored = |peers: &mut PeerInterest| {
            let mut count = 0;
            peers.filters.retain(|_, _, _| {
                count += 1;
                true
            });
            count
        };
        announce(&mut peers, 0, 100);
        announce(&mut peers, 1, FILTERS);
        peers.begin_resync(1);
        peers.complete_resync(1);
        assert_eq!(deliveries(&peers), [100, 0]);
        assert!(stored(&mut peers) > FILTERS * 3 / 4, "most of the table was not visited");
        announce(&mut peers, 1, 20_000);
        assert_eq!((deliveries(&peers), stored(&mut peers)), ([100, 20_000], 20_000));
        assert!(peers.cleanup.is_none());
    }

    /// Most devices subscribe to a unique filter.
    #[test]
    fn a_peer_filter_uses_less_than_24_bytes() {
        let keys = HashSeeds::from([1, 2, 3, 4]);
        let mut peers = PeerInterest::new(keys, usize::MAX);
        for node in 0..3_u8 {
            let mut own = OwnInterest::new(keys);
            for number in (0..1_000_000).skip(node.into()).step_by(3) {
                let filter = format!("fleet/{}/pump-{number}/command", number % 100);
                let notice = own.add(1, &filter.parse().expect("a filter"), QosClasses::EVERYTHING);
                assert!(peers.apply(node, &notice.expect("the filter is new")));
            }
        }
        let announced: usize = peers.peers.iter().map(|peer| peer.filters).sum();
        assert_eq!(announced, 1_000_000);
        assert!(peers.table_bytes() / announced < 24, "{} bytes", peers.table_bytes());
        assert_eq!(peers.sets.len(), 3);
    }
}
