//! The connection's event loop, which feeds the mailbox, socket and timer into the session and handles its
//! output.

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};

use revoq_session::{Delivery, LimitCounters, SessionOutput, StreamId};
use tokio::runtime::Handle;
use tokio::task::coop::has_budget_remaining;
use tokio::time::Instant;

use super::effects::ClientRequest;
use super::{ConnectionEvent, ConnectionTimer, MqttConnection};
use crate::clock::{self, ClockReading};
use crate::gate::DisconnectCause;
use crate::scheduler::is_slice_over;
use crate::sessions::ExchangeUpdate;
use crate::transport::OpeningBytes;

const READ_SIZE: usize = 16 * 1024;
/// The maximum number of rounds before yielding to other tasks.
const ROUNDS_MAX: u32 = 16;
/// The longest timer interval, in milliseconds. Later deadlines are rechecked, because notAfter is in
/// wall-clock time and the wall clock may be adjusted.
const TIMER_MAX_MS: u64 = 3_600_000;

thread_local! {
    /// A per-thread buffer for all reads, so that idle connections hold no buffer.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_SIZE].into());
    static DELIVERIES: RefCell<Vec<Delivery>> = const { RefCell::new(Vec::new()) };
}

/// Whether a step made progress, so that another round is worthwhile.
pub(super) type MadeProgress = bool;

/// Whether the end of a time slice has left input unhandled. No more is read until it has been handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InputProgress {
    Handled,
    /// The slice ended during this round.
    Interrupted,
    /// The slice ended during the previous round, so this one handles the rest.
    Resumed,
}

impl InputProgress {
    #[inline]
    pub(super) fn is_handled(self) -> bool {
        self == InputProgress::Handled
    }

    #[inline]
    fn begin_round(&mut self) {
        *self = match *self {
            InputProgress::Interrupted => InputProgress::Resumed,
            InputProgress::Resumed | InputProgress::Handled => InputProgress::Handled,
        };
    }
}

