//! Live page fragments, which are rendered periodically and sent when they change.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream::{Stream, StreamExt as _, unfold};
use maud::Markup;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{interval, sleep, timeout};

use super::signed_in::SignedIn;
use super::{Console, Problem};
use crate::counts::Limit;

/// The interval between renders.
const LOOK: Duration = Duration::from_millis(500);
/// The interval between checks that the browser is still signed in.
const CHECK: Duration = Duration::from_secs(10);
/// The maximum number of concurrent live fragments.
const SEATS: usize = 256;

/// The free slots for live fragments.
#[derive(Clone)]
pub(crate) struct Seats(Arc<Semaphore>);

impl Default for Seats {
    fn default() -> Seats {
        Seats(Arc::new(Semaphore::new(SEATS)))
    }
}

impl Console {
    fn seat(&self) -> Option<OwnedSemaphorePermit> {
        let seat = Arc::clone(&self.seats.0).try_acquire_owned().ok();
        self.metrics.counts.limit(Limit::Pages, usize::from(seat.is_none()));
        seat
    }
}

struct Followed<F> {
    console: Console,
    browser: SignedIn,
    render: F,
    sent: Option<String>,
    over: bool,
    _seat: OwnedSemaphorePermit,
}

/// Sends a fragment whenever it changes, while the browser is signed in. `render` also returns whether the
/// fragment may change again.
pub(super) fn follow<F, R>(console: Console, browser: SignedIn, render: F) -> Response
where
    F: Fn() -> R + Send + 'static,
    R: Future<Output = Result<(Markup, bool), Problem>> + Send,
{
    let Some(seat) = console.seat() else { return no_seat() };
    let followed = Followed { console, browser, render, sent: None, over: false, _seat: seat };
    let events = unfold(followed, async |mut followed| {
        let event = followed.next().await?;
        Some((Ok::<_, Infallible>(event), followed))
    });
    Sse::new(events).keep_alive(KeepAlive::default()).into_response()
}

/// The timeout for the initial render. The live fragment fills in any late data.
pub(super) const AT_ONCE: Duration = Duration::from_millis(250);
/// The timeout for a live fragment: none.
pub(super) const ALL: Duration = Duration::MAX;

/// Returns the response, or `None` on timeout. A node that is down can delay a response.
pub(super) async fn within<T, E>(
    patience: Duration,
    answer: impl Future<Output = Result<T, E>>,
) -> Result<Option<T>, Problem>
where
    Problem: From<E>,
{
    match timeout(patience, answer).await {
        Ok(answer) => Ok(Some(answer?)),
        Err(_) => Ok(None),
    }
}

/// Forwards events while the browser is signed in.
pub(super) fn pass_on(
    console: Console,
    browser: SignedIn,
    events: impl Stream<Item = Event> + Send + Unpin + 'static,
) -> Response {
    let Some(seat) = console.seat() else { return no_seat() };
    let check = interval(CHECK);
    let events = unfold((console, browser, events, check, seat), async |mut passed| {
        let (console, browser, events, check, _) = &mut passed;
        let event = loop {
            tokio::select! {
                event = events.next() => break event?,
                _ = check.tick() => if !browser.is_still_in(console).await { return None },
                () = console.shutdown.cancelled() => return None,
            }
        };
        Some((Ok::<_, Infallible>(event), passed))
    });
    Sse::new(events).keep_alive(KeepAlive::default()).into_response()
}

fn no_seat() -> Response {
    let text = "Too many pages are receiving live updates. Reload this page to refresh it.";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, text).into_response()
}

impl<F, R> Followed<F>
where
    F: Fn() -> R,
    R: Future<Output = Result<(Markup, bool), Problem>>,
{
    /// Returns the next event, or `None` when the stream ends.
    async fn next(&mut self) -> Option<Event> {
        while !self.over {
            if self.sent.is_some() {
                tokio::select! {
                    () = sleep(LOOK) => {}
                    () = self.console.shutdown.cancelled() => return None,
                }
            }
            if !self.browser.is_still_in(&self.console).await {
                self.over = true;
                return Some(Event::default().event("signed-out").data("-"));
            }
            let (part, goes_on) = match (self.render)().await {
                Ok((markup, goes_on)) => (markup.into_string(), goes_on),
                // The error may be transient.
                Err(problem) => (problem.part().into_string(), true),
            };
            self.over = !goes_on;
            if self.over || self.sent.as_ref() != Some(&part) {
                // JSON escapes line breaks in user text, which would otherwise split the event.
                let event = Event::default().event(if self.over { "last" } else { "part" }).json_data(&part);
                self.sent = Some(part);
                return event.ok();
            }
        }
        None
    }
}
