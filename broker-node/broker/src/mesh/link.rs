//! The sending side of a link to one peer: a plain value that publishers fill and the open stream drains.
//!
//! ```text
//!          begin              open: peer hello received           end
//!   Down ─────────▶ Greeting ───────────────────────▶ Open ─────────────▶ Down
//!                   our hello is sent                 local subscriptions, then items in order
//! ```
//!
//! A new stream replaces any existing one. Streams are numbered, so the task that serves the old one can
//! tell.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use revoq_message::MonotonicMillis;
use revoq_proto::v1::MeshFrame;
use revoq_proto::v1::mesh_frame::Hello;
use revoq_routing::{FilterKey, FilterShape, InterestNotice};
use tokio::sync::oneshot;

use super::outbox::{
    DiscardedMeshItems, ForwardedMessage, MeshOutbox, OfferId, OutboxFull, OutboxLimit, TrafficReport,
};
use crate::clock::ClusterEpoch;

/// A peer that has acknowledged nothing for this long is considered stalled.
const STALL_TIMEOUT_MS: u64 = 250;

/// The send state of a link.
#[derive(Debug, Default)]
pub(super) struct MeshLinkSendState {
    outbox: MeshOutbox,
    stream: u64,
    phase: LinkPhase,
    /// Sent first.
    hello: Option<Hello>,
    /// The subscriptions of local clients, in parts. Sent before any item.
    announcement: VecDeque<Bytes>,
    /// The checksum of the announcement and all later notices.
    interest: u64,
    /// The number of the last item that is a subscription notice.
    last_notice: u64,
    /// The number of the last item that asks for an immediate acknowledgement.
    last_flush: u64,
    /// The last item that the peer acknowledged on this stream.
    acknowledged: Option<u64>,
    /// The last item received from the peer.
    received: u64,
    /// The value of `received` in the last frame with items or a heartbeat.
    reported: Option<u64>,
    /// A frame is due, even if there are no items.
    is_frame_due: bool,
    /// Waiters for the peer's acknowledgement, by item number.
    ack_waiters: VecDeque<(u64, oneshot::Sender<()>)>,
    /// Publishers waiting for the backlog to shrink.
    blocked_publishers: Vec<oneshot::Sender<()>>,
    /// When the peer's acknowledgements last advanced.
    progressed: MonotonicMillis,
    waker: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LinkPhase {
    #[default]
    Down,
    Greeting,
    Open,
}

/// All subscriptions of local clients, sent at the start of a stream.
pub(super) struct InterestAnnouncement {
    /// Contains at least one part, which may be empty.
    pub(super) parts: VecDeque<Bytes>,
    /// [`OwnInterest::sum`](revoq_routing::OwnInterest::sum).
    pub(super) sum: u64,
}

impl MeshLinkSendState {
    /// Creates a link that is down.
    pub(super) fn new(limit: OutboxLimit) -> MeshLinkSendState {
        MeshLinkSendState { outbox: MeshOutbox::new(limit), ..MeshLinkSendState::default() }
    }

    /// Starts a stream with our `hello`, replacing any previous stream.
    pub(super) fn begin(&mut self, stream: u64, hello: Hello, received: u64) {
        self.stream = stream;
        self.received = received;
        self.phase = LinkPhase::Greeting;
        self.hello = Some(hello);
        self.release_waiters();
    }

    /// Opens the stream after the peer's hello, which acknowledges every item up to `received`. Returns the
    /// number of items to resend, or 0 if another stream has started.
    pub(super) fn open(&mut self, stream: u64, received: u64, announcement: InterestAnnouncement) -> usize {
        if (self.stream, self.phase) != (stream, LinkPhase::Greeting) {
            return 0;
        }
        let resent = self.outbox.reopen(received);
        self.phase = LinkPhase::Open;
        self.announcement = announcement.parts;
        self.interest = announcement.sum;
        self.wake();
        resent
    }

