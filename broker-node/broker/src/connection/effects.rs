//! Carries out a client's PUBLISH, SUBSCRIBE and UNSUBSCRIBE packets in the order sent.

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
use crate::sessions::PendingSubscribe;

/// A connection's unfinished effects.
pub(super) type Effects = EffectQueue<ClientRequest, StartedEffect>;

/// A packet whose effect has not started.
pub(super) enum ClientRequest {
    Publish(Arc<Message>, Option<PublishAckToken>),
    Subscribe(StreamId, PacketId, Vec<(TopicFilter, SubscriptionParameters)>),
    Unsubscribe(StreamId, PacketId, Vec<TopicFilter>),
}

/// An effect that waits for storage or for other nodes.
pub(super) enum StartedEffect {
    Publish(PendingPublish),
    Subscribe(StreamId, PacketId, PendingSubscribe),
    Unsubscribe(StreamId, PacketId, Vec<ReasonCode>, Option<StorageResponse>),
}

impl ClientRequest {
    /// Whether its effect may submit a command to the message log.
    #[inline]
    fn may_need_log(&self, has_queue: bool) -> bool {
        match self {
            ClientRequest::Publish(message, _) => message.retain() || message.qos() > QoS::AtMostOnce,
            ClientRequest::Subscribe(..) | ClientRequest::Unsubscribe(..) => has_queue,
        }
    }

    /// The kind of its effect, and its size in bytes.
    #[inline]
    fn describe(&self) -> (EffectKind, usize) {
        let len = |filter: &TopicFilter| filter.as_bytes().len();
        match self {
            ClientRequest::Publish(message, _) => (EffectKind::Publish, message.size()),
            ClientRequest::Subscribe(.., filters) => {
                (EffectKind::Subscription, filters.iter().map(|(filter, _)| len(filter)).sum())
            }
            ClientRequest::Unsubscribe(.., filters) => {
                (EffectKind::Subscription, filters.iter().map(len).sum())
            }
        }
    }
}

/// Returns the messages that have started but were not routed when the connection ended.
pub(super) fn unrouted(effects: Effects) -> Vec<PendingPublish> {
    let publish = |effect| if let StartedEffect::Publish(publish) = effect { Some(publish) } else { None };
    effects.into_started().filter_map(publish).collect()
}

impl MqttConnection {
    /// Starts a request, or queues it behind the earlier ones.
    #[inline]
    pub(super) fn submit(&mut self, now: ClockReading, request: ClientRequest) -> Option<ConnectionEvent> {
        let Some(client) = &mut self.accepted else {
            tracing::error!("the session emitted a request before the client was accepted");
            self.session.handle_eof(clock::tick(now));
            return None;
        };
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

    /// Completes and starts effects, in order.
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
        let AcceptedClient { registered, subscriptions, effects, .. } = self.accepted.as_mut()?;
        subscriptions.collect_progress(&mut self.session, clock::tick(now));
        match request {
            ClientRequest::Publish(..) => {}
            ClientRequest::Subscribe(stream, packet_id, filters) => {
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
                effects.track(size, StartedEffect::Subscribe(stream, packet_id, subscribe));
            }
            ClientRequest::Unsubscribe(stream, packet_id, filters) => {
                subscriptions.keep_in_flight(&filters, &self.session);
                let (reasons, stored) = subscriptions.remove(&filters);
                effects.track(size, StartedEffect::Unsubscribe(stream, packet_id, reasons, stored));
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
        let Some(AcceptedClient { subscriptions, effects, .. }) = &mut self.accepted else {
            return Poll::Pending;
        };
        match effects.oldest() {
            None => return Poll::Pending,
            Some(StartedEffect::Publish(publish)) => ready!(publish.poll_ready(cx)),
            Some(StartedEffect::Subscribe(stream, packet_id, subscribe)) => {
                if let Some(reasons) = ready!(subscriptions.poll_subscribed(cx, subscribe, &mut self.session))
                {
                    self.session.handle_subscribed(clock::tick(now), *stream, *packet_id, reasons);
                }
            }
            Some(StartedEffect::Unsubscribe(stream, packet_id, reasons, stored)) => {
                if ready!(stored.as_mut().map_or(Poll::Ready(true), |stored| stored.poll_unpin(cx))) {
                    self.session.handle_unsubscribed(
                        clock::tick(now),
                        *stream,
                        *packet_id,
                        std::mem::take(reasons),
                    );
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
