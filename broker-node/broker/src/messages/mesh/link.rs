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
use revoq_message::Tick;
use revoq_proto::v1::MeshFrame;
use revoq_proto::v1::mesh_frame::Hello;
use revoq_routing::Notice;
use tokio::sync::oneshot;

use super::outbox::{Forgotten, Full, OfferId, Outbox, Publish};
use crate::messages::ClusterEpoch;

/// A peer that has acknowledged nothing for this long is considered stalled.
const STUCK_AFTER_MS: u64 = 250;

/// The send state of a link.
#[derive(Debug, Default)]
pub(super) struct Sending {
    outbox: Outbox,
    stream: u64,
    phase: Phase,
    /// Sent first.
    hello: Option<Hello>,
    /// The subscriptions of local clients, in parts. Sent before any item.
    announcement: VecDeque<Bytes>,
    /// The checksum of the announcement and all later notices.
    interest: u64,
    /// The number of the last item that is a subscription notice.
    last_notice: u64,
    /// The last item that the peer acknowledged on this stream.
    acknowledged: Option<u64>,
    /// The last item received from the peer.
    received: u64,
    /// A frame is due, even if there are no items.
    owes_word: bool,
    /// Waiters for the peer's acknowledgement, by item number.
    waiting: VecDeque<(u64, oneshot::Sender<()>)>,
    /// Publishers waiting for the backlog to shrink.
    slowed: Vec<oneshot::Sender<()>>,
    /// When the peer's acknowledgements last advanced.
    progressed: Tick,
    waker: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Down,
    Greeting,
    Open,
}

/// All subscriptions of local clients, sent at the start of a stream.
pub(super) struct Announcement {
    /// Contains at least one part, which may be empty.
    pub(super) parts: VecDeque<Bytes>,
    /// [`OwnInterest::sum`](revoq_routing::OwnInterest::sum).
    pub(super) sum: u64,
}

impl Sending {
    /// Creates a link that queues at most `bytes_max` bytes.
    pub(super) fn new(bytes_max: usize) -> Sending {
        Sending { outbox: Outbox::new(bytes_max), ..Sending::default() }
    }

    /// Starts a stream with our `hello`, replacing any previous stream.
    pub(super) fn begin(&mut self, stream: u64, hello: Hello, received: u64) {
        (self.stream, self.received) = (stream, received);
        (self.phase, self.hello) = (Phase::Greeting, Some(hello));
        self.settle();
    }

    /// Opens the stream after the peer's hello, which acknowledges every item up to `received`. Returns the
    /// number of items to resend, or 0 if another stream has started.
    pub(super) fn open(&mut self, stream: u64, received: u64, announcement: Announcement) -> usize {
        if (self.stream, self.phase) != (stream, Phase::Greeting) {
            return 0;
        }
        let resent = self.outbox.reopen(received);
        self.phase = Phase::Open;
        (self.announcement, self.interest) = (announcement.parts, announcement.sum);
        self.wake();
        resent
    }

    /// Ends the stream. Returns `false` if it was already replaced or ended.
    pub(super) fn end(&mut self, stream: u64) -> bool {
        let is_current = self.stream == stream && self.phase != Phase::Down;
        if is_current {
            self.phase = Phase::Down;
            self.settle();
        }
        is_current
    }

    /// Releases everything that waits on the old stream. The next stream starts with a full announcement.
    fn settle(&mut self) {
        self.announcement.clear();
        self.waiting.clear();
        self.slowed.clear();
        (self.owes_word, self.acknowledged) = (false, None);
        self.wake();
    }

