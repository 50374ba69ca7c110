//! Carries out a client's PUBLISH, SUBSCRIBE and UNSUBSCRIBE packets in the order sent.
//!
//! A packet with many filters is divided into parts, between which the connection's task can yield. Each part is an
//! effect of its own, and the last one sends the response.

use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures_util::FutureExt;
use revoq_mqtt::{PacketId, QoS, ReasonCode, TopicFilter};
use revoq_ordering::{EffectKind, EffectQueue};
use revoq_session::{Message, PublishAckToken, StreamId, SubscriptionParameters};

use super::run::MadeProgress;
use super::{AcceptedClient, ConnectionEvent, MqttConnection, renewal};
use crate::clock::{self, ClockReading};
use crate::gate::DisconnectCause;
use crate::log_client::{PendingPublish, StorageResponse};
use crate::scheduler::is_slice_over;
use crate::sessions::{ClientSubscriptions, PartResult, PendingSubscribe};

/// The maximum number of filters in one part.
const PART_FILTERS_MAX: usize = 128;
/// A part ends with the filter that reaches this total length, in bytes.
const PART_BYTES_MAX: usize = 16 * 1024;

/// A connection's unfinished effects.
pub(super) type Effects = EffectQueue<ClientRequest, StartedEffect>;

/// A packet whose effect has not started.
pub(super) enum ClientRequest {
    Publish(Arc<Message>, Option<PublishAckToken>),
    Subscribe(StreamId, PacketId, Vec<(TopicFilter, SubscriptionParameters)>),
    Unsubscribe(StreamId, PacketId, Vec<TopicFilter>),
    /// Filters of the next `Subscribe`, which precede its own.
    SubscribePart(Vec<(TopicFilter, SubscriptionParameters)>),
    /// Filters of the next `Unsubscribe`, which precede its own.
    UnsubscribePart(Vec<TopicFilter>),
}

/// Where the response to a packet is sent. Only its last part has one.
#[derive(Clone, Copy)]
pub(super) struct ResponseAddress {
    stream: StreamId,
    packet_id: PacketId,
}

/// An effect that waits for storage or for other nodes.
pub(super) enum StartedEffect {
    Publish(PendingPublish),
    Subscribe(Option<ResponseAddress>, PendingSubscribe),
    Unsubscribe(Option<ResponseAddress>, Vec<ReasonCode>, Option<StorageResponse>),
}

impl ClientRequest {
    /// Whether its effect may submit a command to the message log.
    #[inline]
    fn may_need_log(&self, has_queue: bool) -> bool {
        match self {
            ClientRequest::Publish(message, _) => message.retain() || message.qos() > QoS::AtMostOnce,
            ClientRequest::Subscribe(..)
            | ClientRequest::Unsubscribe(..)
            | ClientRequest::SubscribePart(_)
            | ClientRequest::UnsubscribePart(_) => has_queue,
        }
    }

    /// `None` for a PUBLISH, and for a part that more parts follow.
    fn response_address(&self) -> Option<ResponseAddress> {
        match *self {
            ClientRequest::Subscribe(stream, packet_id, _)
            | ClientRequest::Unsubscribe(stream, packet_id, _) => Some(ResponseAddress { stream, packet_id }),
            ClientRequest::Publish(..)
            | ClientRequest::SubscribePart(_)
            | ClientRequest::UnsubscribePart(_) => None,
        }
    }

    /// Removes and returns all parts but the last.
    fn split_off_parts(&mut self) -> Vec<ClientRequest> {
        match self {
            ClientRequest::Subscribe(.., filters) => {
                split_off_parts(filters, |(filter, _)| filter.len(), ClientRequest::SubscribePart)
            }
            ClientRequest::Unsubscribe(.., filters) => {
                split_off_parts(filters, TopicFilter::len, ClientRequest::UnsubscribePart)
            }
            ClientRequest::Publish(..)
            | ClientRequest::SubscribePart(_)
            | ClientRequest::UnsubscribePart(_) => Vec::new(),
        }
    }

    /// The kind of its effect, and its size in bytes.
    #[inline]
    fn describe(&self) -> (EffectKind, usize) {
        let len = |filter: &TopicFilter| filter.as_bytes().len();
        match self {
            ClientRequest::Publish(message, _) => (EffectKind::Publish, message.size()),
            ClientRequest::Subscribe(.., filters) | ClientRequest::SubscribePart(filters) => {
                (EffectKind::Subscription, filters.iter().map(|(filter, _)| len(filter)).sum())
            }
            ClientRequest::Unsubscribe(.., filters) | ClientRequest::UnsubscribePart(filters) => {
                (EffectKind::Subscription, filters.iter().map(len).sum())
            }
        }
    }
}

