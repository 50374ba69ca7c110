//! Shared subscriptions (MQTT 5.0 section 4.8.2): groups and member selection.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::atomic::{AtomicUsize, Ordering};

use revoq_mqtt::{Topic, TopicFilter, matches};

use crate::SubscriptionTable;
use crate::hash::{HashSeeds, SeededMap};
use crate::strategy::{MemberSelectionInput, SharedSubscriptionStrategy, jump_hash, scale, stable_hash};
use crate::targets::FilterTargets;

/// The shared subscriptions of one broker node. Each member is a target `T` with options `O`.
///
/// Filters include their prefix: `$share/NAME/FILTER`, or `$queue/FILTER` for the unnamed group. Each
/// distinct filter is a separate group. A message goes to one member of each matching group, selected by a
/// [`SharedSubscriptionStrategy`] that applies to all groups.
pub struct SharedSubscriptions<T, O> {
    strategy: SharedSubscriptionStrategy,
    table: SubscriptionTable<usize, ()>,
    /// Index into `groups`, keyed by the full filter.
    indexes: SeededMap<TopicFilter, usize>,
    /// The filter of each group without its prefix, by the group's id and index. Ids may collide.
    by_id: BTreeMap<(u64, usize), TopicFilter>,
    groups: Vec<LocalSharedGroup<T, O>>,
    /// Unused indexes in `groups`.
    free: Vec<usize>,
    members: usize,
}

struct LocalSharedGroup<T, O> {
    /// [`stable_hash`] of the full filter, which identifies the group across broker nodes.
    id: u64,
    members: FilterTargets<T, O>,
    /// The next round-robin member or the current sticky member, modulo the number of members.
    turn: AtomicUsize,
}

impl<T, O> LocalSharedGroup<T, O> {
    fn new(id: u64) -> LocalSharedGroup<T, O> {
        LocalSharedGroup { id, members: FilterTargets::default(), turn: AtomicUsize::new(0) }
    }
}

impl<T, O> SharedSubscriptions<T, O> {
    /// Creates an empty set of groups that selects members with `strategy`.
    #[must_use]
    pub fn new(strategy: SharedSubscriptionStrategy, keys: HashSeeds) -> SharedSubscriptions<T, O> {
        SharedSubscriptions {
            strategy,
            table: SubscriptionTable::new(keys),
            indexes: SeededMap::with_hasher(keys.hasher()),
            by_id: BTreeMap::new(),
            groups: Vec::new(),
            free: Vec::new(),
            members: 0,
        }
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn len(&self) -> usize {
        self.indexes.len()
    }

    /// Returns the total number of members in all groups.
    #[must_use]
    pub fn members(&self) -> usize {
        self.members
    }

    /// Returns whether there are no groups.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }
}

impl<T: Copy + Eq + Hash, O: Clone> SharedSubscriptions<T, O> {
    /// Adds `target` to the group, and returns its previous options if it was already a member. Does nothing
    /// if `filter` is not a shared subscription.
    pub fn subscribe(&mut self, filter: &TopicFilter, target: T, options: O) -> Option<O> {
        let inner = filter.inner()?;
        let index = match self.indexes.get(filter) {
            Some(index) => *index,
            None => {
                let group = LocalSharedGroup::new(stable_hash(filter.as_bytes()));
                let index = match self.free.pop() {
                    Some(index) => {
                        debug_assert!(self.groups[index].members.is_empty(), "a free slot has no members");
                        self.groups[index] = group;
                        index
                    }
                    None => {
                        self.groups.push(group);
                        self.groups.len() - 1
                    }
                };
                let filter = filter.detached();
                self.by_id.extend(filter.inner().map(|inner| ((self.groups[index].id, index), inner)));
                self.indexes.insert(filter, index);
                self.table.subscribe(&inner, index, ());
                index
            }
        };
        let replaced = self.groups[index].join(target, options);
        self.members += usize::from(replaced.is_none());
        replaced
    }

    /// Removes `target` from the group, and returns whether it was a member.
    pub fn unsubscribe(&mut self, filter: &TopicFilter, target: T) -> bool {
        let Some(index) = self.indexes.get(filter).copied() else { return false };
        let group = &mut self.groups[index];
        let removed = group.leave(target);
        self.members -= usize::from(removed);
        if group.members.is_empty() {
            self.by_id.remove(&(group.id, index));
            *group = LocalSharedGroup::new(0);
            self.indexes.remove(filter);
            self.free.push(index);
            if let Some(inner) = filter.inner() {
                self.table.unsubscribe(&inner, index);
            }
        }
        debug_assert_eq!(self.table.len(), self.len(), "every group is routed to exactly once");
        debug_assert_eq!(self.len() + self.free.len(), self.groups.len(), "every slot is used or free");
        removed
    }

