//! Responses to the client that wait for storage or for other nodes. Other processing continues in the
//! meantime, and PUBACK packets are still sent in message order.

use std::future::ready;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_credentials::Cause;
use revoq_mqtt::ReasonCode;
use revoq_session::{Delivery, PublishAckToken};

use super::MqttConnection;
use super::run::MadeProgress;
use crate::clock::{self, ClockReading};
use crate::gate::DisconnectCause;
use crate::history::Explanation;
use crate::log_client::{PendingAcknowledgement, PublishAcknowledgement};
use crate::sessions::ExchangeUpdate;

/// Resolves to the result for the session, or to `None` if another connection has the session.
pub(super) type DeferredResponse = BoxFuture<'static, Option<ResultForSession>>;

/// A result to pass to the session.
pub(super) enum ResultForSession {
    /// The outcome of a PUBLISH, which has no token at QoS 0.
    Published(Option<PublishAckToken>, PublishAcknowledgement),
    /// Storage has recorded this step.
    Recorded(ExchangeUpdate),
    /// The response to a certificate request.
    Renewed(Delivery),
}

impl MqttConnection {
    /// Acknowledges a routed message once its outcome is known.
    #[inline]
    pub(super) fn respond_to_publish(
        &mut self,
        now: ClockReading,
        token: Option<PublishAckToken>,
        acknowledgement: PendingAcknowledgement,
    ) {
        let published = move |acknowledgement| Some(ResultForSession::Published(token, acknowledgement));
        match acknowledgement {
            PendingAcknowledgement::Now(PublishAcknowledgement::Accepted(reason)) => {
                if let Some(token) = token {
                    self.has_posted |= reason == ReasonCode::Success;
                    self.session.handle_published(clock::tick(now), token, reason);
                }
            }
            // This outcome may end the connection, so earlier messages are acknowledged first.
            PendingAcknowledgement::Now(other) => self.responses.push(ready(published(other)).boxed()),
            PendingAcknowledgement::Later(later) => self.responses.push(later.map(published).boxed()),
        }
    }

    /// Continues QoS 2 exchanges once storage has recorded a step.
    pub(super) fn record(&mut self, now: ClockReading, update: ExchangeUpdate) {
        let Some(client) = &mut self.accepted else { return };
        let recorded = client.subscriptions.record(&update, &mut self.session, clock::tick(now));
        self.responses.push(
            recorded.map(|is_recorded| is_recorded.then_some(ResultForSession::Recorded(update))).boxed(),
        );
    }

    /// Delivers the responses that are ready.
    pub(super) fn poll_responses(&mut self, cx: &mut Context<'_>, now: ClockReading) -> MadeProgress {
        if self.responses.is_empty() {
            return false;
        }
        let mut responses = std::mem::take(&mut self.responses);
        let before = responses.len();
        responses.retain_mut(|deferred| {
            let Poll::Ready(response) = deferred.poll_unpin(cx) else { return true };
            response.into_iter().for_each(|response| self.deliver_response(now, response));
            false
        });
        let is_progress = responses.len() < before;
        if !responses.is_empty() {
            self.responses = responses;
        }
        is_progress
    }

    fn deliver_response(&mut self, now: ClockReading, response: ResultForSession) {
        let session = &mut self.session;
        let tick = clock::tick(now);
        match response {
            ResultForSession::Renewed(response) => {
                self.is_renewing = false;
                session.handle_delivery(tick, &response);
            }
            ResultForSession::Published(token, acknowledgement) => {
                self.acknowledge(now, token, acknowledgement);
            }
            ResultForSession::Recorded(ExchangeUpdate::Sending(exchanges)) => {
                exchanges.into_iter().for_each(|(packet_id, _)| session.handle_sending(tick, packet_id));
            }
            ResultForSession::Recorded(ExchangeUpdate::Received(packet_ids)) => {
                packet_ids.into_iter().for_each(|packet_id| session.handle_received(tick, packet_id));
            }
            ResultForSession::Recorded(ExchangeUpdate::Released(packet_ids)) => {
                packet_ids.into_iter().for_each(|packet_id| session.handle_released(tick, packet_id));
            }
        }
    }

    fn acknowledge(
        &mut self,
        now: ClockReading,
        token: Option<PublishAckToken>,
        acknowledgement: PublishAcknowledgement,
    ) {
        let Some(entry) = self.accepted.as_ref().map(|accepted| accepted.registered.entry()) else { return };
        let reason = match acknowledgement {
            PublishAcknowledgement::Accepted(reason) => reason,
            PublishAcknowledgement::TakenOver => return,
            PublishAcknowledgement::LogReplaced => {
                return self.server.shut(entry, DisconnectCause::LogReplaced);
            }
            PublishAcknowledgement::Refused(reason, cause) => {
                let limits = &self.server.metrics.limits;
                let is_full = reason == ReasonCode::QuotaExceeded;
                let refusals = if is_full { &limits.log_quota } else { &limits.log_message_size };
                refusals.inc();
                if token.is_none() || !entry.version.is_v5() {
                    // The reason cannot be sent to the client, so record it for the operator.
                    let device = entry.qualified_device();
                    let why = Explanation::new(Cause::MessageRefused, cause);
                    self.server.record_rejection(entry.address, Some(entry.shown_id()), &why, device);
                    if token.is_some() {
                        // In MQTT 3, any acknowledgement means success. Unlike a cut, closing the connection
                        // this way still sends the acknowledgements of earlier messages.
                        self.session.handle_eof(clock::tick(now));
                    }
                    return;
                }
                reason
            }
        };
        if let Some(token) = token {
            self.session.handle_published(clock::tick(now), token, reason);
        }
    }
}
