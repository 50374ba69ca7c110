//! Live page fragments, which are rendered periodically and sent when they change.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream::{Stream, StreamExt as _, unfold};
use maud::Html;
use revoq_api::HeldSlot;
use tokio::time::{Instant, interval, sleep, timeout};

use super::Problem;
use super::signed_in::ConsoleSession;

/// The interval between renders.
const RENDER_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between heartbeats while there is no other event. The script warns after three are missing.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between checks that the browser is still signed in.
const SIGN_IN_CHECK_INTERVAL: Duration = Duration::from_secs(10);

struct LiveFragment<F> {
    browser: ConsoleSession,
    render: F,
    sent: Option<String>,
    is_finished: bool,
    _slot: HeldSlot,
}

/// Sends a fragment whenever it changes, while the browser is signed in. `render` also returns whether the
/// fragment may change again.
pub(super) fn stream_fragment<F, R>(browser: ConsoleSession, render: F) -> Response
where
    F: Fn(ConsoleSession) -> R + Send + 'static,
    R: Future<Output = Result<(Html, bool), Problem>> + Send,
{
    let Some(slot) = browser.api().admit_live_fragment(&browser.caller()) else { return too_many_streams() };
    let fragment = LiveFragment { browser, render, sent: None, is_finished: false, _slot: slot };
    let events = unfold(fragment, async |mut fragment| {
        let event = fragment.next().await?;
        Some((Ok::<_, !>(event), fragment))
    });
    // While a render is stuck, comments keep the connection open, but the missing heartbeats mark the page as stale.
    Sse::new(events).keep_alive(KeepAlive::default()).into_response()
}

/// The timeout for the initial render. The live fragment fills in any late data.
pub(super) const INITIAL_RENDER_TIMEOUT: Duration = Duration::from_millis(250);
/// The timeout for a live fragment: none.
pub(super) const NO_TIMEOUT: Duration = Duration::MAX;

/// Returns the response, or `None` on timeout. A node that is down can delay a response.
pub(super) async fn with_timeout<T, E>(
    limit: Duration,
    answer: impl Future<Output = Result<T, E>>,
) -> Result<Option<T>, Problem>
where
    Problem: From<E>,
{
    match timeout(limit, answer).await {
        Ok(answer) => Ok(Some(answer?)),
        Err(_) => Ok(None),
    }
}

/// Forwards events while the browser is signed in.
pub(super) fn forward_events(
    browser: ConsoleSession,
    events: impl Stream<Item = Event> + Send + Unpin + 'static,
) -> Response {
    let Some(slot) = browser.api().admit_live_fragment(&browser.caller()) else { return too_many_streams() };
    let check = interval(SIGN_IN_CHECK_INTERVAL);
    let events = unfold((browser, events, check, slot), async |mut passed| {
        let (browser, events, check, _) = &mut passed;
        let event = loop {
            tokio::select! {
                event = events.next() => break event?,
                _ = check.tick() => if !browser.is_still_valid().await { return None },
                () = browser.console.shutdown.cancelled() => return None,
            }
        };
        Some((Ok::<_, !>(event), passed))
    });
    Sse::new(events)
        .keep_alive(KeepAlive::new().interval(HEARTBEAT_INTERVAL).event(heartbeat()))
        .into_response()
}

/// Tells the page that it is up to date. Unlike a comment, an event reaches the script.
fn heartbeat() -> Event {
    Event::default().event("heartbeat").data("-")
}

fn too_many_streams() -> Response {
    let text = "Too many pages are receiving live updates. Reload this page to refresh it.";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, text).into_response()
}

impl<F, R> LiveFragment<F>
where
    F: Fn(ConsoleSession) -> R,
    R: Future<Output = Result<(Html, bool), Problem>>,
{
    /// Returns the next event, or `None` when the stream ends.
    async fn next(&mut self) -> Option<Event> {
        let started = Instant::now();
        while !self.is_finished {
            if self.sent.is_some() {
                tokio::select! {
                    () = sleep(RENDER_INTERVAL) => {}
                    () = self.browser.console.shutdown.cancelled() => return None,
                }
            }
            if !self.browser.is_still_valid().await {
                self.is_finished = true;
                return Some(Event::default().event("signed-out").data("-"));
            }
            let (part, may_change) = match (self.render)(self.browser.clone()).await {
                Ok((markup, may_change)) => (markup.into_string(), may_change),
                // The error may be transient.
                Err(problem) => (problem.render_fragment().into_string(), true),
            };
            self.is_finished = !may_change;
            if self.is_finished || self.sent.as_ref() != Some(&part) {
                // JSON escapes line breaks in user text, which would otherwise split the event.
                let event =
                    Event::default().event(if self.is_finished { "last" } else { "part" }).json_data(&part);
                self.sent = Some(part);
                return event.ok();
            }
            if started.elapsed() >= HEARTBEAT_INTERVAL {
                return Some(heartbeat());
            }
        }
        None
    }
}
