//! Decides whether a live message was published before or after a subscription started.

use std::sync::Arc;

use revoq_message::{Delivery, DeliveryGuard, SubscriptionParameters};
use revoq_message_log::Position;
use revoq_mqtt::{TopicFilter, matches};

use crate::RequestId;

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

/// Starts the subscriptions of the selected requests after `position`.
pub(crate) fn start(
    subscriptions: &mut [Subscription],
    is_selected: impl Fn(RequestId) -> bool,
    position: Position,
) {
    for subscription in subscriptions {
        if matches!(subscription.start, SubscriptionStart::WithSnapshot(request) if is_selected(request)) {
            subscription.start = SubscriptionStart::After(position);
        }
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