/// Leaves the last part in `filters`, and returns the others.
fn split_off_parts<T>(
    filters: &mut Vec<T>,
    len: impl Fn(&T) -> usize,
    request: fn(Vec<T>) -> ClientRequest,
) -> Vec<ClientRequest> {
    let mut parts = Vec::new();
    let mut bytes = 0;
    for filter in std::mem::take(filters) {
        if filters.len() == PART_FILTERS_MAX || bytes >= PART_BYTES_MAX {
            parts.push(request(std::mem::take(filters)));
            bytes = 0;
        }
        bytes += len(&filter);
        filters.push(filter);
    }
    parts
}

/// Returns the messages that have started but were not routed when the connection ended.
pub(super) fn unrouted(effects: Effects) -> Vec<PendingPublish> {
    let publish = |effect| if let StartedEffect::Publish(publish) = effect { Some(publish) } else { None };
    effects.into_started().filter_map(publish).collect()
}

impl MqttConnection {
    /// Starts a request, or queues it behind the earlier ones.
    #[inline]
    pub(super) fn submit(
        &mut self,
        now: ClockReading,
        mut request: ClientRequest,
    ) -> Option<ConnectionEvent> {
        let Some(client) = &mut self.accepted else {
            tracing::error!("the session emitted a request before the client was accepted");
            self.session.handle_eof(clock::tick(now));
            return None;
        };
        if !matches!(request, ClientRequest::Publish(..)) {
            let parts = request.split_off_parts();
            if !parts.is_empty() {
                // The round starts them.
                for part in parts.into_iter().chain([request]) {
                    client.effects.enqueue(EffectKind::Subscription, part.describe().1, part);
                }
                return None;
            }
        }
        let (kind, size) = request.describe();
        let request = client.effects.admit(kind, size, request)?;
        let event = self.start(now, request);
        if kind == EffectKind::Publish {
            return event;
        }
        // If there is nothing to wait for, respond before the next packet is read. The round polls again.
        self.poll_effects(&mut Context::from_waker(Waker::noop()), now).err()
    }

    /// Whether a packet has been read, but its effect has not started.
    #[inline]
    pub(super) fn has_waiting_requests(&self) -> bool {
        self.accepted.as_ref().is_some_and(|client| client.effects.has_waiting())
    }

    /// Completes and starts effects, in order, until the time slice ends.
    pub(super) fn poll_effects(
        &mut self,
        cx: &mut Context<'_>,
        now: ClockReading,
    ) -> Result<MadeProgress, ConnectionEvent> {
        let mut is_progress = false;
        while self.accepted.as_ref().is_some_and(|client| !client.effects.is_empty()) {
            if self.poll_oldest(cx, now).is_pending() {
                let is_current = self.ensure_rights_current(now);
                let client = self.accepted.as_mut().filter(|_| is_current);
                let Some(request) = client.and_then(|client| client.effects.next_to_start()) else { break };
                self.start(now, request).map_or(Ok(()), Err)?;
                if self.accepted.as_ref().is_some_and(|client| client.effects.is_blocked()) {
                    break;
                }
            }
            is_progress = true;
            if is_slice_over() {
                break;
            }
        }
        if let Some(client) = self.accepted.as_mut().filter(|_| is_progress) {
            client.effects.shrink();
        }
        Ok(is_progress)
    }

    #[inline]
    fn start(&mut self, now: ClockReading, request: ClientRequest) -> Option<ConnectionEvent> {
        let AcceptedClient { subscriptions, effects, .. } = self.accepted.as_mut()?;
        if request.may_need_log(subscriptions.has_queue()) && !subscriptions.has_room() {
            effects.put_back(request.describe().1, request);
            return None;
        }
        if let ClientRequest::Publish(message, token) = request {
            return self.start_publish(now, message, token);
        }
        // Messages that have arrived by now precede the retained messages of a new subscription.
        self.drain_mailbox(now);
        let (_, size) = request.describe();
        let address = request.response_address();
        let AcceptedClient { registered, subscriptions, effects, .. } = self.accepted.as_mut()?;
        subscriptions.collect_progress(&mut self.session, clock::tick(now));
        match request {
            ClientRequest::Publish(..) => {}
            ClientRequest::Subscribe(.., filters) | ClientRequest::SubscribePart(filters) => {
                for (filter, terms) in &filters {
                    self.server.record_if_denied(
                        registered.entry(),
                        &subscriptions.rights,
                        filter,
                        terms.options.qos,
                        true,
                    );
                }
                let subscribe = subscriptions.add(registered.entry(), filters, &self.session);
                effects.track(size, StartedEffect::Subscribe(address, subscribe));
            }
            ClientRequest::Unsubscribe(.., filters) | ClientRequest::UnsubscribePart(filters) => {
                subscriptions.keep_in_flight(&filters, &self.session);
                let (reasons, stored) = subscriptions.remove(&filters);
                effects.track(size, StartedEffect::Unsubscribe(address, reasons, stored));
            }
        }
        None
    }

