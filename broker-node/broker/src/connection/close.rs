//! Connection shutdown: detach from all shared state, then send the final packet within a deadline.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Buf;
use revoq_credentials::Cause;
use revoq_credentials::SessionStorageMode;
use revoq_credentials::admission::will::WillDenial;
use revoq_mqtt::Fault;
use revoq_mqtt::ReasonCode;
use revoq_overload::Priority;
use revoq_session::{CloseCause, CloseReason, Error, SessionOutput};

use super::effects::unrouted;
use super::{AcceptedClient, ConnectionEvent, MqttConnection};
use crate::clock;
use crate::gate::DisconnectCause;
use crate::history::Explanation;
use crate::log_client::{EndDetail, StorageResponse};
use crate::scheduler::Owner;
use crate::transport::network;
use crate::transport::tls::describe_alert;

/// How long the socket stays open after a DISCONNECT, while the message log records its expiry interval.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

impl MqttConnection {
    /// Closes the connection within the deadline. Afterwards, the socket only needs to be dropped.
    pub(super) async fn close(&mut self, event: ConnectionEvent) {
        if let Some(client) = &self.accepted {
            client.registered.entry().activity.lock().is_counted = false;
        }
        let event = self.process_final_input(event).await;
        if let ConnectionEvent::Closed(CloseReason { cause: CloseCause::ConnectionLost, .. }) = event {
            Box::pin(self.await_teardown()).await;
        }
        let why = match &event {
            ConnectionEvent::Shut(why) => Some(*why),
            ConnectionEvent::Closed(_)
            | ConnectionEvent::Connect(_)
            | ConnectionEvent::FirstTopic(_)
            | ConnectionEvent::WriteFailed
            | ConnectionEvent::Abandoned => None,
        };
        let reason = match event {
            ConnectionEvent::Closed(reason) => Some(reason),
            ConnectionEvent::Shut(why) => self.cut(why),
            ConnectionEvent::WriteFailed | ConnectionEvent::Abandoned => self.close_reason(),
            ConnectionEvent::Connect(_) | ConnectionEvent::FirstTopic(_) => None,
        };
        if let Some(reason) = &reason {
            self.record_early_close(&reason.cause);
        }
        match reason.as_ref().map(|reason| &reason.cause) {
            Some(CloseCause::Failed(fault)) => _ = self.server.metrics.faults(fault.reason_code()).inc(),
            Some(CloseCause::Refused(_)) => _ = self.server.metrics.refused.inc(),
            Some(CloseCause::Disconnected(_) | CloseCause::ConnectionLost | CloseCause::Cut(_)) | None => {}
        }
        self.trace_packets();
        self.log_overflow(reason.as_ref(), why);
        // No cut reaches a detached connection, so one with output left must not linger.
        let is_written = self.unwritten.is_empty() && self.session.write_buffer().is_empty();
        if let Some(recorded) = self.detach(reason, why).filter(|_| is_written) {
            let _ = tokio::time::timeout(RECORD_TIMEOUT, recorded).await;
        }
        let deadline = self.server.access.view.load().settings().cut_deadline;
        let closed = tokio::time::timeout(deadline, poll_fn(|cx| self.poll_close(cx))).await;
        if closed.is_err() {
            self.stream.reset_on_drop();
            self.server.metrics.resets.inc();
        } else {
            self.stream.reset_on_crash(false);
        }
    }

    /// Lets connected clients run while a fleet's connections are cleaned up. A takeover or cut ends the wait.
    async fn await_teardown(&mut self) {
        let entry = self.accepted.as_ref().map(|client| client.registered.entry());
        // A session on this node must start to queue before its mailbox fills.
        let Some(entry) = entry.filter(|entry| entry.storage == SessionStorageMode::Replicated) else {
            return;
        };
        let shut = poll_fn(|cx| {
            entry.gate.register(cx.waker());
            if entry.gate.is_open() { Poll::Pending } else { Poll::Ready(()) }
        });
        tokio::select! {
            () = shut => {}
            () = self.server.scheduler.turn(Owner::current().lane(Priority::Deferred)) => {}
        }
    }

    /// Logs a disconnect that a full queue caused, at the same limited rate as rejections.
    fn log_overflow(&self, reason: Option<&CloseReason>, why: Option<DisconnectCause>) {
        let Some(client) = &self.accepted else { return };
        let limit = match (reason.map(|reason| &reason.cause), why) {
            (Some(CloseCause::Failed(Error::QueueFull { .. })), _) => "queue_messages_max or queue_bytes_max",
            (_, Some(DisconnectCause::TooSlow)) => {
                "mailbox_messages_max, mailbox_bytes_max or outbound_bytes_max"
            }
            _ => return,
        };
        let entry = client.registered.entry();
        let address = entry.address.ip();
        if self.server.access.refusals.should_log(network(address), limit.to_owned(), clock::now().boot) {
            tracing::info!(
                %address,
                client_id = entry.shown_id().as_str(),
                limit,
                "client disconnected because its queue is full; make it read faster, or raise the limit"
            );
        }
    }