impl MqttConnection {
    /// Drives the connection until it needs a decision or ends.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionEvent> {
        self.follow_traces();
        self.follow_quota();
        let now = clock::now();
        let polled = self.poll_rounds(cx, now);
        self.trace_packets();
        self.update_counters(now);
        self.report_backlog();
        self.report_client_memory();
        self.grow_receive_window();
        self.report_pending_bytes();
        self.respond_to_inspections();
        polled
    }

    /// Counts traffic and undelivered messages as they occur, because a session may last for months.
    pub(super) fn update_counters(&mut self, now: ClockReading) {
        let mut lost = self.session.take_counters();
        if lost != LimitCounters::default() {
            let metrics = &self.server.metrics;
            metrics.dropped.inc_by(lost.dropped_queue_full);
            if let Some(accepted) = &self.accepted {
                accepted
                    .subscriptions
                    .stats()
                    .count_dropped(accepted.registered.entry(), lost.dropped_queue_full);
            }
            metrics.expired.inc_by(lost.dropped_expired);
            metrics.oversized.inc_by(lost.dropped_too_large);
            metrics.limits.filters.inc_by(lost.filters_refused);
            metrics.limits.publish_rate.inc_by(lost.paused - lost.paused_for_turn);
        }
        if let Some(accepted) = &mut self.accepted {
            accepted.count_traffic(now.boot, self.session.take_traffic(), lost.paused > 0);
            lost.dropped_queue_full = accepted.take_drops();
            if lost != LimitCounters::default() {
                let rates =
                    (lost.paused > 0).then(|| accepted.note_pause(now.boot, lost.paused_for_turn > 0));
                self.server.record_limits(accepted.registered.entry(), now.boot, lost, rates.as_ref());
            }
        }
    }

    fn poll_rounds(&mut self, cx: &mut Context<'_>, start: ClockReading) -> Poll<ConnectionEvent> {
        // Register the waker before checking state, so that any later change wakes the task.
        if let Some(accepted) = &self.accepted {
            accepted.registered.entry().gate.register(cx.waker());
        }
        for round in 0..ROUNDS_MAX {
            let now = if round == 0 { start } else { clock::now() };
            if let Some(why) = self.shut_by(now).filter(|why| !self.accepts_final_input(*why)) {
                return Poll::Ready(ConnectionEvent::Shut(why));
            }
            if self.poll_details(cx).is_pending() {
                return Poll::Pending;
            }
            self.drain_mailbox(now);
            self.input.begin_round();
            let served = match self.poll_streams(cx, now) {
                Ok(served) => served,
                Err(event) => return Poll::Ready(event),
            };
            // Input stalled by backpressure resumes once writing makes room. Handle buffered input first,
            // before an EOF can be read.
            let mut is_stalled = !self.session.wants_bytes();
            if !is_stalled
                && !self.unread.is_empty()
                && let Some(event) = self.drain_outputs(now)
            {
                return Poll::Ready(event);
            }
            let read = self.poll_read(cx, now);
            if let Some(event) = self.drain_outputs(now) {
                return Poll::Ready(event);
            }
            let applied = match self.poll_effects(cx, now) {
                Ok(applied) => applied,
                Err(event) => return Poll::Ready(event),
            };
            let fetched = self.poll_storage(cx, now);
            let responded = applied | self.poll_authentication(cx, now) | self.poll_responses(cx, now);
            if self.check_abandoned(now, responded) {
                return Poll::Ready(ConnectionEvent::Abandoned);
            }
            is_stalled |= !self.session.wants_bytes();
            if read.is_ok() && self.should_yield() {
                // Yield to the tasks that are ready.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let written = self.poll_write(cx, now);
            let fired = self.poll_timer(cx, now);
            match (read, written) {
                (Ok(read), Ok(written)) => {
                    let progress = read || fired || fetched || responded || written || served;
                    let can_read = is_stalled && self.session.wants_bytes() || !self.input.is_handled();
                    if !(progress || can_read || self.awaits_details()) {
                        return Poll::Pending;
                    }
                    if is_slice_over() {
                        break;
                    }
                }
                (Err(error), _) => {
                    tracing::debug!(%error, "connection lost");
                    self.record_read_error(&error);
                    self.session.handle_eof(clock::tick(now));
                }
                (Ok(_), Err(error)) => {
                    tracing::debug!(%error, "connection lost");
                    return Poll::Ready(ConnectionEvent::WriteFailed);
                }
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Returns whether to yield so that subscribers run before the publisher is acknowledged.
    ///
    /// With one worker thread, this lets the subscribing client process the message while the acknowledgement
    /// is written. The task yields only every other time, so that a continuous publisher is still
    /// acknowledged. With several workers, yielding would wake another thread, which costs more than it
    /// gains.
    fn should_yield(&mut self) -> bool {
        let has_posted = std::mem::take(&mut self.has_posted);
        self.has_yielded = !self.has_yielded
            && has_posted
            && !self.session.write_buffer().is_empty()
            && Handle::current().metrics().num_workers() == 1;
        self.has_yielded
    }

    /// Returns why the gate is shut, if it is. Shuts it first if the lease and grace period, or the
    /// credential, have expired by `now`.
    pub(super) fn shut_by(&self, now: ClockReading) -> Option<DisconnectCause> {
        let entry = self.accepted.as_ref()?.registered.entry();
        let shut = entry.gate.shut_by();
        if !matches!(shut, None | Some(DisconnectCause::TakenOver)) {
            return shut;
        }
        let why = if self.server.access.is_lapsed(now) {
            DisconnectCause::Lapsed
        } else if entry.not_after().is_some_and(|not_after| not_after < now.millis()) {
            DisconnectCause::Expired
        } else {
            return shut;
        };
        if entry.gate.shut(why) {
            self.server.metrics.cuts.of(why).inc();
        }
        entry.gate.shut_by()
    }

    pub(super) fn drain_mailbox(&mut self, now: ClockReading) {
        // Once the session is closed, leave messages in the mailbox for the persistent session to collect.
        if self.session.is_closed() {
            return;
        }
        DELIVERIES.with_borrow_mut(|deliveries| {
            let Some(accepted) = &self.accepted else { return };
            accepted.registered.entry().mailbox.take(deliveries);
            self.deliver_to_session(now, deliveries);
        });
    }

    /// Reads retained and queued messages at the client's pace, and passes on the session's progress.
    fn poll_storage(&mut self, cx: &mut Context<'_>, now: ClockReading) -> MadeProgress {
        let delivered = self.deliver_stored(now);
        let Some(client) = &mut self.accepted else { return false };
        let read = client.subscriptions.poll_storage(cx, &mut self.session);
        client.subscriptions.collect_progress(&mut self.session, clock::tick(now));
        // If a pause has begun or ended since this round tried to read, nothing else wakes the task.
        delivered || read || self.was_backpressured != self.is_read_paused(&self.unread)
    }

    /// Passes retained and queued messages to the session while it has room. Writing makes room, and nothing
    /// else wakes the task if the client sends no acknowledgement.
    pub(super) fn deliver_stored(&mut self, now: ClockReading) -> MadeProgress {
        self.ensure_rights_current(now)
            && self.accepted.as_mut().is_some_and(|client| {
                client.subscriptions.deliver_stored(&mut self.session, clock::tick(now))
            })
    }

    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>, now: ClockReading) -> io::Result<MadeProgress> {
        let is_backpressured = self.is_read_paused(&self.unread);
        if is_backpressured && !self.was_backpressured {
            self.server.metrics.limits.pending_packets.inc();
        }
        self.was_backpressured = is_backpressured;
        if self.was_backpressured || !self.input.is_handled() || !self.session.wants_bytes() {
            return Ok(false);
        }
        match self.read_once(cx) {
            Poll::Pending => Ok(false),
            Poll::Ready(Err(error)) => Err(error),
            Poll::Ready(Ok(0)) => {
                self.session.handle_eof(clock::tick(now));
                Ok(true)
            }
            // Read again to register the waker without an extra round. This usually needs no system call. An
            // EOF or error is seen again after the preceding data has been handled.
            Poll::Ready(Ok(_)) => Ok(self.read_once(cx).is_ready()),
        }
    }

    pub(super) fn read_once(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let read = read_once(&mut self.unread, |scratch| self.stream.poll_read(cx, scratch));
        self.count_final_input(&read);
        if self.opening.is_none() && !self.unread.is_empty() {
            self.opening = Some(OpeningBytes::of(&self.unread));
        }
        read
    }

    /// Feeds buffered input to the session and handles its output, until both are exhausted or the time slice ends.
    pub(super) fn drain_outputs(&mut self, now: ClockReading) -> Option<ConnectionEvent> {
        let mut unread = std::mem::take(&mut self.unread);
        let event = self.drain(now, StreamId::CONTROL, &mut unread);
        self.unread = unread;
        event
    }

    /// Like `drain_outputs`, but for any stream.
    pub(super) fn drain(
        &mut self,
        now: ClockReading,
        stream: StreamId,
        unread: &mut BytesMut,
    ) -> Option<ConnectionEvent> {
        let buffered = unread.len();
        let event = self.handle_input(now, stream, unread);
        if unread.len() < buffered {
            // Packets are slices of the buffer, so it is freed with the last of them. The rest must not keep it.
            *unread = BytesMut::from(&unread[..]);
        }
        event
    }

    fn handle_input(
        &mut self,
        now: ClockReading,
        stream: StreamId,
        unread: &mut BytesMut,
    ) -> Option<ConnectionEvent> {
        loop {
            // Update the rights before parsing, because a topic map change affects the topics of later input.
            if !self.ensure_rights_current(now) || self.is_backpressured() {
                return None;
            }
            if !unread.is_empty() {
                self.session.handle_stream_bytes(clock::tick(now), stream, unread);
                self.trace_packets();
            }
            let mut any = false;
            while self.ensure_rights_current(now)
                && !self.is_backpressured()
                // The end of the connection follows the packets before it.
                && !(self.session.is_closing() && self.has_waiting_requests())
                && let Some(output) = self.session.poll_output()
            {
                any = true;
                if let Some(event) = self.handle_output(now, output) {
                    return Some(event);
                }
                if is_slice_over() {
                    self.input = InputProgress::Interrupted;
                    return None;
                }
            }
            if !any {
                return None;
            }
        }
    }

    #[inline]
    fn handle_output(&mut self, now: ClockReading, output: SessionOutput) -> Option<ConnectionEvent> {
        match output {
            SessionOutput::Authenticate(request) => self.authenticate(now, *request),
            SessionOutput::Connect(request) => return Some(ConnectionEvent::Connect(request)),
            SessionOutput::FirstTopic(topic) => return Some(ConnectionEvent::FirstTopic(topic)),
            SessionOutput::Closed(reason) => return Some(ConnectionEvent::Closed(reason)),
            SessionOutput::Publish { mut message, token } => {
                if let Some(stamp) = self.accepted.as_mut().and_then(|client| client.stamp.as_mut()) {
                    let message = Arc::get_mut(&mut message).expect("the session keeps no published message");
                    stamp.apply(message, self.server.epoch.time_ms(now));
                }
                return self.submit(now, ClientRequest::Publish(message, token));
            }
            SessionOutput::Subscribe { stream, packet_id, filters } => {
                return self.submit(now, ClientRequest::Subscribe(stream, packet_id, filters));
            }
            SessionOutput::Unsubscribe { stream, packet_id, filters } => {
                return self.submit(now, ClientRequest::Unsubscribe(stream, packet_id, filters));
            }
            SessionOutput::Sending(exchanges) => self.record(now, ExchangeUpdate::Sending(exchanges)),
            SessionOutput::Received(packet_ids) => self.record(now, ExchangeUpdate::Received(packet_ids)),
            SessionOutput::Released(packet_ids) => self.record(now, ExchangeUpdate::Released(packet_ids)),
        }
        None
    }

    /// Writes everything that can be written now. Returns `true` if another round is needed.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>, now: ClockReading) -> io::Result<MadeProgress> {
        if self.final_input_left > 0 {
            // Only the final packet may still be sent.
            return Ok(false);
        }
        loop {
            if self.unwritten.is_empty() {
                if self.session.write_buffer().is_empty() {
                    break;
                }
                if self.poll_next_chunk(cx, now)?.is_pending() {
                    self.pacer.is_congested = true;
                    return Ok(false);
                }
            }
            if self.shut_by(clock::now()).is_some() {
                // The next round reports the reason.
                return Ok(true);
            }
            match self.stream.poll_write(cx, &self.unwritten) {
                Poll::Pending => {
                    self.pacer.is_congested = true;
                    return Ok(false);
                }
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(count)) => {
                    self.unwritten.advance(count);
                    self.is_partially_written = true;
                    self.needs_flush = true;
                }
            }
        }
        self.unwritten = BytesMut::new();
        if (self.needs_flush || self.stream.has_pending_control()) && self.stream.poll_flush(cx)?.is_ready() {
            self.needs_flush = false;
        }
        Ok(self.deliver_stored(now))
    }

    /// Takes the next chunk of the session's output, once the transport has room for it.
    #[inline]
    fn poll_next_chunk(&mut self, cx: &mut Context<'_>, now: ClockReading) -> Poll<io::Result<()>> {
        let size = self.pacer.chunk_size(now.boot);
        if self.pacer.must_drain(size) {
            let is_new = self.pacer.set_unsent_max(size);
            ready!(self.stream.poll_drained(cx, size, is_new))?;
            self.pacer.drained();
        }
        let is_congested = std::mem::take(&mut self.pacer.is_congested);
        self.unwritten = self.session.take_output(size as usize, is_congested);
        self.pacer.count(self.unwritten.len());
        self.is_partially_written = false;
        Poll::Ready(Ok(()))
    }

    /// Returns `true` if the timer fired. The timer is reset only if it would fire after the next deadline.
    /// If it fires before that deadline, it is set again.
    fn poll_timer(&mut self, cx: &mut Context<'_>, now: ClockReading) -> MadeProgress {
        let Some(due) = self.due(now) else { return false };
        let at = due.min(now.boot.saturating_add(TIMER_MAX_MS));
        let armed = |timer: &ConnectionTimer| timer.is_armed && timer.at <= at && now.boot < timer.at;
        if self.timer.as_ref().is_some_and(armed) {
            return false;
        }
        // The certificates of a whole fleet may expire at once, with their authority.
        let expiry_waker =
            (self.expiry(now) == Some(at)).then(|| self.server.scheduler.deferring(cx.waker()));
        let until = Instant::now() + Duration::from_millis(at.saturating_sub(now.boot));
        let timer = self.timer.get_or_insert_with(|| {
            let sleep = Box::pin(tokio::time::sleep_until(until));
            ConnectionTimer { at, is_armed: false, sleep }
        });
        if at < timer.at {
            timer.at = at;
            timer.sleep.as_mut().reset(until);
        }
        // Once tokio's cooperative budget is used up, polling the timer only wakes the task again.
        timer.is_armed = has_budget_remaining();
        let mut cx = Context::from_waker(expiry_waker.as_ref().unwrap_or(cx.waker()));
        if Pin::new(&mut timer.sleep).poll(&mut cx).is_pending() {
            return false;
        }
        self.timer = None;
        if !self.was_backpressured && self.input.is_handled() {
            self.session.handle_timeout(clock::tick(now));
        }
        true
    }

    fn due(&self, now: ClockReading) -> Option<u64> {
        // Suspend the session's timeouts during backpressure, because the client's packets are not read.
        let session = self.session.next_timeout().filter(|_| !self.was_backpressured).map(|tick| tick.0);
        let report =
            self.accepted.as_ref().and_then(|client| client.subscriptions.next_report()).map(|tick| tick.0);
        let abandon = self.accepted.as_ref().and_then(|client| client.abandon_at);
        [session, self.expiry(now), report, abandon].into_iter().flatten().min()
    }

    /// Returns when the client's credential expires, in milliseconds on the boot clock.
    fn expiry(&self, now: ClockReading) -> Option<u64> {
        let not_after = self.accepted.as_ref()?.registered.entry().not_after()?;
        Some(now.boot.saturating_add(not_after.0.saturating_sub(now.wall)).saturating_add(1))
    }
}

/// Reads into `unread` through the thread's scratch buffer.
pub(super) fn read_once(
    unread: &mut BytesMut,
    poll_read: impl FnOnce(&mut [u8]) -> Poll<io::Result<usize>>,
) -> Poll<io::Result<usize>> {
    SCRATCH.with_borrow_mut(|scratch| {
        let read = poll_read(scratch);
        if let Poll::Ready(Ok(count @ 1..)) = read {
            unread.extend_from_slice(&scratch[..count]);
        }
        read
    })
}
