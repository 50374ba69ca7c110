//! The end of a connection: first out of everything that is shared, then the closing words, within a deadline.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use revoq_credentials::will::WillDenial;
use revoq_mqtt::ReasonCode;
use revoq_session::{Cause, CloseReason, Output};

use super::{Attached, Connection, Event};
use crate::access::Shut;
use crate::clock;

impl Connection {
    /// Closes, within the deadline. After that the socket only needs to be dropped.
    pub(super) async fn close(&mut self, event: Event) {
        let event = self.hear_last_words(event).await;
        let why = match &event {
            Event::Shut(why) => Some(*why),
            Event::Closed(_) | Event::Connect(_) | Event::Introduced(_) | Event::Broken => None,
        };
        let reason = match event {
            Event::Closed(reason) => Some(reason),
            Event::Shut(why) => self.cut(why),
            Event::Connect(_) | Event::Introduced(_) | Event::Broken => None,
        };
        if let Some(reason) = &reason {
            self.tell_unauthenticated(&reason.cause);
        }
        match reason.as_ref().map(|reason| &reason.cause) {
            Some(Cause::Failed(fault)) => _ = self.server.metrics.faults(fault.reason_code()).inc(),
            Some(Cause::Refused(_)) => _ = self.server.metrics.refused.inc(),
            Some(Cause::Disconnected(_) | Cause::ConnectionLost | Cause::Cut(_)) | None => {}
        }
        self.detach(reason, why);
        let deadline = self.server.access.view.load().settings().cut_deadline;
        let closed = tokio::time::timeout(deadline, poll_fn(|cx| self.poll_close(cx))).await;
        if closed.is_err() {
            self.stream.reset_on_drop();
            self.server.metrics.resets.inc();
        }
    }

    /// Nothing of the session leaves any more but the closing word. Half a packet that has left already stays half:
    /// the closing word cannot follow it.
    fn cut(&mut self, why: Shut) -> Option<CloseReason> {
        if let Some(streams) = self.stream.take_data_streams() {
            streams.reset();
        }
        let unwritten = std::mem::take(&mut self.unwritten);
        let is_half = (self.is_midway && !unwritten.is_empty()) || self.stream.is_midway();
        if !is_half {
            self.session.put_back(unwritten);
        }
        self.session.handle_cut(clock::tick(clock::now()), self.reason_code(why));
        if is_half {
            self.session.write_buffer().clear();
        }
        loop {
            match self.session.poll_output()? {
                Output::Closed(reason) => return Some(reason),
                Output::Authenticate(_)
                | Output::Connect(_)
                | Output::Introduced(_)
                | Output::Publish { .. }
                | Output::Subscribe { .. }
                | Output::Unsubscribe { .. }
                | Output::Sending(_)
                | Output::Received(_)
                | Output::Released(_) => {}
            }
        }
    }

    /// What a client is told whose gate was shut. Where there is another server, a node that ends names it.
    fn reason_code(&self, why: Shut) -> ReasonCode {
        match why {
            Shut::Draining if self.server.session_config.server_reference.is_some() => {
                ReasonCode::UseAnotherServer
            }
            why => why.reason_code(),
        }
    }

    /// Takes the client out of registry and router, or leaves its session there; publishes its will, or lets it wait.
    fn detach(&mut self, reason: Option<CloseReason>, why: Option<Shut>) {
        self.end_log();
        let Some(Attached { registered, subscriptions, .. }) = self.attached.take() else { return };
        let entry = registered.entry();
        // Also after an orderly end: what is posted from now on would wait for nobody.
        entry.gate.shut(Shut::Ordered);
        if let Some(mut reason) = reason {
            tracing::debug!(connection = entry.id, cause = ?reason.cause, "connection ended");
            let is_cut = why.is_some_and(Shut::is_cut);
            if is_cut
                && !self.server.access.view.load().settings().will_on_cut
                && reason.will.take().is_some()
            {
                self.server.metrics.dropped_wills(WillDenial::Credential).inc();
            }
            self.server.sessions.detach(entry, subscriptions, reason);
        } else {
            self.server.sessions.end(entry, subscriptions, None, Vec::new());
        }
        self.count_losses();
    }

    /// Writes what is left, ends our direction, and waits for the client to end its own: a socket that is closed over
    /// unread bytes resets, and the closing word may be lost.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match ready!(self.poll_close_step(cx)) {
                Ok(true) => {}
                Ok(false) | Err(_) => return Poll::Ready(()),
            }
        }
    }

    /// False: it is done.
    fn poll_close_step(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        loop {
            // The closing word stands behind what was on its way already.
            if self.unwritten.is_empty() {
                self.unwritten = std::mem::take(self.session.write_buffer());
            }
            if self.unwritten.is_empty() {
                break;
            }
            let count = ready!(self.stream.poll_write(cx, &self.unwritten))?;
            if count == 0 {
                return Poll::Ready(Ok(false));
            }
            self.unwritten.advance(count);
        }
        ready!(self.stream.poll_flush(cx))?;
        ready!(self.stream.poll_shutdown(cx))?;
        let mut scrap = [0; 512];
        let count = ready!(self.stream.poll_read(cx, &mut scrap))?;
        Poll::Ready(Ok(count > 0))
    }
}