    /// Stops all session output except the final packet. A partially written packet stays truncated, and then
    /// the final packet cannot be sent.
    fn cut(&mut self, why: DisconnectCause) -> Option<CloseReason> {
        if why == DisconnectCause::Policy {
            // If a sweep has shut the gate, this records the statement for the diagnosis.
            self.ensure_rights_current(clock::now());
        }
        if let Some(streams) = self.stream.take_data_streams() {
            streams.reset();
        }
        let unwritten = std::mem::take(&mut self.unwritten);
        let is_truncated = (self.is_partially_written && !unwritten.is_empty()) || self.stream.is_mid_frame();
        if !is_truncated {
            self.session.put_back(unwritten);
        }
        self.session.handle_cut(clock::tick(clock::now()), self.reason_code(why));
        if is_truncated {
            self.session.write_buffer().clear();
        }
        self.close_reason()
    }

    /// Returns the last output of a session that has ended. Earlier requests have no effect.
    fn close_reason(&mut self) -> Option<CloseReason> {
        loop {
            if let SessionOutput::Closed(reason) = self.session.poll_output()? {
                return Some(reason);
            }
        }
    }

    /// Returns the reason code for a client whose gate was shut. A draining node refers the client to another
    /// server, if one is configured.
    fn reason_code(&self, why: DisconnectCause) -> ReasonCode {
        match why {
            DisconnectCause::Draining if self.server.session_config.server_reference.is_some() => {
                ReasonCode::UseAnotherServer
            }
            why => why.reason_code(),
        }
    }

    /// Removes the client from the registry and router, or leaves its persistent session there. Publishes or
    /// schedules its will.
    fn detach(
        &mut self,
        reason: Option<CloseReason>,
        why: Option<DisconnectCause>,
    ) -> Option<StorageResponse> {
        let throttling = self.accepted.as_ref()?.throttling(clock::now().boot);
        let AcceptedClient { registered, mut subscriptions, effects, is_will_void, .. } =
            self.accepted.take()?;
        let entry = registered.entry();
        subscriptions.close(
            entry,
            &mut self.session,
            reason.as_ref().and_then(|reason| reason.session.as_deref()),
        );
        // Shut the gate after a clean disconnect too, because nothing would read messages posted from now on.
        entry.gate.shut(DisconnectCause::AdminDisconnect);
        let recorded = if let Some(mut reason) = reason {
            tracing::debug!(connection = entry.id, cause = ?reason.cause, "connection ended");
            reason.will.take_if(|_| is_will_void);
            let will_on_cut = self.server.access.view.load().settings().will_on_cut;
            if why.is_some_and(|why| why.drops_will(will_on_cut)) && reason.will.take().is_some() {
                self.server.metrics.dropped_wills(WillDenial::Credential).inc();
            }
            let cause = presence_reason(&reason.cause, why);
            // A client whose PINGREQ waits too long closes its connection, or replaces it.
            let throttling = throttling.filter(|_| matches!(cause, "connection_lost" | "taken_over"));
            let alert = || {
                self.alert
                    .map(|alert| Explanation::new(Cause::TlsAlert { failure: None }, describe_alert(alert)))
            };
            let explanation = explain(&reason.cause).or(throttling).or_else(alert);
            self.server.record_end(entry, cause, explanation.as_ref());
            let detail = explanation.map(|Explanation { text, cause, .. }| EndDetail { text, cause });
            self.server.sessions.detach(entry, subscriptions, unrouted(effects), reason, cause, detail)
        } else {
            self.server.record_end(entry, why.map_or("aborted", DisconnectCause::name), None);
            self.server.sessions.end(entry, subscriptions, None, Vec::new());
            None
        };
        self.update_counters(clock::now());
        recorded
    }

    /// Writes the remaining bytes, shuts down the write side, and waits for the client to close its side.
    /// Closing a socket with unread data sends a reset, which may lose the final packet.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match ready!(self.poll_close_step(cx)) {
                Ok(true) => {}
                Ok(false) | Err(_) => return Poll::Ready(()),
            }
        }
    }

    /// Returns `false` when closing is complete.
    fn poll_close_step(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        loop {
            // The final packet follows any bytes that were already being written.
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
        let mut discarded = [0; 512];
        let count = ready!(self.stream.poll_read(cx, &mut discarded))?;
        Poll::Ready(Ok(count > 0))
    }
}

/// Returns the `reason` of a connection's `disconnected` event.
fn presence_reason(cause: &CloseCause, why: Option<DisconnectCause>) -> &'static str {
    match (cause, why) {
        (CloseCause::Disconnected(_), _) => "client_disconnect",
        (_, Some(why)) => why.name(),
        (CloseCause::ConnectionLost, _) => "connection_lost",
        (CloseCause::Failed(Error::KeepAliveTimeout(_)), _) => "keep_alive_timeout",
        (CloseCause::Failed(Error::QueueFull { .. }), _) => DisconnectCause::TooSlow.name(),
        (CloseCause::Failed(_), _) => "protocol_error",
        (CloseCause::Refused(_) | CloseCause::Cut(_), _) => "aborted",
    }
}

fn explain(cause: &CloseCause) -> Option<Explanation> {
    let typed = match cause {
        CloseCause::Failed(Error::Decode(error)) if error.fault == Fault::PacketTooLarge => {
            Cause::PacketTooLarge
        }
        CloseCause::Failed(Error::Decode(error)) if error.fault == Fault::TopicWildcard => {
            Cause::WildcardInTopic
        }
        _ => Cause::Other,
    };
    Some(Explanation::new(typed, cause.detail()?))
}
