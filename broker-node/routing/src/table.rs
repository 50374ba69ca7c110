use std::hash::Hash;

use revoq_mqtt::{Topic, TopicFilter};

use crate::exact::ExactFilterTable;
use crate::hash::HashSeeds;
use crate::targets::FilterTargets;
use crate::trie::FilterTrie;

/// A subscription table that maps topic filters to targets `T` with options `O`.
///
/// A target has at most one subscription per filter; subscribing again replaces its options ([MQTT-3.8.4-3]).
/// Filters are matched as given. For a shared subscription, the caller passes [`TopicFilter::inner`] and
/// tracks the group itself.
#[derive(Clone)]
pub struct SubscriptionTable<T, O> {
    exact: ExactFilterTable<T, O>,
    wildcard: FilterTrie<T, O>,
    subscriptions: usize,
}

impl<T: Copy + Eq + Hash, O: Clone> SubscriptionTable<T, O> {
    /// Creates an empty table.
    pub fn new(keys: HashSeeds) -> SubscriptionTable<T, O> {
        SubscriptionTable {
            exact: ExactFilterTable::new(keys),
            wildcard: FilterTrie::new(keys),
            subscriptions: 0,
        }
    }

    /// Subscribes `target` to `filter`, and returns its previous options if it was already subscribed.
    pub fn subscribe(&mut self, filter: &TopicFilter, target: T, options: O) -> Option<O> {
        let replaced = if filter.has_wildcard() {
            self.wildcard.insert(filter, target, options)
        } else {
            self.exact.insert(filter.as_bytes(), target, options)
        };
        self.subscriptions += usize::from(replaced.is_none());
        replaced
    }

    /// Unsubscribes `target` from exactly this filter, and returns whether it was subscribed.
    pub fn unsubscribe(&mut self, filter: &TopicFilter, target: T) -> bool {
        let removed = if filter.has_wildcard() {
            self.wildcard.remove(filter, target)
        } else {
            self.exact.remove(filter.as_bytes(), target)
        };
        self.subscriptions -= usize::from(removed.is_some());
        debug_assert!(self.filters() <= self.subscriptions, "every filter has a subscriber");
        removed.is_some()
    }

    /// Unsubscribes `target` from all of `filters`.
    pub fn remove<'a>(&mut self, target: T, filters: impl IntoIterator<Item = &'a TopicFilter>) {
        for filter in filters {
            self.unsubscribe(filter, target);
        }
    }

    /// Calls `each` for every subscription that matches `topic` (MQTT 4.7). A target with overlapping
    /// subscriptions is reported once per matching filter (3.3.4).
    ///
    /// Filters that start with a wildcard do not match topics that start with `$` ([MQTT-4.7.2-1]).
    ///
    /// Returns the cost of the search: the number of levels of wildcard filters that it has visited.
    pub fn matches(&self, topic: &Topic, each: impl FnMut(T, &O)) -> usize {
        self.matches_within(topic, usize::MAX, each).unwrap_or(usize::MAX)
    }

    /// Like [`matches`](Self::matches), but gives up and returns `None` before the subscriptions and the levels that it
    /// has visited exceed `steps_max`.
    pub fn matches_within(
        &self,
        topic: &Topic,
        mut steps_max: usize,
        mut each: impl FnMut(T, &O),
    ) -> Option<usize> {
        let mut visit = |targets: &FilterTargets<T, O>| {
            steps_max = steps_max.checked_sub(1 + targets.as_slice().len())?;
            targets.iter().for_each(|(target, options)| each(*target, options));
            Some(())
        };
        self.exact.get(topic.as_bytes()).map_or(Some(()), &mut visit)?;
        self.wildcard.matches(topic, visit)
    }

    /// Returns the number of subscriptions, that is, of (filter, target) pairs.
    pub fn len(&self) -> usize {
        self.subscriptions
    }

    /// Returns whether there are no subscriptions.
    pub fn is_empty(&self) -> bool {
        self.subscriptions == 0
    }

    /// Returns the number of distinct filters.
    pub fn filters(&self) -> usize {
        self.exact.len() + self.wildcard.len()
    }
}
