//! What this node says to one other: a plain value that publishers fill and the open stream empties.
//!
//! ```text
//!          begin              open: their hello came              end
//!   Down ─────────▶ Greeting ───────────────────────▶ Open ─────────────▶ Down
//!                   our hello leaves                  what is subscribed here, then items in order
//! ```
//!
//! A new stream takes the place of one that is still there. Streams have numbers, so that whoever serves the old one finds out.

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

/// A node that has acknowledged nothing for so long takes nothing.
const STUCK_AFTER_MS: u64 = 250;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Sending {
    outbox: Outbox,
    stream: u64,
    phase: Phase,
    /// Leaves first.
    hello: Option<Hello>,
    /// What clients here subscribe to, in parts: leaves before any item.
    announcement: VecDeque<Bytes>,
    /// The sum over it, and over all notices since.
    interest: u64,
    /// The last item that has news of them.
    last_notice: u64,
    /// The last item that the other node said it has, on this stream.
    acknowledged: Option<u64>,
    /// The last item that came from there.
    received: u64,
    /// A frame is due, whether there are items or not.
    owes_word: bool,
    /// Who waits until the other node has an item, by its number.
    waiting: VecDeque<(u64, oneshot::Sender<()>)>,
    /// Publishers that wait until less is on its way, ...
    slowed: Vec<oneshot::Sender<()>>,
    /// ... and when it last became less.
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

/// Everything that clients subscribe to, for a stream that begins.
pub(super) struct Announcement {
    /// At least one, if only an empty one.
    pub(super) parts: VecDeque<Bytes>,
    /// [`OwnInterest::sum`](revoq_routing::OwnInterest::sum).
    pub(super) sum: u64,
}

impl Sending {
    /// With room for so many bytes that wait.
    pub(super) fn new(bytes_max: usize) -> Sending {
        Sending { outbox: Outbox::new(bytes_max), ..Sending::default() }
    }

    /// A stream begins with this word of ours. The one that was there is over.
    pub(super) fn begin(&mut self, stream: u64, hello: Hello, received: u64) {
        (self.stream, self.received) = (stream, received);
        (self.phase, self.hello) = (Phase::Greeting, Some(hello));
        self.settle();
    }

    /// The other node has said hello, and has every item up to `received`. How many are sent again; none where another stream has
    /// begun.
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

    /// The stream is over. False: another one has taken its place, or it was over before.
    pub(super) fn end(&mut self, stream: u64) -> bool {
        let is_current = self.stream == stream && self.phase != Phase::Down;
        if is_current {
            self.phase = Phase::Down;
            self.settle();
        }
        is_current
    }

    /// Nobody waits for a stream that is gone: the next one begins with everything that is subscribed.
    fn settle(&mut self) {
        self.announcement.clear();
        self.waiting.clear();
        self.slowed.clear();
        (self.owes_word, self.acknowledged) = (false, None);
        self.wake();
    }

    /// Whether the other node hears of subscriptions now.
    pub(super) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Adds a message, where there is room. What comes out resolves when there is room for more: publishers that wait for it spare
    /// the others a loss. Nobody waits for a node that takes nothing.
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

    /// Adds what became of an offer of the other node.
    pub(super) fn answer(&mut self, offer: OfferId, is_taken: bool) {
        self.outbox.settle(offer, is_taken);
        self.wake();
    }

    /// Adds news of subscriptions, after which the sum over them is `sum`. Without a stream that is not needed: the next one begins
    /// with everything.
    pub(super) fn notify(&mut self, notice: &Notice, sum: u64) {
        if self.is_open() {
            self.interest = sum;
            self.last_notice = self.outbox.notify(notice);
            self.wake();
        }
    }

    /// Resolves when the other node knows of all subscriptions, or when the stream ends. `None`: it does, or there is no stream.
    pub(super) fn until_told(&mut self) -> Option<oneshot::Receiver<()>> {
        self.until(self.last_notice)
    }

    /// Resolves when the other node has everything, or when the stream ends. `None`: it does, or there is no stream.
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

    /// See [`Outbox::forget`].
    pub(super) fn forget(&mut self, is_last: bool) -> Forgotten {
        self.outbox.forget(is_last)
    }

    /// The other node has everything up to this number.
    pub(super) fn acknowledge(&mut self, stream: u64, number: u64, now: Tick) {
        if self.stream != stream || self.phase != Phase::Open {
            return;
        }
        self.outbox.acknowledge(number);
        if self.acknowledged.replace(number) != Some(number) {
            self.progressed = now;
        }
        if !self.outbox.is_long() {
            // Whoever is dropped may go on.
            self.slowed.clear();
        }
        while self.waiting.front().is_some_and(|(awaited, _)| *awaited <= number) {
            if let Some((_, tell)) = self.waiting.pop_front() {
                // Whoever waited may have gone.
                let _ = tell.send(());
            }
        }
    }

    /// Items up to this number have come from the process that speaks there, which the next frame says. It may be lower than before:
    /// each process counts from 1.
    pub(super) fn note_received(&mut self, number: u64) {
        self.received = number;
    }

    /// A frame is due now, to say what has come, or that this node is alive.
    pub(super) fn owe_word(&mut self) {
        self.owes_word = true;
        self.wake();
    }

    /// The next frame of the stream; `None` when it is over.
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
            // The sum holds behind the last notice.
            let interest = if self.outbox.has_news() { 0 } else { self.interest };
            return Poll::Ready(Some(MeshFrame { items, last, interest, ..frame }));
        }
        self.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Items that wait, and their bytes.
    pub(super) fn waiting(&self) -> (usize, usize) {
        self.outbox.waiting()
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
