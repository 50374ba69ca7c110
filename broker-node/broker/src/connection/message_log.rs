//! Clients whose sessions are in the message log: publishing to the log, and delivering queued messages from
//! it.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use revoq_message_log::{Outcome, Position};
use revoq_mqtt::{PacketId, ReasonCode, TopicFilter};
use revoq_routing::stable_hash;
use revoq_session::{Delivery, DeliveryProgress, Message, PublishAckToken, SessionOutput, StreamId};
use tokio::sync::oneshot;

use super::responses::{DeferredResponse, ResultForSession};
use super::{AcceptedClient, MqttConnection};
use crate::access::DisconnectCause;
use crate::clock::{self, ClockReading};
use crate::messages::log_client::{
    LogCommandResult, PendingAcknowledgement, PublishAcknowledgement, PublishQueue, RetainedPage,
    SessionClaim,
};
use crate::messages::sys_stats::TenantStats;
use crate::messages::{ClientSubscriptions, PublisherIdentity, retained_position};

/// How often delivery progress is reported to the log, in milliseconds. Unreported messages are redelivered
/// if this node crashes.
const REPORT_INTERVAL_MS: u64 = 200;
/// The maximum number of stored messages handed to the session when they cannot be sent immediately. At QoS
/// 2, each one needs a request to the log.
const UNFINISHED_MAX: usize = 64;

/// The maximum number of topics tracked while retained messages are read. Messages on further topics may be
/// reordered.
const TRACKED_TOPICS_MAX: usize = 10_000;

/// The log position of the last message delivered on each topic while retained messages are being read.
/// Messages published in the meantime take a different path, and an older message must not follow a newer
/// one.
#[derive(Default)]
struct LatestTopicPositions(HashMap<u64, Position>);

impl LatestTopicPositions {
    /// Returns whether a message is newer than the last one on its topic, and if so records it.
    fn record_if_newer(&mut self, message: &Message, position: Position) -> bool {
        let topic = stable_hash(message.topic().as_bytes());
        let has_room = self.0.len() < TRACKED_TOPICS_MAX;
        match self.0.get_mut(&topic) {
            Some(last) if *last >= position => return false,
            Some(last) => *last = position,
            None if has_room => _ = self.0.insert(topic, position),
            None => {}
        }
        true
    }
}

/// Additional connection state for a client whose session is in the message log.
#[derive(Default)]
pub(super) struct MessageLogState {
    outflow: PublishQueue,
    /// Resolves when the log has capacity again.
    room: Option<oneshot::Receiver<()>>,
    /// Whether the last read was skipped because of backpressure from the log.
    is_backpressured: bool,
    /// The pending read of the next page of queued messages.
    page: Option<BoxFuture<'static, ()>>,
    /// The pending read of retained messages for a subscription.
    retained: Option<BoxFuture<'static, RetainedPage>>,
    /// Resolves once the retained messages that were read have reached the session's queue.
    fetched: Option<BoxFuture<'static, ()>>,
    /// Present while retained messages remain to be read.
    newest: Option<LatestTopicPositions>,
    /// The number of stored messages that the session holds and has not finished.
    unfinished: usize,
    /// Delivery progress not yet reported to the log.
    progress: DeliveryProgress,
    /// When the next report is due, in milliseconds on the boot clock.
    report_at: Option<u64>,
}

impl MessageLogState {
    /// Queues an authorized message for publication.
    pub(super) fn publish(
        &mut self,
        claim: &SessionClaim,
        subscriptions: &ClientSubscriptions,
        message: Arc<Message>,
        token: Option<PublishAckToken>,
    ) {
        self.outflow.push((claim, subscriptions.tenant_router()), subscriptions.publisher(), message, token);
    }

    /// Returns when the next progress report is due.
    pub(super) fn due(&self) -> Option<u64> {
        self.report_at
    }

    /// Publishes the remaining messages in the background after the connection has ended.
    pub(super) fn finish(self, subscriptions: &ClientSubscriptions) {
        if !self.outflow.is_empty() {
            let (router, from) = (subscriptions.tenant_router().clone(), subscriptions.publisher());
            tokio::spawn(self.outflow.finish(router, from));
        }
    }
}

impl MqttConnection {
    fn claim(&self) -> Option<&SessionClaim> {
        self.accepted.as_ref()?.subscriptions.claim.as_deref()
    }

    /// Returns whether reading from the client should pause because its messages would have to wait for the
    /// log.
    #[inline]
    pub(super) fn waits_for_log(&self) -> bool {
        let Some(log) = &self.log else { return false };
        log.outflow.is_backlogged() || self.claim().is_some_and(|claim| !claim.log_client().has_room())
    }

    /// Like `waits_for_log`, but records the result for `was_backpressured`.
    #[inline]
    pub(super) fn is_backpressured(&mut self) -> bool {
        let waits = self.waits_for_log();
        if let Some(log) = &mut self.log {
            log.is_backpressured = waits;
        }
        waits
    }

