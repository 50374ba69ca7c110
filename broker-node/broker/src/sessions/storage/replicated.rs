//! Storage in the message log, for `sessions = replicated`.

use std::cell::Cell;
use std::sync::Arc;
use std::task::Context;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_message_log::{Outcome, Position};
use revoq_mqtt::{PacketId, QoS, ReasonCode, TopicFilter, matches};
use revoq_ordering::{RetainedSource, SnapshotPage, SnapshotProgress, SnapshotRead};
use revoq_session::{
    Delivery, DeliveryProgress, Message, MonotonicMillis, PublishAckToken, Session, SessionState,
    SubscriptionParameters,
};
use tokio::sync::oneshot;

use super::{ExchangeUpdate, LocalStorage, SessionStorage, StoredSubscription};
use crate::log_client::{LogCommandResult, MemoryTurn, PendingPublish, SessionClaim, StorageResponse};
use crate::router::{PublisherIdentity, SYS, TenantRouter};

/// The longest time until delivery progress is reported to the log, in milliseconds. Unreported messages are
/// redelivered if this node crashes. The report may wait another 25 ms for a frame and an entry.
const REPORT_INTERVAL_MS: u64 = 175;
/// Reports are due at multiples of this time, so that many sessions share a wake-up and a frame.
const REPORT_ALIGNMENT_MS: u64 = 25;
/// This many finished messages are reported at once. Applying a larger report would delay other commands.
const REPORT_MESSAGES: usize = 1000;
/// The maximum number of stored messages handed to the session when they cannot be sent immediately. At QoS
/// 2, each one needs a request to the log.
const UNFINISHED_MAX: usize = 64;

/// A connection's claim, and its work in progress with the log. Only a persistent session has a queue.
pub(crate) struct ReplicatedStorage {
    claim: SessionClaim,
    /// Resolves when the log has capacity again.
    room: Option<oneshot::Receiver<()>>,
    /// Whether the connection has found the log full since it last polled.
    needs_room: Cell<bool>,
    /// The pending read of the next page of queued messages.
    page: Option<BoxFuture<'static, ()>>,
    turn: MemoryTurn,
    /// The number of queued messages that the session holds and has not finished.
    unfinished: usize,
    /// Delivery progress not yet reported to the log.
    progress: DeliveryProgress,
    report_at: Option<MonotonicMillis>,
    /// The log may delete the messages up to this position or restore them differently, because their
    /// subscription has ended or changed.
    unsubscribed_until: Position,
}

impl ReplicatedStorage {
    pub(crate) fn new(claim: SessionClaim) -> ReplicatedStorage {
        ReplicatedStorage {
            claim,
            room: None,
            needs_room: Cell::new(false),
            page: None,
            turn: MemoryTurn::default(),
            unfinished: 0,
            progress: DeliveryProgress::default(),
            report_at: None,
            unsubscribed_until: Position::START,
        }
    }

    fn report_progress(&mut self, retained: &mut SnapshotProgress) {
        if self.report_at.take().is_some() {
            self.claim.report_progress(std::mem::take(&mut self.progress));
            retained
                .take_checkpoints()
                .iter()
                .for_each(|checkpoint| self.claim.report_checkpoint(checkpoint));
        }
    }

    /// Records the identifiers of QoS 2 messages. A retained message also needs a copy, and so do the earlier
    /// ones that are in flight, so that the subscription's cursor can pass it.
    fn record_sending(
        &self,
        exchanges: &[(PacketId, u64)],
        session: &Session,
        retained: &mut SnapshotProgress,
    ) -> StorageResponse {
        if session.must_record_unacknowledged() {
            let mut earlier = session.unacknowledged();
            earlier.retain(|(_, delivery)| {
                delivery.position().is_some_and(|at| retained.uncopied(at).is_none())
            });
            self.claim.record_unacknowledged(&earlier);
        }
        let sent = is_done(self.claim.record_sent(exchanges));
        let uncopied =
            |(packet_id, position): (PacketId, u64)| Some((packet_id, retained.uncopied(position)?.clone()));
        let sending: Vec<_> = exchanges.iter().copied().filter_map(uncopied).collect();
        if sending.is_empty() {
            return sent;
        }
        let in_flight = session.unacknowledged().into_iter();
        let mut copies: Vec<_> = in_flight
            .filter_map(|(packet_id, delivery)| uncopied((packet_id, delivery.position()?)))
            .collect();
        copies.extend(sending);
        let copies: Vec<_> = copies.iter().map(|(packet_id, delivery)| (*packet_id, delivery)).collect();
        self.claim.record_unacknowledged(&copies);
        let copied = self.claim.copy_in_flight(&copies, retained);
        async move {
            if let Some(copied) = copied {
                // Without a copy, the message is still sent.
                let _ = copied.await;
            }
            sent.await
        }
        .boxed()
    }
}

