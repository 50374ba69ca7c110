//! Responses to the client that are deferred until another node has acted. Other processing continues in the
//! meantime, and PUBACK packets are still sent in message order.

use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_mqtt::{PacketId, ReasonCode, TopicFilter};
use revoq_session::{PublishAckToken, StreamId};

use super::MqttConnection;
use super::run::MadeProgress;
use crate::clock::{self, ClockReading};
use crate::messages::log_client::PublishAcknowledgement;

/// A result to pass to the session.
pub(super) enum ResultForSession {
    Published(PublishAckToken, ReasonCode),
    /// The outcome of a PUBLISH that went to the message log.
    Logged(Option<PublishAckToken>, PublishAcknowledgement),
    /// A SUBACK, and the filters to roll back because the message log rejected them.
    Subscribed(StreamId, PacketId, Vec<ReasonCode>, Vec<TopicFilter>),
    Unsubscribed(StreamId, PacketId, Vec<ReasonCode>),
    /// The log has recorded the packet identifiers for these outgoing messages.
    Sending(Vec<PacketId>),
    /// The log has recorded that the client received these messages.
    Received(Vec<PacketId>),
    /// The log has released the packet identifiers of these incoming messages.
    Released(Vec<PacketId>),
}

/// A deferred response.
pub(super) enum DeferredResponse {
    /// Waits until other nodes have been notified. The response is taken out on delivery.
    After(BoxFuture<'static, ()>, Option<ResultForSession>),
    /// Waits for the message log's result. The future yields `None` if the connection has ended.
    Logged { response: BoxFuture<'static, Option<ResultForSession>>, is_suback: bool },
}

impl DeferredResponse {
    /// Creates a response, other than SUBACK, that depends on the message log.
    pub(super) fn logged(response: BoxFuture<'static, Option<ResultForSession>>) -> DeferredResponse {
        DeferredResponse::Logged { response, is_suback: false }
    }

    fn is_suback(&self) -> bool {
        match self {
            DeferredResponse::After(_, response) => {
                matches!(response, Some(ResultForSession::Subscribed(..)))
            }
            DeferredResponse::Logged { is_suback, .. } => *is_suback,
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<ResultForSession>> {
        match self {
            DeferredResponse::After(until, response) => until.poll_unpin(cx).map(|()| response.take()),
            DeferredResponse::Logged { response, .. } => response.poll_unpin(cx),
        }
    }
}

impl MqttConnection {
    /// Delivers a response immediately, or once `until` completes.
    pub(super) fn respond(
        &mut self,
        now: ClockReading,
        response: ResultForSession,
        until: Option<BoxFuture<'static, ()>>,
    ) {
        match until {
            None => self.deliver_response(now, response),
            Some(until) => self.responses.push(DeferredResponse::After(until, Some(response))),
        }
    }

    fn deliver_response(&mut self, now: ClockReading, response: ResultForSession) {
        let tick = clock::tick(now);
        match response {
            ResultForSession::Published(token, reason) => self.session.handle_published(tick, token, reason),
            ResultForSession::Logged(token, acknowledgement) => self.acknowledge(now, token, acknowledgement),
            ResultForSession::Subscribed(stream, packet_id, reasons, rejected) => {
                if let Some(accepted) = self.accepted.as_mut().filter(|_| !rejected.is_empty()) {
                    accepted.subscriptions.remove(&rejected);
                }
                self.session.handle_subscribed(tick, stream, packet_id, reasons);
            }
            ResultForSession::Unsubscribed(stream, packet_id, reasons) => {
                self.session.handle_unsubscribed(tick, stream, packet_id, reasons);
            }
            ResultForSession::Sending(packet_ids) => {
                packet_ids.into_iter().for_each(|packet_id| self.session.handle_sending(tick, packet_id));
            }
            ResultForSession::Received(packet_ids) => {
                packet_ids.into_iter().for_each(|packet_id| self.session.handle_received(tick, packet_id));
            }
            ResultForSession::Released(packet_ids) => {
                packet_ids.into_iter().for_each(|packet_id| self.session.handle_released(tick, packet_id));
            }
        }
    }

    /// Returns whether a SUBACK is pending. Retained messages must follow the SUBACK, because devices expect
    /// it to be the next packet. The order is then the same as when no other node has to be notified.
    pub(super) fn has_pending_suback(&self) -> bool {
        self.responses.iter().any(DeferredResponse::is_suback)
    }

    /// Delivers the responses that are ready.
    pub(super) fn poll_responses(&mut self, cx: &mut Context<'_>, now: ClockReading) -> MadeProgress {
        if self.responses.is_empty() {
            return false;
        }
        let mut responses = std::mem::take(&mut self.responses);
        let before = responses.len();
        responses.retain_mut(|deferred| match deferred.poll(cx) {
            Poll::Pending => true,
            Poll::Ready(response) => {
                if let Some(response) = response {
                    self.deliver_response(now, response);
                }
                false
            }
        });
        let is_progress = responses.len() < before;
        if !responses.is_empty() {
            // Delivering a response may have queued more.
            responses.append(&mut self.responses);
            self.responses = responses;
        }
        is_progress
    }
}
