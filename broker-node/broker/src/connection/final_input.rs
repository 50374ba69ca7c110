//! Drains the input that a client sent before its connection ended. A DISCONNECT in that input determines
//! what happens to the will and the session.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::{ConnectionEvent, MqttConnection};
use crate::clock;
use crate::gate::DisconnectCause;

/// Draining ends after this long without input. A load balancer or another broker thread may still be
/// forwarding data.
const IDLE_TIMEOUT: Duration = Duration::from_millis(10);
/// How long the input of a connection that was taken over is still read. The client's next connection waits
/// for this.
const TIME_MAX: Duration = Duration::from_millis(250); // limit: takeover
/// How much input of a connection that was taken over is still read. A DISCONNECT behind more is missed, so
/// the will fires.
const BYTES_MAX: u32 = 1024 * 1024; // limit: takeover

impl MqttConnection {
    /// Processes what the client sent before a takeover or a write failure, and returns the event that then
    /// ends the connection. Nothing more is processed if the client's credential is no longer valid.
    pub(super) async fn process_final_input(&mut self, event: ConnectionEvent) -> ConnectionEvent {
        if matches!(event, ConnectionEvent::Abandoned) {
            // Without a DISCONNECT in time, the connection counts as lost.
            let _ = Box::pin(timeout(TIME_MAX, self.discard_input())).await;
            self.session.handle_eof(clock::tick(clock::now()));
            return event;
        }
        let may_have_input =
            matches!(event, ConnectionEvent::Shut(DisconnectCause::TakenOver) | ConnectionEvent::WriteFailed);
        if !may_have_input || self.accepted.is_none() {
            return event;
        }
        self.final_input_left = BYTES_MAX;
        let event = self.read_until_idle().await.unwrap_or(event);
        self.final_input_left = 0;
        if !matches!(event, ConnectionEvent::WriteFailed) {
            return event;
        }
        let now = clock::now();
        self.session.handle_eof(clock::tick(now));
        self.drain_outputs(now).unwrap_or(event)
    }

    /// Reads until an event ends the session or the client has no more input.
    async fn read_until_idle(&mut self) -> Option<ConnectionEvent> {
        let end = Instant::now() + TIME_MAX;
        loop {
            let before = self.final_input_left;
            let idle_deadline = end.min(Instant::now() + IDLE_TIMEOUT);
            if let Ok(event) = timeout_at(idle_deadline, poll_fn(|cx| self.poll(cx))).await {
                return Some(event);
            }
            // A rate-limited client still has input, which is read after a short delay.
            let is_over = self.final_input_left == before
                && self.input.is_handled()
                && self.session.wants_bytes()
                && !self.has_waiting_requests();
            if is_over || Instant::now() >= end {
                return None;
            }
        }
    }

    /// Returns whether input sent before the gate was shut is still processed.
    pub(super) fn accepts_final_input(&self, why: DisconnectCause) -> bool {
        self.final_input_left > 0 && why == DisconnectCause::TakenOver
    }

    pub(super) fn count_final_input(&mut self, read: &Poll<io::Result<usize>>) {
        if let Poll::Ready(Ok(count)) = read {
            self.final_input_left =
                self.final_input_left.saturating_sub(u32::try_from(*count).unwrap_or(u32::MAX));
        }
    }
}