fn is_done(response: oneshot::Receiver<LogCommandResult>) -> StorageResponse {
    response.map(|response| response.is_ok_and(|result| result.outcome == Outcome::Done)).boxed()
}

impl SessionStorage for ReplicatedStorage {
    fn submit(
        &self,
        router: &TenantRouter,
        from: PublisherIdentity,
        message: Arc<Message>,
        token: Option<PublishAckToken>,
        must_retain: bool,
    ) -> PendingPublish {
        self.claim.submit(router, from, message, token, must_retain)
    }

    fn retained_sources(&self, filter: &TopicFilter, version: u64) -> [Option<RetainedSource>; 2] {
        // Under `$SYS`, the node's statistics are local and the states of bridges are in the log.
        [
            filter.as_bytes().starts_with(SYS).then_some(RetainedSource::Node(version)),
            Some(RetainedSource::Log),
        ]
    }

    fn read_retained(&self, router: &TenantRouter, read: &SnapshotRead) -> BoxFuture<'static, SnapshotPage> {
        match read.source {
            RetainedSource::Node(_) => LocalStorage.read_retained(router, read),
            RetainedSource::Log => self.claim.read_retained(read),
        }
    }

    fn until_unavailable(&self) -> BoxFuture<'static, ()> {
        self.claim.log_client().clone().until_reads_stall().boxed()
    }

    fn has_room(&self) -> bool {
        let has_room = self.claim.log_client().has_room(self.claim.tenant());
        self.needs_room.set(self.needs_room.get() || !has_room);
        has_room
    }

    fn poll(&mut self, cx: &mut Context<'_>, session: &Session) -> bool {
        if self.needs_room.take() && self.room.is_none() {
            self.room = Some(self.claim.log_client().until_room(self.claim.tenant()));
        }
        if self.page.is_none()
            && let Some(reader) = self.claim.queue_reader()
        {
            let next = reader.next_page();
            if next.is_some() || self.turn.is_active() {
                if !reader.is_admitted() {
                    self.turn.finish_read();
                }
                if self.turn.poll(cx, &self.claim, session, reader.wanted_bytes()) {
                    reader.admit();
                }
                let next = next.filter(|_| reader.wanted_bytes().is_none());
                self.page = next.map(|after| self.claim.read_page(reader, after));
            }
        }
        // An error from the channel also signals capacity.
        self.room.take_if(|room| room.poll_unpin(cx).is_ready()).is_some()
            | self.page.take_if(|page| page.poll_unpin(cx).is_ready()).is_some()
    }

    fn has_queue(&self) -> bool {
        self.claim.is_persistent()
    }

    fn subscribe(
        &self,
        filter: &TopicFilter,
        terms: SubscriptionParameters,
        is_new: bool,
    ) -> Option<BoxFuture<'static, StoredSubscription>> {
        let stored = move |response: Result<LogCommandResult, _>| {
            let LogCommandResult { position, outcome } = response.unwrap_or(LogCommandResult::LOG_REPLACED);
            match outcome {
                Outcome::Subscribed { filter: queue, since, .. } => {
                    StoredSubscription::Stored(queue.map(|_| if is_new { since } else { position }))
                }
                Outcome::TakenOver => StoredSubscription::TakenOver,
                Outcome::Full => StoredSubscription::Rejected(ReasonCode::QuotaExceeded),
                _ => StoredSubscription::Rejected(ReasonCode::ImplementationSpecificError),
            }
        };
        Some(self.claim.subscribe(filter, terms)?.map(stored).boxed())
    }

    fn unsubscribe(&self, filter: &TopicFilter) -> Option<StorageResponse> {
        Some(self.claim.unsubscribe(filter)?.map(|response| response.is_ok()).boxed())
    }

    fn keep_in_flight(
        &mut self,
        filters: &[TopicFilter],
        session: &Session,
        retained: &mut SnapshotProgress,
    ) {
        let Some(reader) = self.claim.queue_reader() else { return };
        self.unsubscribed_until = reader.last_position();
        let filters: Vec<_> =
            filters.iter().map(|filter| filter.inner().unwrap_or_else(|| filter.clone())).collect();
        let mut copies = session.unacknowledged();
        copies
            .retain(|(_, delivery)| filters.iter().any(|filter| matches(filter, delivery.message().topic())));
        if !copies.is_empty() {
            // The identifiers may have been used for messages that the log still counts as in flight.
            self.report_progress(retained);
            self.claim.record_unacknowledged(&copies);
            self.claim.copy_in_flight(&copies, retained);
        }
    }

    fn deliver_queued(
        &mut self,
        session: &mut Session,
        now: MonotonicMillis,
        limit: Position,
        may_receive: &dyn Fn(&Delivery) -> bool,
    ) -> bool {
        let Some(reader) = self.claim.queue_reader() else { return false };
        let mut is_progress = false;
        while let Some(delivery) = reader.next_if(|delivery| {
            delivery.position() <= Some(limit.0)
                && (session.wants_stream_deliveries(delivery.stream())
                    || (self.unfinished < UNFINISHED_MAX && session.has_room_for(delivery)))
        }) {
            is_progress = true;
            if may_receive(&delivery) {
                self.unfinished += 1;
                session.handle_delivery(now, &delivery);
            } else {
                reader.discard(&delivery);
            }
        }
        is_progress
    }

    fn has_delivered(&self, until: Position) -> bool {
        self.claim.queue_reader().is_none_or(|reader| reader.has_delivered(until))
    }

    fn held_memory(&self) -> usize {
        self.claim.queue_reader().map_or(0, |reader| reader.memory())
    }

    fn withdraw(&self, may_receive: &dyn Fn(&Delivery) -> bool) {
        self.claim.queue_reader().into_iter().for_each(|reader| reader.retain_authorized(may_receive));
    }

    fn collect_progress(
        &mut self,
        session: &mut Session,
        retained: &mut SnapshotProgress,
        now: MonotonicMillis,
    ) -> u64 {
        let Some(reader) = self.claim.queue_reader() else { return 0 };
        let mut progress = session.take_progress();
        let delivered = progress.finished.len() as u64;
        retained.handle_progress(&mut progress);
        let DeliveryProgress { finished, completed } = progress;
        let queued = finished.iter().filter(|position| !SnapshotProgress::is_synthetic(**position)).count();
        self.unfinished = self.unfinished.saturating_sub(queued);
        let dropped = reader.dropped_count();
        if self.report_at.is_none()
            && (delivered > 0 || !completed.is_empty() || retained.has_checkpoints() || dropped > 0)
        {
            self.report_at = Some(now + (REPORT_INTERVAL_MS - now.0 % REPORT_ALIGNMENT_MS));
        }
        self.progress.finished.extend(finished);
        self.progress.completed.extend(completed);
        if self.report_at.is_some_and(|at| at <= now)
            || self.progress.finished.len() + dropped >= REPORT_MESSAGES
        {
            self.report_progress(retained);
        }
        delivered
    }

    fn next_report(&self) -> Option<MonotonicMillis> {
        self.report_at
    }

    fn record(
        &mut self,
        update: &ExchangeUpdate,
        session: &Session,
        retained: &mut SnapshotProgress,
    ) -> StorageResponse {
        match update {
            ExchangeUpdate::Sending(exchanges) => {
                // Report completed exchanges first, because their identifiers may be reused.
                self.report_progress(retained);
                self.record_sending(exchanges, session, retained)
            }
            ExchangeUpdate::Received(packet_ids) => is_done(self.claim.record_received(packet_ids)),
            ExchangeUpdate::Released(packet_ids) => self
                .claim
                .release_packet_ids(packet_ids)
                .map_or_else(|| std::future::ready(true).boxed(), is_done),
        }
    }

    fn close(&mut self, state: Option<&SessionState>, retained: &mut SnapshotProgress) {
        self.turn = MemoryTurn::default();
        self.report_progress(retained);
        let Some(state) = state.filter(|_| self.has_queue()) else { return };
        let mut in_flight: Vec<_> = state.unacknowledged().collect();
        self.claim.record_unacknowledged(&in_flight);
        let needs_copy = |position: u64| {
            Position(position) <= self.unsubscribed_until || retained.uncopied(position).is_some()
        };
        in_flight.retain(|(_, delivery)| {
            delivery.qos() > QoS::AtMostOnce && delivery.position().is_some_and(needs_copy)
        });
        if self.claim.copy_in_flight(&in_flight, retained).is_none() {
            // The cursors may still pass the messages that follow an earlier copy.
            retained
                .checkpoints_with_copies()
                .into_iter()
                .for_each(|reached| self.claim.report_checkpoint(reached));
        }
    }

    fn claim(&self) -> Option<&SessionClaim> {
        Some(&self.claim)
    }

    fn into_claim(self: Box<Self>) -> Option<SessionClaim> {
        Some(self.claim)
    }
}