    /// Ends the stream. Returns `false` if it was already replaced or ended.
    pub(super) fn end(&mut self, stream: u64) -> bool {
        let is_current = self.stream == stream && self.phase != LinkPhase::Down;
        if is_current {
            self.phase = LinkPhase::Down;
            self.release_waiters();
        }
        is_current
    }

    /// Releases everything that waits on the old stream. The next stream starts with a full announcement.
    fn release_waiters(&mut self) {
        self.announcement.clear();
        self.ack_waiters.clear();
        self.blocked_publishers.clear();
        self.is_frame_due = false;
        self.acknowledged = None;
        self.reported = None;
        self.wake();
    }

    /// Whether the peer currently receives subscription updates.
    pub(super) fn is_open(&self) -> bool {
        self.phase == LinkPhase::Open
    }

    /// Enqueues a message if there is room. If the backlog is long, returns a receiver that resolves once the
    /// backlog has shrunk. Publishers that wait for this receiver keep other publishers' messages from being
    /// dropped. A stalled peer causes no backpressure.
    pub(super) fn publish(
        &mut self,
        publish: &ForwardedMessage,
        epoch: &ClusterEpoch,
        now: impl FnOnce() -> MonotonicMillis,
    ) -> Result<Option<oneshot::Receiver<()>>, OutboxFull> {
        self.outbox.publish(publish, epoch)?;
        self.wake();
        if !self.outbox.is_backlogged_by(&publish.tenant)
            || !self.is_open()
            || now().since(self.progressed) >= STALL_TIMEOUT_MS
        {
            return Ok(None);
        }
        let (sender, receiver) = oneshot::channel();
        self.blocked_publishers.push(sender);
        Ok(Some(receiver))
    }

    /// Enqueues the outcome of an offer that the peer made.
    pub(super) fn respond_to_offer(&mut self, offer: OfferId, is_taken: bool) {
        self.outbox.settle(offer, is_taken);
        self.wake();
    }

    /// Enqueues reports. Does nothing without an open stream, because they would be out of date by the next.
    pub(super) fn report(&mut self, reports: &[TrafficReport]) {
        if self.is_open() && !reports.is_empty() {
            for report in reports {
                self.outbox.report(report);
            }
            self.wake();
        }
    }

    /// Enqueues a subscription notice. `sum` is the interest checksum after it. Does nothing without an open
    /// stream, because the next stream starts with a full announcement.
    pub(super) fn notify(&mut self, notice: &InterestNotice, sum: u64) {
        if self.is_open() {
            self.interest = sum;
            self.last_notice = self.outbox.notify(notice);
            self.wake();
        }
    }

    /// Resolves when the peer has acknowledged all subscriptions, or when the stream ends. Returns `None` if
    /// the peer has already acknowledged them, or if there is no stream.
    pub(super) fn until_interest_acked(&mut self) -> Option<oneshot::Receiver<()>> {
        self.until(self.last_notice)
    }

    /// Resolves when the peer has acknowledged all items, or when the stream ends. Returns `None` if the peer
    /// has already acknowledged them, or if there is no stream.
    pub(super) fn until_all_acked(&mut self) -> Option<oneshot::Receiver<()>> {
        self.until(self.outbox.last())
    }

    /// Like `until_all_acked`, but the peer does not delay its acknowledgement.
    pub(super) fn flush(&mut self) -> Option<oneshot::Receiver<()>> {
        let acked = self.until_all_acked()?;
        if self.last_flush < self.outbox.last() {
            // Every release acknowledges a notice at once. This one changes nothing.
            let key = FilterKey { tenant: 0, shape: FilterShape::from(0), hash: 0 };
            self.last_flush =
                self.outbox.notify(&InterestNotice::Group { key, group: 0, was: 0, members: 0 });
            self.wake();
        }
        Some(acked)
    }

    fn until(&mut self, number: u64) -> Option<oneshot::Receiver<()>> {
        if !self.is_open() || self.acknowledged.is_some_and(|acknowledged| acknowledged >= number) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        self.ack_waiters.push_back((number, sender));
        Some(receiver)
    }