    #[inline]
    fn start_publish(
        &mut self,
        now: ClockReading,
        message: Arc<Message>,
        token: Option<PublishAckToken>,
    ) -> Option<ConnectionEvent> {
        // Check before each packet, with a fresh clock reading: one read may yield hundreds of packets, and
        // between two of them the process may be suspended for longer than the lease and grace period.
        // Packets read before a takeover are still processed.
        if let Some(why) = self.shut_by(clock::now()).filter(|why| *why != DisconnectCause::TakenOver) {
            return Some(ConnectionEvent::Shut(why));
        }
        if message.topic().as_bytes() == renewal::REQUEST_TOPIC {
            self.start_renewal(now, &message, token);
            return None;
        }
        let AcceptedClient { registered, subscriptions, effects, .. } = self.accepted.as_mut()?;
        let publish = match subscriptions.authorize_and_submit(registered.entry(), message, token) {
            Ok(publish) => publish,
            Err(message) => {
                self.server.record_denied_publish(registered.entry(), &subscriptions.rights, &message);
                if self.server.disconnects_for_publish(registered.entry()) {
                    return Some(ConnectionEvent::Shut(DisconnectCause::Policy));
                }
                self.session.handle_published(clock::tick(now), token?, ReasonCode::NotAuthorized);
                return None;
            }
        };
        if publish.is_ready() && !effects.has_started() {
            let acknowledgement = subscriptions.route(publish);
            self.respond_to_publish(now, token, acknowledgement);
        } else {
            effects.track(publish.message.size(), StartedEffect::Publish(publish));
        }
        None
    }

    /// Completes the oldest effect. Pending if it must wait, or if none has started.
    fn poll_oldest(&mut self, cx: &mut Context<'_>, now: ClockReading) -> Poll<()> {
        let Some(AcceptedClient { registered, subscriptions, effects, .. }) = &mut self.accepted else {
            return Poll::Pending;
        };
        match effects.oldest() {
            None => return Poll::Pending,
            Some(StartedEffect::Publish(publish)) => ready!(publish.poll_ready(cx)),
            Some(StartedEffect::Subscribe(address, subscribe)) => {
                let reasons = ready!(subscriptions.poll_subscribed(cx, subscribe, &mut self.session));
                for (filter, limit) in &subscribe.refused {
                    self.server.record_subscription_limit(registered.entry(), filter, *limit);
                }
                let result = PartResult { request: Some(subscribe.request), reasons };
                if let Some((to, reasons)) = finish(subscriptions, *address, result) {
                    self.session.handle_subscribed(clock::tick(now), to.stream, to.packet_id, reasons);
                }
            }
            Some(StartedEffect::Unsubscribe(address, reasons, stored)) => {
                let is_stored =
                    ready!(stored.as_mut().map_or(Poll::Ready(true), |stored| stored.poll_unpin(cx)));
                let result =
                    PartResult { request: None, reasons: is_stored.then(|| std::mem::take(reasons)) };
                if let Some((to, reasons)) = finish(subscriptions, *address, result) {
                    self.session.handle_unsubscribed(clock::tick(now), to.stream, to.packet_id, reasons);
                }
            }
        }
        if let Some(StartedEffect::Publish(publish)) = effects.complete() {
            let token = publish.token;
            let acknowledgement = subscriptions.route(publish);
            self.respond_to_publish(now, token, acknowledgement);
        } else {
            // Retained messages precede the effects of the next packet.
            self.deliver_stored(now);
        }
        Poll::Ready(())
    }
}

/// Records the result of a part. Returns the response to its packet, if that is due.
fn finish(
    subscriptions: &mut ClientSubscriptions,
    address: Option<ResponseAddress>,
    result: PartResult,
) -> Option<(ResponseAddress, Vec<ReasonCode>)> {
    let Some(address) = address else {
        subscriptions.finish_part(result);
        return None;
    };
    Some((address, subscriptions.finish_packet(result)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_bounded_in_filters_and_in_bytes() {
        for (length, per_part) in [(1, PART_FILTERS_MAX), (PART_BYTES_MAX / 4, 4), (60_000, 1)] {
            for parts in [1, 10, 100] {
                let filters = vec!["a".repeat(length).parse().expect("a filter"); parts * per_part];
                let mut last = ClientRequest::Unsubscribe(StreamId::CONTROL, PacketId::FIRST, filters);
                let earlier = last.split_off_parts();
                let sizes: Vec<_> = earlier.iter().chain([&last]).map(|part| part.describe().1).collect();
                assert_eq!(sizes, vec![length * per_part; parts]);
            }
        }
    }
}
