//! The connection's event loop, which feeds the mailbox, socket and timer into the session and handles its
//! output.

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::FutureExt;
use revoq_mqtt::{QoS, ReasonCode};
use revoq_session::{Counters, Delivery, Output, StreamId};
use tokio::runtime::Handle;
use tokio::task::coop::has_budget_remaining;
use tokio::time::Instant;

use super::answers::{Answer, Delayed};
use super::logged::subscribed;
use super::{Attached, Connection, Event, Timer};
use crate::access::Shut;
use crate::clock::{self, Now};
use crate::messages::Added;

const READ_SIZE: usize = 16 * 1024;
/// The maximum number of rounds before yielding to other tasks.
const ROUNDS_MAX: u32 = 16;
/// The longest timer interval, in milliseconds. Later deadlines are rechecked, because notAfter is in
/// wall-clock time and the wall clock may be adjusted.
const TIMER_MAX: u64 = 3_600_000;

thread_local! {
    /// A per-thread buffer for all reads, so that idle connections hold no buffer.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_SIZE].into());
    static DELIVERIES: RefCell<Vec<Delivery>> = const { RefCell::new(Vec::new()) };
}

/// Whether a step made progress, so that another round is worthwhile.
pub(super) type Progress = bool;

impl Connection {
    /// Drives the connection until it needs a decision or ends.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        let polled = self.poll_rounds(cx);
        self.count_losses();
        self.report_backlog();
        polled
    }

    /// Counts undelivered messages as they occur, because a session may last for months.
    pub(super) fn count_losses(&mut self) {
        let lost = self.session.take_counters();
        if lost != Counters::default() {
            let metrics = &self.server.metrics;
            metrics.dropped.inc_by(lost.dropped_queue_full);
            if let Some(attached) = &self.attached {
                attached.subscriptions.count_dropped(lost.dropped_queue_full);
            }
            metrics.expired.inc_by(lost.dropped_expired);
            metrics.oversized.inc_by(lost.dropped_too_large);
            metrics.limits.filters.inc_by(lost.filters_refused);
            metrics.limits.publish_rate.inc_by(lost.paused);
        }
    }

    fn poll_rounds(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        // Register the waker before checking state, so that any later change wakes the task.
        if let Some(attached) = &self.attached {
            attached.registered.entry().gate.register(cx.waker());
        }
        for _ in 0..ROUNDS_MAX {
            let now = clock::now();
            if let Some(why) = self.shut_by(now).filter(|why| !self.hears_last_words(*why)) {
                return Poll::Ready(Event::Shut(why));
            }
            if self.poll_details(cx).is_pending() {
                return Poll::Pending;
            }
            self.take_mail(now);
            let served = match self.poll_streams(cx, now) {
                Ok(served) => served,
                Err(event) => return Poll::Ready(event),
            };
            // Input stalled by backpressure resumes once writing makes room. Handle buffered input first,
            // before an EOF can be read.
            let mut held = !self.session.wants_bytes();
            if !held
                && !self.unread.is_empty()
                && let Some(event) = self.drain_outputs(now)
            {
                return Poll::Ready(event);
            }
            let read = self.poll_read(cx, now);
            if let Some(event) = self.drain_outputs(now) {
                return Poll::Ready(event);
            }
            let fetched = self.take_retained(now);
            let answered =
                self.poll_authentication(cx, now) | self.poll_log(cx, now) | self.poll_answers(cx, now);
            held |= !self.session.wants_bytes();
            if read.is_ok() && self.gives_way() {
                // Yield to the tasks that are ready.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let written = self.poll_write(cx);
            let fired = self.poll_timer(cx, now);
            match (read, written) {
                (Ok(read), Ok(written)) => {
                    let progress = read || fired || fetched || answered || written || served;
                    if !(progress || held && self.session.wants_bytes() || self.awaits_details()) {
                        return Poll::Pending;
                    }
                }
                (Err(error), _) => {
                    tracing::debug!(%error, "connection lost");
                    self.session.handle_eof(clock::tick(now));
                }
                (Ok(_), Err(error)) => {
                    tracing::debug!(%error, "connection lost");
                    return Poll::Ready(Event::Broken);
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
    fn gives_way(&mut self) -> bool {
        let has_posted = std::mem::take(&mut self.has_posted);
        self.gave_way = !self.gave_way
            && has_posted
            && !self.session.write_buffer().is_empty()
            && Handle::current().metrics().num_workers() == 1;
        self.gave_way
    }

    /// Returns why the gate is shut, if it is. Shuts it first if the lease and grace period, or the
    /// credential, have expired by `now`.
    pub(super) fn shut_by(&self, now: Now) -> Option<Shut> {
        let entry = self.attached.as_ref()?.registered.entry();
        let shut = entry.gate.shut_by();
        if !matches!(shut, None | Some(Shut::TakenOver)) {
            return shut;
        }
        let why = if self.server.access.is_lapsed(now) {
            Shut::Lapsed
        } else if entry.not_after().is_some_and(|not_after| not_after < now.millis()) {
            Shut::Expired
        } else {
            return shut;
        };
        if entry.gate.shut(why) {
            self.server.metrics.cuts.of(why).inc();
        }
        entry.gate.shut_by()
    }

    fn take_mail(&mut self, now: Now) {
        // Once the session is closed, leave messages in the mailbox for the persistent session to collect.
        if self.session.is_closed() {
            return;
        }
        DELIVERIES.with_borrow_mut(|deliveries| {
            let Some(attached) = &self.attached else { return };
            attached.registered.entry().mailbox.take(deliveries);
            self.hand_over(now, deliveries);
        });
    }

    /// Delivers retained messages at the client's pace, reading a page once it has taken the previous one.
    fn take_retained(&mut self, now: Now) -> Progress {
        if self.owes_suback() {
            return false;
        }
        DELIVERIES.with_borrow_mut(|deliveries| {
            let Some(attached) = &mut self.attached else { return false };
            let flows = |stream| self.session.wants_stream_deliveries(stream);
            let fetched = attached.subscriptions.read_retained(clock::tick(now), flows, deliveries);
            self.hand_over(now, deliveries);
            fetched
        })
    }

    /// Returns whether there is now room for pending retained or stored messages.
    pub(super) fn wants_retained(&mut self) -> bool {
        if self.wants_logged() {
            return true;
        }
        let Some(attached) = self.attached.as_ref().filter(|_| !self.owes_suback()) else { return false };
        attached.subscriptions.awaits_retained(|stream| self.session.wants_stream_deliveries(stream))
    }

    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>, now: Now) -> io::Result<Progress> {
        if self.is_held_back() || !self.session.wants_bytes() {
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

    fn read_once(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let read = read_once(&mut self.unread, |scratch| self.stream.poll_read(cx, scratch));
        self.count_last_words(&read);
        read
    }

    /// Feeds buffered input to the session and handles its output, until both are exhausted.
    pub(super) fn drain_outputs(&mut self, now: Now) -> Option<Event> {
        let mut unread = std::mem::take(&mut self.unread);
        let event = self.drain(now, StreamId::CONTROL, &mut unread);
        self.unread = unread;
        event
    }

    /// Like `drain_outputs`, but for any stream.
    pub(super) fn drain(&mut self, now: Now, stream: StreamId, unread: &mut BytesMut) -> Option<Event> {
        loop {
            // Update the rights before parsing, because a topic map change affects the topics of later input.
            if !self.is_judged(now) || self.waits_for_log() {
                return None;
            }
            if !unread.is_empty() {
                self.session.handle_stream_bytes(clock::tick(now), stream, unread);
                if unread.is_empty() {
                    // Packets are slices of this buffer, so it is freed with the last of them.
                    *unread = BytesMut::new();
                }
            }
            let mut any = false;
            while self.is_judged(now)
                && !self.waits_for_log()
                && let Some(output) = self.session.poll_output()
            {
                any = true;
                if let Some(event) = self.carry_out(now, output) {
                    return Some(event);
                }
            }
            if !any {
                return None;
            }
        }
    }

    fn carry_out(&mut self, now: Now, output: Output) -> Option<Event> {
        // Check before each packet, with a fresh clock reading: one read may yield hundreds of packets, and
        // between two of them the process may be suspended for longer than the lease and grace period.
        if matches!(output, Output::Publish { .. })
            && let Some(why) = self.shut_by(clock::now())
            // Packets read before a takeover are still processed.
            && why != Shut::TakenOver
        {
            return Some(Event::Shut(why));
        }
        if self.is_named_in_log(&output) {
            // An identifier that the client reuses must first be freed in the log.
            self.note_progress(now);
        }
        let tick = clock::tick(now);
        match (output, &mut self.attached) {
            (Output::Authenticate(request), _) => self.authenticate(now, *request),
            (Output::Connect(request), _) => return Some(Event::Connect(request)),
            (Output::Introduced(topic), _) => return Some(Event::Introduced(topic)),
            (Output::Closed(reason), _) => return Some(Event::Closed(reason)),
            (Output::Publish { message, token }, Some(Attached { registered, subscriptions, .. })) => {
                if let (Some(log), Some(held)) = (&mut self.log, &subscriptions.held)
                    && subscriptions.may_publish(registered.entry(), &message)
                {
                    subscriptions.show(registered.entry(), &message);
                    log.publish(held, subscriptions, message, token);
                    return None;
                }
                let (reason, room) = subscriptions.publish(registered.entry(), &message);
                if reason == ReasonCode::NotAuthorized
                    && self.server.disconnects_for_publish(registered.entry())
                {
                    return Some(Event::Shut(Shut::Policy));
                }
                if let Some(token) = token {
                    self.has_posted |= reason == ReasonCode::Success;
                    // Do not delay QoS 2 responses: if the connection ended first, the client would publish
                    // the message a second time.
                    let until = room.filter(|_| message.qos() == QoS::AtLeastOnce);
                    self.answer(now, Answer::Published(token, reason), until);
                }
            }
            (
                Output::Subscribe { stream, packet_id, filters },
                Some(Attached { registered, subscriptions, .. }),
            ) => {
                let Added { reasons, told, logged } = subscriptions.add(registered.entry(), filters);
                if logged.is_empty() {
                    let answer = Answer::Subscribed(stream, packet_id, reasons, Vec::new());
                    self.answer(now, answer, told);
                } else {
                    let answer = subscribed((stream, packet_id), reasons, told, logged).boxed();
                    self.answers.push(Delayed::Logged { answer, is_suback: true });
                }
            }
            (Output::Unsubscribe { stream, packet_id, filters }, Some(Attached { subscriptions, .. })) => {
                let (reasons, logged) = subscriptions.remove(&filters);
                self.unsubscribed(now, (stream, packet_id), reasons, logged);
            }
            // A session only emits these after admission.
            (Output::Publish { .. } | Output::Subscribe { .. } | Output::Unsubscribe { .. }, None) => {
                tracing::error!("the session emitted a request before the client was accepted");
                self.session.handle_eof(tick);
            }
            (Output::Sending(exchanges), _) => self.name(now, &exchanges),
            (Output::Received(packet_ids), _) => self.note_received(packet_ids),
            (Output::Released(packet_ids), _) => self.note_released(packet_ids),
        }
        None
    }

    /// Writes everything that can be written now. Returns `true` if another round is needed.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>) -> io::Result<Progress> {
        if self.last_words > 0 {
            // Only the final packet may still be sent.
            return Ok(false);
        }
        loop {
            if self.unwritten.is_empty() {
                self.unwritten = std::mem::take(self.session.write_buffer());
                self.is_midway = false;
            }
            if self.unwritten.is_empty() {
                break;
            }
            if self.shut_by(clock::now()).is_some() {
                // The next round reports the reason.
                return Ok(true);
            }
            match self.stream.poll_write(cx, &self.unwritten) {
                Poll::Pending => return Ok(false),
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(count)) => {
                    self.unwritten.advance(count);
                    (self.is_midway, self.needs_flush) = (true, true);
                }
            }
        }
        self.unwritten = BytesMut::new();
        if (self.needs_flush || self.stream.owes()) && self.stream.poll_flush(cx)?.is_ready() {
            self.needs_flush = false;
        }
        Ok(self.wants_retained())
    }

    /// Returns `true` if the timer fired. The timer is reset only if it would fire too late. If it fires
    /// early, it is set again.
    fn poll_timer(&mut self, cx: &mut Context<'_>, now: Now) -> Progress {
        let Some(due) = self.due(now) else { return false };
        let at = due.min(now.boot.saturating_add(TIMER_MAX));
        let armed = |timer: &Timer| timer.is_armed && timer.at <= at && now.boot < timer.at;
        if self.timer.as_ref().is_some_and(armed) {
            return false;
        }
        let until = Instant::now() + Duration::from_millis(at.saturating_sub(now.boot));
        let timer = self.timer.get_or_insert_with(|| {
            let sleep = Box::pin(tokio::time::sleep_until(until));
            Timer { at, is_armed: false, sleep }
        });
        if at < timer.at {
            timer.at = at;
            timer.sleep.as_mut().reset(until);
        }
        // Once tokio's cooperative budget is used up, polling the timer only wakes the task again.
        timer.is_armed = has_budget_remaining();
        if Pin::new(&mut timer.sleep).poll(cx).is_pending() {
            return false;
        }
        self.timer = None;
        if !self.was_held_back() {
            self.session.handle_timeout(clock::tick(now));
        }
        true
    }

    fn due(&self, now: Now) -> Option<u64> {
        // Suspend the session's timeouts during backpressure, because the client's packets are not read.
        let session = self.session.next_timeout().filter(|_| !self.was_held_back()).map(|tick| tick.0);
        let not_after = self.attached.as_ref().and_then(|attached| attached.registered.entry().not_after());
        let expiry = not_after
            .map(|not_after| now.boot.saturating_add(not_after.0.saturating_sub(now.wall)).saturating_add(1));
        let report = self.log.as_ref().and_then(|log| log.due());
        [session, expiry, report].into_iter().flatten().min()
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
