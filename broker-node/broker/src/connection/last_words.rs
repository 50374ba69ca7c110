//! Drains the input that a client sent before its connection ended. A DISCONNECT in that input determines
//! what happens to the will and the session.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{Connection, Event};
use crate::access::Shut;
use crate::clock;

/// Draining ends after this long without input. A load balancer or another broker thread may still be
/// forwarding data.
const QUIET: Duration = Duration::from_millis(10);
/// The time limit for draining, which the client's next connection has to wait for.
const TIME_MAX: Duration = Duration::from_millis(250);
/// The maximum number of bytes to drain.
const BYTES_MAX: u32 = 1024 * 1024;

impl Connection {
    /// Processes what the client sent before a takeover or a write failure, and returns the event that then
    /// ends the connection. Nothing more is processed if the client's credential is no longer valid.
    pub(super) async fn hear_last_words(&mut self, event: Event) -> Event {
        let may_speak = matches!(event, Event::Shut(Shut::TakenOver) | Event::Broken);
        if !may_speak || self.attached.is_none() {
            return event;
        }
        self.last_words = BYTES_MAX;
        let event = self.listen().await.unwrap_or(event);
        self.last_words = 0;
        if !matches!(event, Event::Broken) {
            return event;
        }
        let now = clock::now();
        self.session.handle_eof(clock::tick(now));
        self.drain_outputs(now).unwrap_or(event)
    }

    /// Reads until an event ends the session or the client has no more input.
    async fn listen(&mut self) -> Option<Event> {
        let end = Instant::now() + TIME_MAX;
        loop {
            let before = self.last_words;
            let quiet = end.min(Instant::now() + QUIET);
            if let Ok(event) = timeout_at(quiet, poll_fn(|cx| self.poll(cx))).await {
                return Some(event);
            }
            // A rate-limited client still has input, which is read after a short delay.
            let is_over = self.last_words == before && self.session.wants_bytes();
            if is_over || Instant::now() >= end {
                return None;
            }
        }
    }

    /// Returns whether input sent before the gate was shut is still processed.
    pub(super) fn hears_last_words(&self, why: Shut) -> bool {
        self.last_words > 0 && why == Shut::TakenOver
    }

    pub(super) fn count_last_words(&mut self, read: &Poll<io::Result<usize>>) {
        if let Poll::Ready(Ok(count)) = read {
            self.last_words = self.last_words.saturating_sub(u32::try_from(*count).unwrap_or(u32::MAX));
        }
    }
}