    /// Whether the peer currently receives subscription updates.
    pub(super) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Enqueues a message if there is room. If the backlog is long, returns a receiver that resolves once it
    /// has shrunk: publishers that wait for it keep other publishers' messages from being dropped. A stalled
    /// peer causes no backpressure.
    pub(super) fn publish(
        &mut self,
        publish: &Publish,
        epoch: &ClusterEpoch,
        now: impl FnOnce() -> Tick,
    ) -> Result<Option<oneshot::Receiver<()>>, Full> {
        self.outbox.publish(publish, epoch)?;
        self.wake();
        if !self.outbox.is_long() || !self.is_open() || now().since(self.progressed) >= STUCK_AFTER_MS {
            return Ok(None);
        }
        let (tell, told) = oneshot::channel();
        self.slowed.push(tell);
        Ok(Some(told))
    }

    /// Enqueues the outcome of an offer that the peer made.
    pub(super) fn answer(&mut self, offer: OfferId, is_taken: bool) {
        self.outbox.settle(offer, is_taken);
        self.wake();
    }

    /// Enqueues a subscription notice. `sum` is the interest checksum after it. Does nothing without an open
    /// stream, because the next stream starts with a full announcement.
    pub(super) fn notify(&mut self, notice: &Notice, sum: u64) {
        if self.is_open() {
            self.interest = sum;
            self.last_notice = self.outbox.notify(notice);
            self.wake();
        }
    }

    /// Resolves when the peer has acknowledged all subscriptions, or when the stream ends. Returns `None` if
    /// it already has, or if there is no stream.
    pub(super) fn until_told(&mut self) -> Option<oneshot::Receiver<()>> {
        self.until(self.last_notice)
    }

    /// Resolves when the peer has acknowledged all items, or when the stream ends. Returns `None` if it
    /// already has, or if there is no stream.
    pub(super) fn until_heard(&mut self) -> Option<oneshot::Receiver<()>> {
        self.until(self.outbox.last())
    }

    fn until(&mut self, number: u64) -> Option<oneshot::Receiver<()>> {
        if !self.is_open() || self.acknowledged.is_some_and(|acknowledged| acknowledged >= number) {
            return None;
        }
        let (tell, told) = oneshot::channel();
        self.waiting.push_back((number, tell));
        Some(told)
    }

    /// See [`Outbox::discard`].
    pub(super) fn forget(&mut self, is_last: bool) -> Forgotten {
        self.outbox.forget(is_last)
    }

    /// Handles the peer's acknowledgement of every item up to `number`.
    pub(super) fn acknowledge(&mut self, stream: u64, number: u64, now: Tick) {
        if self.stream != stream || self.phase != Phase::Open {
            return;
        }
        self.outbox.acknowledge(number);
        if self.acknowledged.replace(number) != Some(number) {
            self.progressed = now;
        }
        if !self.outbox.is_long() {
            // Dropping the senders releases the waiting publishers.
            self.slowed.clear();
        }
        while self.waiting.front().is_some_and(|(awaited, _)| *awaited <= number) {
            if let Some((_, tell)) = self.waiting.pop_front() {
                // The waiter may be gone.
                let _ = tell.send(());
            }
        }
    }

    /// Records that items up to `number` have arrived from the peer's current process, for the next frame to
    /// acknowledge. The number may decrease, because each process counts from 1.
    pub(super) fn note_received(&mut self, number: u64) {
        self.received = number;
    }

    /// Schedules a frame immediately, as an acknowledgement or a heartbeat.
    pub(super) fn owe_word(&mut self) {
        self.owes_word = true;
        self.wake();
    }

    /// Polls for the next frame of the stream. Returns `None` once the stream has ended.
    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>, stream: u64) -> Poll<Option<MeshFrame>> {
        if self.stream != stream || self.phase == Phase::Down {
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
        if self.phase == Phase::Open && (self.outbox.has_news() || self.owes_word) {
            self.owes_word = false;
            let (items, last) = self.outbox.take().unwrap_or_default();
            // The checksum is valid only after the last notice.
            let interest = if self.outbox.has_news() { 0 } else { self.interest };
            return Poll::Ready(Some(MeshFrame { items, last, interest, ..frame }));
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Returns the number of queued items and their size in bytes.
    pub(super) fn waiting(&self) -> (usize, usize) {
        self.outbox.waiting()
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