    /// Returns whether the last read was skipped because of backpressure from the log.
    #[inline]
    pub(super) fn was_backpressured(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.is_backpressured)
    }

    /// Returns whether `output` is a PUBLISH that the log must track by packet identifier.
    #[inline]
    pub(super) fn is_tracked_by_packet_id(&self, output: &SessionOutput) -> bool {
        let SessionOutput::Publish { token: Some(token), .. } = output else { return false };
        self.log.is_some() && token.packet_id().is_some()
    }

    /// Drives all work between this connection and the log. Returns `true` if it made progress.
    pub(super) fn poll_log(&mut self, cx: &mut Context<'_>, now: ClockReading) -> bool {
        if self.log.is_none() {
            return false;
        }
        let published = self.poll_outflow(cx, now);
        let has_room = self.poll_room(cx);
        let fetched = self.take_stored(cx, now) | self.take_logged_retained(cx, now);
        self.collect_progress(now);
        published | has_room | fetched
    }

    /// Publishes the messages that are ready, and acknowledges those whose outcome is known.
    fn poll_outflow(&mut self, cx: &mut Context<'_>, now: ClockReading) -> bool {
        let mut any = false;
        loop {
            let (Some(log), Some(AcceptedClient { subscriptions, .. })) = (&mut self.log, &self.accepted)
            else {
                return any;
            };
            let from: PublisherIdentity = subscriptions.publisher();
            let Poll::Ready(Some((token, verdict))) =
                log.outflow.poll_next(cx, subscriptions.tenant_router(), from)
            else {
                return any;
            };
            any = true;
            match verdict {
                PendingAcknowledgement::Now(accepted @ PublishAcknowledgement::Accepted(_)) => {
                    self.acknowledge(now, token, accepted);
                }
                // This outcome may end the connection, so earlier messages are acknowledged first.
                PendingAcknowledgement::Now(other) => {
                    self.responses.push(DeferredResponse::logged(
                        ready(Some(ResultForSession::Logged(token, other))).boxed(),
                    ));
                }
                PendingAcknowledgement::Later(later) => {
                    let response = later
                        .map(move |acknowledgement| Some(ResultForSession::Logged(token, acknowledgement)));
                    self.responses.push(DeferredResponse::logged(response.boxed()));
                }
            }
        }
    }

    /// Responds to a PUBLISH, which has no token at QoS 0.
    pub(super) fn acknowledge(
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
                    let device =
                        entry.principal.device.clone().map(|name| (entry.principal.tenant.clone(), name));
                    self.record_rejection(entry.address, Some(&entry.client_id), cause, device);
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

    /// Returns `true` once the log has capacity again, so that reading can resume.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> bool {
        let (Some(log), Some(AcceptedClient { subscriptions, .. })) = (&mut self.log, &self.accepted) else {
            return false;
        };
        let Some(log_client) = subscriptions.claim.as_ref().map(|claim| claim.log_client()) else {
            return false;
        };
        if log.room.is_none() && log_client.has_room() {
            return false;
        }
        let room = log.room.get_or_insert_with(|| log_client.until_room());
        // An error from the channel also signals capacity.
        let is_ready = room.poll_unpin(cx).is_ready();
        if is_ready {
            log.room = None;
        }
        is_ready
    }

    /// Returns whether the session now has room for pending messages from the log. Writing makes room, and
    /// nothing else wakes the task if the client sends no acknowledgement.
    pub(super) fn can_deliver_from_log(&mut self) -> bool {
        let (Some(log), Some(AcceptedClient { subscriptions, .. })) = (&self.log, &self.accepted) else {
            return false;
        };
        let Some(claim) = &subscriptions.claim else { return false };
        let may_read = log.retained.is_none()
            && log.fetched.is_none()
            && subscriptions.reads_log()
            && !self.has_pending_suback();
        let mut flows = |stream| self.session.wants_stream_deliveries(stream);
        claim.queue_reader().and_then(|reader| reader.next_stream()).is_some_and(&mut flows)
            || (may_read && subscriptions.next_log_cursor(flows).is_some())
    }

    /// Passes stored messages to the session as it accepts them, and reads another page when they run out.
    fn take_stored(&mut self, cx: &mut Context<'_>, now: ClockReading) -> bool {
        let Some(reader) = self.claim().and_then(|claim| claim.queue_reader().cloned()) else { return false };
        let mut any = false;
        while !self.session.is_closed() && self.ensure_rights_current(now) {
            let Some(log) = &mut self.log else { break };
            let (session, has_few) = (&mut self.session, log.unfinished < UNFINISHED_MAX);
            let next = reader.next_if(|delivery| {
                session.wants_stream_deliveries(delivery.stream())
                    || (has_few && session.has_room_for(delivery))
            });
            let Some(delivery) = next else { break };
            log.unfinished += 1;
            if let (Some(newest), Some(position), true) =
                (&mut log.newest, delivery.position(), delivery.message().retain())
            {
                // Ignore the result: a message that the log stored for a session is always delivered.
                newest.record_if_newer(delivery.message(), Position(position));
            }
            self.session.handle_delivery(clock::tick(now), &delivery);
            any = true;
        }
        let next_page = reader.next_page();
        let Some(log) = &mut self.log else { return any };
        if log.page.is_none()
            && let (Some(after), Some(AcceptedClient { subscriptions, .. })) = (next_page, &self.accepted)
        {
            log.page = subscriptions.claim.as_ref().map(|claim| claim.read_page(&reader, after));
        }
        if log.page.as_mut().is_some_and(|page| page.poll_unpin(cx).is_ready()) {
            log.page = None;
            any = true;
        }
        any
    }

    /// Delivers retained messages at the client's pace, after SUBACK.
    fn take_logged_retained(&mut self, cx: &mut Context<'_>, now: ClockReading) -> bool {
        let has_pending_suback = self.has_pending_suback();
        let (Some(log), Some(AcceptedClient { subscriptions, .. })) = (&mut self.log, &mut self.accepted)
        else {
            return false;
        };
        if subscriptions.reads_log() {
            log.newest.get_or_insert_default();
        } else {
            log.newest = None;
        }
        if log.fetched.as_mut().is_some_and(|fetched| fetched.poll_unpin(cx).is_ready()) {
            log.fetched = None;
        }
        if has_pending_suback || log.fetched.is_some() {
            return false;
        }
        if log.retained.is_none()
            && let Some(claim) = &subscriptions.claim
        {
            let next = subscriptions.next_log_cursor(|stream| self.session.wants_stream_deliveries(stream));
            log.retained = next.map(|cursor| claim.read_retained(&cursor.filter, cursor.after()));
        }
        let Some(Poll::Ready(page)) = log.retained.as_mut().map(|page| page.poll_unpin(cx)) else {
            return false;
        };
        log.retained = None;
        let newest = log.newest.get_or_insert_default();
        let (found, fetched) = subscriptions.handle_retained_page(page);
        log.fetched = fetched;
        let is_new = |(position, delivery): &(Position, Delivery)| {
            newest.record_if_newer(delivery.message(), *position)
        };
        let mut deliveries = found.into_iter().filter(is_new).map(|(_, delivery)| delivery).collect();
        if !subscriptions.reads_log() {
            // Reset immediately, because a client that subscribes again must get the same messages again.
            log.newest = None;
        }
        self.deliver_to_session(now, &mut deliveries);
        true
    }

    /// Returns whether a message may be delivered. While retained messages are being read, the newest message
    /// on each topic wins.
    #[inline]
    pub(super) fn is_in_order(&mut self, delivery: &Delivery) -> bool {
        let Some(newest) = self.log.as_mut().and_then(|log| log.newest.as_mut()) else { return true };
        retained_position(delivery)
            .is_none_or(|position| newest.record_if_newer(delivery.message(), position))
    }

    /// Collects delivery progress, and reports it to the log when a report is due.
    pub(super) fn collect_progress(&mut self, now: ClockReading) {
        let DeliveryProgress { finished, completed } = self.session.take_progress();
        self.count_delivered(finished.len() as u64);
        let has_dropped =
            self.claim().and_then(SessionClaim::queue_reader).is_some_and(|reader| reader.has_dropped());
        let Some(log) = &mut self.log else { return };
        log.unfinished = log.unfinished.saturating_sub(finished.len());
        let is_new = has_dropped || !finished.is_empty() || !completed.is_empty();
        log.progress.finished.extend(finished);
        log.progress.completed.extend(completed);
        if is_new && log.report_at.is_none() {
            log.report_at = Some(now.boot + REPORT_INTERVAL_MS);
        }
        if log.report_at.is_some_and(|at| at <= now.boot) {
            self.report_progress();
        }
    }

    /// Counts stored messages when they are finished. Until then, a later connection may read them again.
    fn count_delivered(&self, messages: u64) {
        if let Some(accepted) = self.accepted.as_ref().filter(|_| messages > 0) {
            self.server.metrics.delivered.inc_by(messages);
            TenantStats::add(&accepted.subscriptions.tenant_router().stats.sent, messages);
        }
    }

    /// Reports any pending delivery progress to the log.
    pub(super) fn report_progress(&mut self) {
        let Some(log) = &mut self.log else { return };
        if log.report_at.take().is_some() {
            let progress = std::mem::take(&mut log.progress);
            if let Some(claim) = self.claim() {
                claim.report_progress(progress);
            }
        }
    }

    /// Reports final progress to the log and publishes the client's remaining messages, after the connection
    /// has ended.
    pub(super) fn end_log(&mut self) {
        if self.log.is_none() {
            return;
        }
        self.collect_progress(clock::now());
        self.report_progress();
        if let (Some(log), Some(AcceptedClient { subscriptions, .. })) = (self.log.take(), &self.accepted) {
            log.finish(subscriptions);
        }
    }

    /// Records packet identifiers in the log before QoS 2 messages are sent with them.
    pub(super) fn record_sending(&mut self, now: ClockReading, exchanges: &[(PacketId, u64)]) {
        // Report completed exchanges first, because their identifiers may be reused.
        self.collect_progress(now);
        self.report_progress();
        let Some(logged) = self.claim().map(|claim| claim.record_sent(exchanges)) else { return };
        let packet_ids = exchanges.iter().map(|(packet_id, _)| *packet_id).collect();
        self.responses.push(DeferredResponse::logged(respond_when_applied(
            logged,
            ResultForSession::Sending(packet_ids),
        )));
    }

    /// Records in the log that the client has received these QoS 2 messages.
    pub(super) fn record_received(&mut self, packet_ids: Vec<PacketId>) {
        let Some(logged) = self.claim().map(|claim| claim.record_received(&packet_ids)) else { return };
        self.responses.push(DeferredResponse::logged(respond_when_applied(
            logged,
            ResultForSession::Received(packet_ids),
        )));
    }

    /// Records in the log that the client may reuse these identifiers for other QoS 2 messages.
    pub(super) fn record_released(&mut self, packet_ids: Vec<PacketId>) {
        let Some(logged) = self.claim().and_then(|claim| claim.release_packet_ids(&packet_ids)) else {
            return;
        };
        self.responses.push(DeferredResponse::logged(respond_when_applied(
            logged,
            ResultForSession::Released(packet_ids),
        )));
    }

    /// Sends UNSUBACK once the log has responded.
    pub(super) fn unsuback_when_logged(
        &mut self,
        now: ClockReading,
        (stream, packet_id): (StreamId, PacketId),
        reasons: Vec<ReasonCode>,
        logged: Vec<oneshot::Receiver<LogCommandResult>>,
    ) {
        let response = ResultForSession::Unsubscribed(stream, packet_id, reasons);
        if logged.is_empty() {
            return self.respond(now, response, None);
        }
        let all = async move {
            for one in logged {
                one.await.ok()?;
            }
            Some(response)
        };
        self.responses.push(DeferredResponse::logged(all.boxed()));
    }
}