    /// See [`MeshOutbox::discard`].
    pub(super) fn discard(&mut self, is_last: bool) -> DiscardedMeshItems {
        self.outbox.discard(is_last)
    }

    /// Handles the peer's acknowledgement of every item up to `number`.
    pub(super) fn acknowledge(&mut self, stream: u64, number: u64, now: MonotonicMillis) {
        if self.stream != stream || self.phase != LinkPhase::Open {
            return;
        }
        self.outbox.acknowledge(number);
        if self.acknowledged.replace(number) != Some(number) {
            self.progressed = now;
        }
        if !self.outbox.is_backlogged() {
            // Dropping the senders releases the waiting publishers.
            self.blocked_publishers.clear();
        }
        while self.ack_waiters.front().is_some_and(|(awaited, _)| *awaited <= number) {
            if let Some((_, sender)) = self.ack_waiters.pop_front() {
                // The waiter may be gone.
                let _ = sender.send(());
            }
        }
    }

    /// Records that items up to `number` have arrived from the peer's current process, for the next frame to
    /// acknowledge. The number may decrease, because each process counts from 1.
    pub(super) fn record_received(&mut self, number: u64) {
        self.received = number;
    }

    /// Schedules a frame immediately, as an acknowledgement or a heartbeat.
    pub(super) fn schedule_frame(&mut self) {
        self.is_frame_due = true;
        self.wake();
    }

    /// Schedules an acknowledgement, unless another frame has already carried it.
    pub(super) fn schedule_acknowledgement(&mut self) {
        if self.reported != Some(self.received) {
            self.schedule_frame();
        }
    }

    /// Polls for the next frame of the stream. Returns `None` once the stream has ended.
    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>, stream: u64) -> Poll<Option<MeshFrame>> {
        if self.stream != stream || self.phase == LinkPhase::Down {
            return Poll::Ready(None);
        }
        let frame = MeshFrame { received: self.received, ..MeshFrame::default() };
        if let Some(hello) = self.hello.take() {
            return Poll::Ready(Some(MeshFrame { hello: Some(hello), ..frame }));
        }
        if let Some(items) = self.announcement.pop_front() {
            let is_announced = self.announcement.is_empty();
            return Poll::Ready(Some(MeshFrame { items, is_announced, ..frame }));
        }
        if self.phase == LinkPhase::Open && (self.outbox.has_unsent() || self.is_frame_due) {
            self.is_frame_due = false;
            self.reported = Some(self.received);
            let (items, last) = self.outbox.take().unwrap_or_default();
            // The checksum is valid only after the last notice.
            let interest = if self.outbox.has_unsent() { 0 } else { self.interest };
            return Poll::Ready(Some(MeshFrame { items, last, interest, ..frame }));
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Returns the number of queued items and their size in bytes.
    pub(super) fn backlog(&self) -> (usize, usize) {
        self.outbox.backlog()
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledgements(link: &mut MeshLinkSendState) -> Vec<u64> {
        let mut received = Vec::new();
        while let Poll::Ready(Some(frame)) = link.poll_frame(&mut Context::from_waker(Waker::noop()), 1) {
            received.push(frame.received);
        }
        received
    }

    #[test]
    fn an_acknowledgement_is_sent_only_if_no_frame_carried_it() {
        let mut link = MeshLinkSendState::new(OutboxLimit::of_one_tenant(1024));
        link.begin(1, Hello::default(), 0);
        link.open(1, 0, InterestAnnouncement { parts: [Bytes::new()].into(), sum: 0 });
        assert_eq!(acknowledgements(&mut link), [0, 0]);
        link.record_received(1);
        link.schedule_acknowledgement();
        assert_eq!(acknowledgements(&mut link), [1]);
        link.record_received(2);
        link.schedule_frame();
        assert_eq!(acknowledgements(&mut link), [2]);
        link.schedule_acknowledgement();
        assert!(acknowledgements(&mut link).is_empty());
    }
}
