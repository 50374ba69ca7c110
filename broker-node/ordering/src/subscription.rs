//! A client's subscriptions, and whether a live message was published before or after they started.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use revoq_message::{Delivery, DeliveryGuard, SubscriptionParameters};
use revoq_message_log::Position;
use revoq_mqtt::{TopicFilter, matches};

use crate::{RequestId, count_steps};

/// Up to this many subscriptions, a linear search is as fast as an index, and needs no memory.
const LINEAR_MAX: usize = 16;

/// The subscriptions of a connected client, one for each filter.
#[derive(Debug, Default)]
pub struct SubscriptionList {
    all: Vec<Subscription>,
    /// The position of each filter in `all`. Empty until there are more than [`LINEAR_MAX`].
    index: BTreeMap<TopicFilter, usize>,
}

/// A subscription of a connected client.
#[derive(Debug)]
pub struct Subscription {
    /// The topic filter.
    pub filter: TopicFilter,
    /// The options and the identifier.
    pub terms: SubscriptionParameters,
    start: SubscriptionStart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubscriptionStart {
    /// It receives the retained messages after this position as live messages.
    After(Position),
    /// It starts at the position of this request's snapshot, which is not known yet.
    WithSnapshot(RequestId),
}

impl Subscription {
    /// Creates a subscription. `snapshot` is the request that reads its retained messages from the log.
    #[must_use]
    pub fn new(
        filter: TopicFilter,
        terms: SubscriptionParameters,
        snapshot: Option<RequestId>,
    ) -> Subscription {
        let start =
            snapshot.map_or(SubscriptionStart::After(Position::START), SubscriptionStart::WithSnapshot);
        Subscription { filter, terms, start }
    }
}

impl SubscriptionList {
    /// Adds a subscription with a new filter.
    pub fn push(&mut self, subscription: Subscription) {
        self.all.push(subscription);
        if !self.index.is_empty() || self.all.len() > LINEAR_MAX {
            let unindexed = (self.index.len()..).zip(&self.all[self.index.len()..]);
            self.index.extend(unindexed.map(|(at, subscription)| (subscription.filter.clone(), at)));
        }
    }

    /// Replaces the terms of the subscription with this filter, if there is one, and returns its previous terms.
    pub fn replace_terms(
        &mut self,
        filter: &TopicFilter,
        terms: SubscriptionParameters,
    ) -> Option<SubscriptionParameters> {
        let at = self.position(filter)?;
        Some(std::mem::replace(&mut self.all[at].terms, terms))
    }

    /// Removes the subscription with this filter, which may change the order of the others.
    pub fn remove(&mut self, filter: &TopicFilter) -> Option<Subscription> {
        let at = self.position(filter)?;
        if self.index.remove(filter).is_none() {
            return Some(self.all.remove(at));
        }
        let removed = self.all.swap_remove(at);
        if let Some(moved) = self.all.get(at) {
            self.index.insert(moved.filter.clone(), at);
        }
        Some(removed)
    }

    fn position(&self, filter: &TopicFilter) -> Option<usize> {
        if self.index.is_empty() {
            count_steps(self.all.len());
            self.all.iter().position(|subscription| subscription.filter == *filter)
        } else {
            count_steps(1);
            self.index.get(filter).copied()
        }
    }

    /// Starts the subscription with this filter after `position`, if it has waited for this request.
    pub(crate) fn start(&mut self, filter: &TopicFilter, request: RequestId, position: Position) {
        if let Some(at) = self.position(filter)
            && self.all[at].start == SubscriptionStart::WithSnapshot(request)
        {
            self.all[at].start = SubscriptionStart::After(position);
        }
    }

    /// Starts all subscriptions that wait for a snapshot, so that they receive every live message.
    pub(crate) fn start_all(&mut self) {
        for subscription in &mut self.all {
            if let SubscriptionStart::WithSnapshot(_) = subscription.start {
                subscription.start = SubscriptionStart::After(Position::START);
            }
        }
    }
}

impl Deref for SubscriptionList {
    type Target = [Subscription];

    #[inline]
    fn deref(&self) -> &[Subscription] {
        &self.all
    }
}

/// Whether a subscription that matches the delivery had started before `position`.
pub(crate) fn was_subscribed(
    subscriptions: &[Subscription],
    delivery: &Delivery,
    position: Position,
) -> bool {
    delivery.group().is_some()
        || subscriptions.iter().any(|subscription| {
            matches!(subscription.start, SubscriptionStart::After(start) if start < position)
                && !subscription.filter.is_shared()
                && matches(&subscription.filter, delivery.message().topic())
        })
}

/// Wraps the log position of a retained message, to attach it to the message's live deliveries.
#[must_use]
pub fn retained_position_guard(position: Position) -> DeliveryGuard {
    DeliveryGuard(Arc::new(position))
}

/// The inverse of [`retained_position_guard`].
#[inline]
#[must_use]
pub fn retained_position(delivery: &Delivery) -> Option<Position> {
    delivery.guard().and_then(|guard| guard.0.downcast_ref().copied())
}