/// Yields `response` once the log has applied a request, or `None` if the request was not applied because
/// another connection owns the session.
fn respond_when_applied(
    logged: oneshot::Receiver<LogCommandResult>,
    response: ResultForSession,
) -> BoxFuture<'static, Option<ResultForSession>> {
    logged.map(|logged| (logged.ok()?.outcome == Outcome::Done).then_some(response)).boxed()
}

/// Yields the SUBACK once the log has responded for each filter. Rejected filters must be rolled back.
pub(super) async fn suback_when_logged(
    (stream, packet_id): (StreamId, PacketId),
    mut reasons: Vec<ReasonCode>,
    announced: Option<BoxFuture<'static, ()>>,
    logged: Vec<(usize, TopicFilter, oneshot::Receiver<LogCommandResult>)>,
) -> Option<ResultForSession> {
    let mut rejected = Vec::new();
    for (index, filter, response) in logged {
        let reason = match response.await.ok()?.outcome {
            Outcome::Subscribed { .. } => continue,
            Outcome::TakenOver => return None,
            Outcome::Full => ReasonCode::QuotaExceeded,
            _ => ReasonCode::ImplementationSpecificError,
        };
        reasons[index] = reason;
        rejected.push(filter);
    }
    if let Some(announced) = announced {
        announced.await;
    }
    Some(ResultForSession::Subscribed(stream, packet_id, reasons, rejected))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use revoq_mqtt::{Publish, PublishProperties, QoS};
    use revoq_session::MonotonicMillis;

    use super::*;

    #[test]
    fn the_newest_message_on_each_topic_wins() {
        let mut newest = LatestTopicPositions::default();
        let message = |topic: &str| {
            let (topic, properties) = (topic.parse().expect("a topic"), PublishProperties::default());
            let (qos, payload) = (QoS::AtMostOnce, Bytes::new());
            Message::new(
                Publish { dup: false, qos, retain: true, topic, packet_id: None, properties, payload },
                MonotonicMillis(0),
            )
        };
        let passed = [("a", 2), ("a", 1), ("b", 1), ("a", 2), ("a", 3), ("b", 2)]
            .map(|(topic, position)| newest.record_if_newer(&message(topic), Position(position)));
        assert_eq!(passed, [true, false, true, false, true, true]);
    }
}
