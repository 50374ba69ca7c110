//! Passes a client's live, retained and queued messages to its session, in order.

use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use revoq_message_log::Position;
use revoq_ordering::{DeliverySink, RetainedSource, SnapshotPage, SnapshotRead};
use revoq_session::{Delivery, MonotonicMillis, Session, SessionState};

use super::storage::SessionStorage;
use super::{ClientSubscriptions, ExchangeUpdate};
use crate::access::ClientRights;
use crate::clock;
use crate::log_client::{MemoryTurn, StorageResponse};
use crate::registry::ConnectionEntry;
use crate::router::TenantRouter;

/// The node's store responds at once, and any number of its pages may be empty. A connection yields after this many.
const READS_PER_POLL: usize = 4;

/// A read of retained messages that storage has not answered yet.
pub(crate) struct PendingRead {
    read: SnapshotRead,
    page: BoxFuture<'static, SnapshotPage>,
    /// Resolves when nothing should wait for the page any longer.
    unavailable: Option<BoxFuture<'static, ()>>,
}

struct SessionSink<'a> {
    session: &'a mut Session,
    storage: &'a dyn SessionStorage,
    router: &'a TenantRouter,
    rights: &'a ClientRights,
    now: MonotonicMillis,
}

/// Applies the client's delivery filter, and counts a denial.
#[inline]
fn passes_filter(rights: &ClientRights, router: &TenantRouter, delivery: &Delivery) -> bool {
    let is_denied = rights.filters_out(delivery);
    if is_denied {
        router.metrics().denials.receive.inc();
    }
    !is_denied
}

impl DeliverySink for SessionSink<'_> {
    fn may_receive(&mut self, retained: &Delivery) -> bool {
        passes_filter(self.rights, self.router, retained)
    }

    fn has_received_queue(&mut self, until: Position) -> bool {
        self.storage.has_delivered(until)
    }

    fn has_room(&mut self, delivery: &Delivery, may_queue: bool) -> bool {
        self.session.wants_stream_deliveries(delivery.stream())
            || (may_queue && self.session.has_room_for(delivery))
    }

    #[inline]
    fn deliver(&mut self, delivery: Delivery) {
        self.session.handle_delivery(self.now, &delivery);
        if !self.session.is_closed() {
            return;
        }
        // The session's queue is full, so it takes neither this message nor those that follow.
        if delivery.is_transferable() {
            self.router.transfer(&delivery);
        } else {
            self.router.metrics().dropped.inc();
        }
    }
}

impl ClientSubscriptions {
    fn sink<'a>(&'a self, session: &'a mut Session, now: MonotonicMillis) -> SessionSink<'a> {
        SessionSink {
            session,
            storage: &*self.storage,
            router: &self.tenant_router,
            rights: &self.rights,
            now,
        }
    }

    /// Passes a live message to the session, unless it must wait for retained messages.
    #[inline]
    pub(crate) fn deliver_live(&mut self, session: &mut Session, now: MonotonicMillis, delivery: Delivery) {
        // A shared message is not passed on: it would circulate forever if no member may receive it.
        if !passes_filter(&self.rights, &self.tenant_router, &delivery) {
            return;
        }
        let config = self.tenant_router.session_config();
        match self.snapshots.handle_live(delivery, &self.filters, config) {
            Some(delivery) => self.sink(session, now).deliver(delivery),
            None if self.snapshots.is_full(config) => self.overtake(session),
            None => {}
        }
    }

    /// Lets live messages overtake the retained messages that remain.
    fn overtake(&mut self, session: &mut Session) {
        self.tenant_router.metrics().limits.retained_order.inc();
        let released = self.snapshots.overtake(&mut self.filters);
        if session.is_closed() {
            return released.iter().for_each(|delivery| self.abandon(delivery));
        }
        let mut sink = self.sink(session, clock::tick(clock::now()));
        released.into_iter().for_each(|delivery| sink.deliver(delivery));
    }

    /// Passes retained and queued messages to the session while it has room. Returns whether anything changed.
    #[inline]
    pub(crate) fn deliver_stored(&mut self, session: &mut Session, now: MonotonicMillis) -> bool {
        if session.is_closed() {
            return false;
        }
        let router = &*self.tenant_router;
        let rights = &self.rights;
        let may_receive = |delivery: &Delivery| passes_filter(rights, router, delivery);
        let queued = self.storage.deliver_queued(session, now, self.snapshots.queue_limit(), &may_receive);
        let storage = &*self.storage;
        queued | self.snapshots.deliver(&mut SessionSink { session, storage, router, rights, now })
    }