    /// Whether finding the groups that match `topic` takes more than `steps_max` steps.
    #[must_use]
    pub fn exceeds(&self, topic: &Topic, steps_max: usize) -> bool {
        self.len() > steps_max && self.table.matches_within(topic, steps_max, |_, ()| {}).is_none()
    }

    /// Calls `each` with every member of every group that matches `topic`.
    pub fn matching_members(&self, topic: &Topic, mut each: impl FnMut(T)) {
        self.table.matches(topic, |index, ()| {
            self.groups[index].members.as_slice().iter().for_each(|(target, _)| each(*target));
        });
    }

    /// Offers a message to every group that matches `topic` and passes `is_selected`. Returns the number of
    /// groups in which a member accepted it.
    ///
    /// `take` is called for one member after another, starting with the strategy's choice, until it returns
    /// true. If every member declines, the group gets a second pass with the last argument set to true, for
    /// members that should receive the message only as a last resort.
    ///
    /// Both callbacks identify a group by the [`stable_hash`] of its full filter, like
    /// [`SharedGroup::id`](crate::SharedGroup::id).
    pub fn offer(
        &self,
        topic: &Topic,
        selection: MemberSelectionInput,
        is_selected: impl Fn(u64) -> bool,
        mut take: impl FnMut(u64, T, &O, bool) -> bool,
    ) -> usize {
        let key = self.strategy.key(topic, selection);
        let mut taken = 0;
        self.table.matches(topic, |index, ()| {
            let group = &self.groups[index];
            let take = |target, options: &O, second_pass| take(group.id, target, options, second_pass);
            taken += usize::from(is_selected(group.id) && group.offer(self.strategy, key, take));
        });
        taken
    }

    /// Like [`offer`](Self::offer), for the group with this id. The other groups add nothing to its cost. Returns
    /// whether a member accepted the message.
    pub fn offer_to(
        &self,
        id: u64,
        topic: &Topic,
        selection: MemberSelectionInput,
        mut take: impl FnMut(u64, T, &O, bool) -> bool,
    ) -> bool {
        let key = self.strategy.key(topic, selection);
        let mut is_taken = false;
        for ((_, index), filter) in self.by_id.range((id, 0)..=(id, usize::MAX)) {
            let take = |target, options: &O, second_pass| take(id, target, options, second_pass);
            is_taken |= matches(filter, topic) && self.groups[*index].offer(self.strategy, key, take);
        }
        is_taken
    }
}

impl<T: Copy + Eq + Hash, O> LocalSharedGroup<T, O> {
    fn join(&mut self, target: T, options: O) -> Option<O> {
        self.normalize_turn();
        self.members.insert(target, options)
    }

    fn leave(&mut self, target: T) -> bool {
        self.normalize_turn();
        let last = self.members.as_slice().len() - 1;
        let Some((at, _)) = self.members.remove(target) else { return false };
        // The last member was swapped into the vacated slot. If that member was next in turn, the turn moves
        // to its new slot.
        let turn = self.turn.get_mut();
        if *turn == last {
            *turn = if at == last { 0 } else { at };
        }
        true
    }

    /// Reduces the turn counter to a member index, so that a change in the number of members does not shift
    /// the turn.
    fn normalize_turn(&mut self) {
        *self.turn.get_mut() %= self.members.as_slice().len().max(1);
    }

    /// Returns whether a member accepted the message.
    fn offer(
        &self,
        strategy: SharedSubscriptionStrategy,
        key: u64,
        mut take: impl FnMut(T, &O, bool) -> bool,
    ) -> bool {
        let members = self.members.as_slice();
        let first = match strategy {
            SharedSubscriptionStrategy::RoundRobin | SharedSubscriptionStrategy::LocalFirst => {
                self.turn.fetch_add(1, Ordering::Relaxed) % members.len()
            }
            SharedSubscriptionStrategy::Sticky => self.turn.load(Ordering::Relaxed) % members.len(),
            SharedSubscriptionStrategy::Random => scale(key, members.len()),
            SharedSubscriptionStrategy::HashClientId | SharedSubscriptionStrategy::HashTopic => {
                jump_hash(key, members.len())
            }
        };
        let (before, from) = members.split_at(first);
        let mut try_members = |second_pass| {
            from.iter().chain(before).position(|(target, options)| take(*target, options, second_pass))
        };
        let skipped = try_members(false).or_else(|| try_members(true));
        match (strategy, skipped) {
            (_, None) => return false,
            // Skipped members lose their turns. Otherwise the next member would receive all the messages of
            // the skipped members.
            (
                SharedSubscriptionStrategy::RoundRobin | SharedSubscriptionStrategy::LocalFirst,
                Some(skipped @ 1..),
            ) => {
                self.turn.fetch_add(skipped, Ordering::Relaxed);
            }
            (SharedSubscriptionStrategy::Sticky, Some(skipped @ 1..)) => {
                self.turn.store(first + skipped, Ordering::Relaxed);
            }
            _ => {}
        }
        true
    }
}