    /// Drives the reads from storage. Returns whether any has completed.
    #[inline]
    pub(crate) fn poll_storage(&mut self, cx: &mut Context<'_>, session: &mut Session) -> bool {
        let has_snapshots = !self.snapshots.is_empty() || self.read.is_some() || self.turn.is_active();
        if has_snapshots {
            self.poll_turn(cx, session);
        }
        let is_progress =
            self.storage.poll(cx, session) | (has_snapshots && self.poll_snapshots(cx, session));
        self.snapshots.charge_pages(self.tenant_router.session_config());
        is_progress
    }

    /// While memory is short, keeps only the retained pages that can be delivered, and reads the others in turn.
    fn poll_turn(&mut self, cx: &mut Context<'_>, session: &Session) {
        let Some(claim) = self.storage.claim() else { return };
        let budget = &claim.log_client().read_ahead;
        let has_received_queue = |until| self.storage.has_delivered(until);
        if budget.is_short() {
            self.snapshots.defer_blocked(has_received_queue);
        }
        if self.read.is_none() {
            // The subscription may have ended before its page was requested.
            self.turn.finish_read();
        }
        let deferred = self.snapshots.next_deferred(has_received_queue);
        if self.turn.poll(cx, claim, session, deferred.map(|(_, bytes)| bytes))
            && let Some((request, _)) = deferred
        {
            self.snapshots.admit(request);
        }
    }

    /// Reads the pages that the snapshots need next. Returns whether anything changed.
    pub(super) fn poll_snapshots(&mut self, cx: &mut Context<'_>, session: &mut Session) -> bool {
        let mut is_progress = self.read.take().is_some_and(|pending| self.poll_read(cx, *pending));
        let mut reads = 0;
        while let Some(read) = self.snapshots.next_read() {
            let page = self.storage.read_retained(&self.tenant_router, &read);
            is_progress |= self.poll_read(cx, PendingRead { read, page, unavailable: None });
            reads += 1;
            if reads == READS_PER_POLL {
                cx.waker().wake_by_ref();
                break;
            }
        }
        if let Some(pending) = self.read.as_mut().filter(|_| self.snapshots.waits_for_log()) {
            let unavailable = pending.unavailable.get_or_insert_with(|| self.storage.until_unavailable());
            if unavailable.poll_unpin(cx).is_ready() {
                pending.unavailable = None;
                self.overtake(session);
                is_progress = true;
            }
        }
        is_progress
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, mut pending: PendingRead) -> bool {
        let Poll::Ready(page) = pending.page.poll_unpin(cx) else {
            self.read = Some(Box::new(pending));
            return false;
        };
        self.snapshots.handle_page(&pending.read, page, &mut self.filters);
        if pending.read.source == RetainedSource::Log
            && !self.turn.finish_read()
            && self.tenant_router.session_config().backlog.is_short()
        {
            self.snapshots.defer(pending.read.request);
        }
        true
    }

    /// Drops the waiting messages that the client may no longer receive, and returns those that are live.
    pub(crate) fn withdraw_unauthorized(&mut self) -> Vec<Delivery> {
        let may_receive = |delivery: &Delivery| self.rights.may_receive(delivery);
        self.storage.withdraw(&may_receive);
        self.snapshots.withdraw(may_receive)
    }

    /// The memory of loaded retained and queued messages, and of the live messages that wait for them, in bytes.
    #[inline]
    pub(crate) fn held_memory(&self) -> usize {
        self.snapshots.held_memory() + self.storage.held_memory()
    }

    /// Passes the session's delivery progress to storage. Stored messages count as delivered when they are
    /// finished, because until then a later connection may read them again.
    #[inline]
    pub(crate) fn collect_progress(&mut self, session: &mut Session, now: MonotonicMillis) {
        let finished = self.storage.collect_progress(session, &mut self.snapshots.progress, now);
        if finished > 0 {
            self.tenant_router.count_delivered(finished);
        }
    }

    /// When [`ClientSubscriptions::collect_progress`] is due.
    #[inline]
    pub(crate) fn next_report(&self) -> Option<MonotonicMillis> {
        self.storage.next_report()
    }

    /// Records a step of QoS 2 exchanges in storage.
    pub(crate) fn record(
        &mut self,
        update: &ExchangeUpdate,
        session: &mut Session,
        now: MonotonicMillis,
    ) -> StorageResponse {
        self.collect_progress(session, now);
        self.storage.record(update, session, &mut self.snapshots.progress)
    }

    /// Records the final state of a connection that has ended. Held messages return to its mailbox.
    pub(crate) fn close(
        &mut self,
        entry: &ConnectionEntry,
        session: &mut Session,
        state: Option<&SessionState>,
    ) {
        self.collect_progress(session, clock::tick(clock::now()));
        self.storage.close(state, &mut self.snapshots.progress);
        self.read = None;
        self.finished_parts = None;
        self.turn = MemoryTurn::default();
        entry.mailbox.put_back(&mut self.snapshots.suspend());
    }
}
