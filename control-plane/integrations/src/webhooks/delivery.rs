//! Decides what a webhook sends next, and when. Sans-IO: times are Unix milliseconds.

use std::time::Duration;

use revoq_limits::Backoff;
use revoq_message_log::Position;
use revoq_message_log::set_aside::{Refusal, RefusalSource};
use revoq_message_log::webhook::WebhookProgress;

use crate::outbound::{PostFailure, PostFailureKind, PostResponse};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
const RETRY_AFTER_MAX_MS: u64 = 3_600_000;
/// The maximum length of a stored error, which may quote the receiver's certificate.
const ERROR_CHARACTERS_MAX: usize = 256;
/// The status codes that blame the content of a request. With `Retry-After`, the condition is temporary
/// (RFC 9110 section 15.5.14).
const REJECTIONS: [u16; 3] = [400, 413, 422];
/// A receiver that rejects this many messages in a row counts as broken.
const REJECTED_RUN_FIRST: u64 = 10;
/// One device can cause such a run too. After this many failures, about a minute, the limit is therefore raised
/// tenfold, up to the maximum.
const FAILURES_BEFORE_LONGER_RUN: u32 = 7;
/// If a receiver rejects this many messages in a row, none is set aside, and the webhook is `failing`.
const REJECTED_RUN_MAX: u64 = 1_000; // limit: webhooks
/// After this many failures, a 500 or a closed connection counts as a rejection.
const FAILURES_BEFORE_SPLIT: u32 = 3;
/// The cause of a rejection that is expensive to repeat. It counts after one failure, and its batch is not halved
/// but sent one by one.
const TIMEOUT: &str = "a timeout";

/// The delivery state of one webhook, which has one request in flight at most.
///
/// The driver waits until [`WebhookProgress::retry_at`], sends up to [`Delivery::batch_limit`] messages after
/// [`Delivery::cursor`], and calls [`Delivery::handle_response`], or [`Delivery::handle_end`] if there are none.
///
/// A rejected batch is split until one message is left. That message is set aside only if the receiver accepts a later
/// one, and then rejects it again: see `Search`.
#[derive(Debug)]
pub struct Delivery {
    progress: WebhookProgress,
    /// Halved by a rejection, and doubled by a success from `rejected_until` on.
    window: usize,
    /// The last message of the latest rejected batch.
    rejected_until: Position,
    /// The size of the batch that failed. It is repeated unchanged, so that it keeps its ID.
    repeat: Option<usize>,
    /// The number of consecutive failures.
    failures: u32,
    search: Search,
    run_max: u64,
    /// Whether the message log can set messages aside. Until then, only `REJECTIONS` cause a message to be skipped.
    pub may_set_aside: bool,
    refusals: Vec<Refusal>,
}

/// Tells messages that the receiver rejects from a receiver that rejects everything. The steps are in order.
#[derive(Debug, PartialEq, Eq)]
enum Search {
    None,
    /// A single message was rejected, so an empty batch is next. A receiver that is down, or has the wrong secret,
    /// rejects that too, and then gets no message out of order.
    Empty,
    /// The receiver has accepted it. Messages are sent one by one until it accepts one, and the cursor passes the
    /// others.
    Probing(Option<RejectedRun>),
    /// It has accepted the message at `accepted`, so the next rejection of those up to `rejected` is final.
    Proven {
        rejected: Position,
        accepted: Position,
    },
    /// The run reached the end of the queue, and is repeated.
    AwaitsMessage,
    /// The run reached its limit. Only its first message is repeated.
    TooLong,
}

/// The messages that the cursor has passed.
#[derive(Debug, PartialEq, Eq)]
struct RejectedRun {
    count: u64,
    last: Position,
    /// Describes the last one.
    description: String,
}

/// The messages of a request.
#[derive(Debug, Default)]
pub struct SentBatch {
    pub count: usize,
    pub last: Position,
    pub last_id: String,
}

impl SentBatch {
    fn describe(&self) -> String {
        match self.count {
            0 => "an empty batch; check its secret".to_owned(),
            1 => format!("message {}", self.last_id),
            count => format!("{count} messages"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestOutcome {
    Delivered,
    Skipped,
    /// The search for a rejected message continues.
    Searching,
    /// The messages that failed have left the queue.
    Cleared,
    Failed,
}

impl Delivery {
    pub fn new(progress: WebhookProgress) -> Delivery {
        let window = usize::MAX;
        let rejected_until = Position::START;
        Delivery {
            progress,
            window,
            rejected_until,
            repeat: None,
            failures: 0,
            search: Search::None,
            run_max: REJECTED_RUN_FIRST,
            may_set_aside: false,
            refusals: Vec::new(),
        }
    }

    /// Returns the messages to set aside before the progress is committed.
    pub fn take_refusals(&mut self) -> Vec<Refusal> {
        std::mem::take(&mut self.refusals)
    }

    pub fn progress(&self) -> &WebhookProgress {
        &self.progress
    }

    /// The position after which the next request starts.
    pub fn cursor(&self) -> Position {
        if let Search::Probing(Some(run)) = &self.search { run.last } else { self.progress.until }
    }

    /// The maximum number of messages in the next request. 0 requests an empty batch.
    pub fn batch_limit(&self) -> usize {
        match self.search {
            Search::None => self.repeat.unwrap_or(self.window),
            Search::Empty => 0,
            _ => 1,
        }
    }

    /// Ends the backoff, because the configuration has changed.
    pub fn handle_change(&mut self) {
        self.progress.retry_at = None;
        self.failures = 0;
        self.search = Search::None;
        self.run_max = REJECTED_RUN_FIRST;
    }

    /// Handles a new message in the queue, which can show whether the receiver works.
    pub fn handle_queued(&mut self) {
        if self.search == Search::AwaitsMessage {
            self.progress.retry_at = None;
        }
    }

    /// Handles a queue without messages after the cursor. Returns `None` if the progress is unchanged.
    pub fn handle_end(&mut self, now: u64, jitter: u64) -> Option<RequestOutcome> {
        let outcome = if let Search::Probing(Some(run)) = std::mem::replace(&mut self.search, Search::None) {
            // Repeating a long run for each new message would flood the receiver.
            if run.count < REJECTED_RUN_FIRST {
                self.search = Search::AwaitsMessage;
            }
            let error = format!("{}, is kept until the receiver accepts a later one", run.description);
            self.fail(now, jitter, &error, 0)
        } else {
            self.progress.failing_since.take()?;
            self.handle_change();
            RequestOutcome::Cleared
        };
        // The log stores only a report with a higher number.
        self.progress.requests += 1;
        Some(outcome)
    }

    /// Handles a response, or the reason why there is none. `jitter` is a random number.
    pub fn handle_response(
        &mut self,
        now: u64,
        jitter: u64,
        batch: &SentBatch,
        response: Result<PostResponse, PostFailure>,
    ) -> RequestOutcome {
        self.progress.requests += 1;
        self.progress.retry_at = None;
        let follows_failure = self.repeat.take().is_some();
        let is_over = match self.search {
            // The rejected messages have left the queue.
            Search::Proven { rejected, .. } => batch.last > rejected,
            Search::Probing(None) => follows_failure,
            Search::Empty | Search::AwaitsMessage => true,
            Search::None | Search::Probing(Some(_)) | Search::TooLong => false,
        };
        if is_over {
            self.search = Search::None;
        }
        let (error, retry_after, rejection) = match response {
            Ok(PostResponse { status, .. }) if status.is_success() => return self.accept(now, batch),
            Ok(PostResponse { status, retry_after }) => {
                let is_rejection = retry_after.is_none()
                    && (REJECTIONS.contains(&status.as_u16())
                        || (status.as_u16() == 500 && self.blames(batch, FAILURES_BEFORE_SPLIT)));
                let error = format!("the receiver responded with {status} to {}", batch.describe());
                (error, retry_after, is_rejection.then(|| status.to_string()))
            }
            Err(PostFailure { error, kind }) => {
                let cause = match kind {
                    PostFailureKind::NotSent => None,
                    PostFailureKind::Closed => {
                        self.blames(batch, FAILURES_BEFORE_SPLIT).then_some("a closed connection")
                    }
                    PostFailureKind::TimedOut => self.blames(batch, 1).then_some(TIMEOUT),
                };
                (error, None, cause.map(str::to_owned))
            }
        };
        let error = match rejection.filter(|_| batch.count > 0) {
            None => error,
            Some(cause) => match self.reject(now, batch, &cause, follows_failure) {
                Ok(outcome) => return outcome,
                Err(error) => error,
            },
        };
        self.repeat = (batch.count > 0).then_some(batch.count);
        let retry_after_ms =
            retry_after.map_or(0, |wait| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX));
        self.fail(now, jitter, &error, retry_after_ms)
    }

    /// Whether a failure that a message can cause counts as a rejection, as it does after `failures` others.
    fn blames(&self, batch: &SentBatch, failures: u32) -> bool {
        let is_searching = self.progress.until < self.rejected_until;
        (self.failures >= failures || is_searching) && (self.may_set_aside || batch.count > 1)
    }

    /// Fails if the receiver counts as broken.
    fn reject(
        &mut self,
        now: u64,
        batch: &SentBatch,
        cause: &str,
        follows_failure: bool,
    ) -> Result<RequestOutcome, String> {
        let (count, last) = match &self.search {
            Search::None | Search::Empty | Search::AwaitsMessage => return Ok(self.split(batch, cause)),
            Search::Probing(run) => (run.as_ref().map_or(1, |run| run.count + 1), batch.last),
            // The receiver must prove again that it works.
            Search::Proven { rejected, .. } if follows_failure => (1, *rejected),
            Search::Proven { .. } => return Ok(self.skip(now, batch, cause)),
            Search::TooLong if self.failures >= FAILURES_BEFORE_LONGER_RUN && self.may_set_aside => {
                let count = self.run_max;
                self.run_max = REJECTED_RUN_MAX.min(count * 10);
                (if count < self.run_max { 1 } else { count }, batch.last)
            }
            Search::TooLong => (self.run_max, batch.last),
        };
        self.rejected_until = last;
        if count < self.run_max {
            let description = format!("message {}, rejected with {cause}", batch.last_id);
            self.search = Search::Probing(Some(RejectedRun { count, last, description }));
            return Ok(RequestOutcome::Searching);
        }
        self.search = Search::TooLong;
        Err(format!("the receiver rejected {count} messages in a row with {cause}; fix it, or skip them"))
    }

    fn fail(&mut self, now: u64, jitter: u64, error: &str, retry_after_ms: u64) -> RequestOutcome {
        self.set_error(now, error);
        let backoff = u64::try_from(BACKOFF.after(self.failures, jitter).as_millis()).unwrap_or(u64::MAX);
        let requested = retry_after_ms.min(RETRY_AFTER_MAX_MS);
        self.progress.retry_at = Some(now + requested.max(backoff));
        self.progress.failing_since.get_or_insert(now);
        self.failures = self.failures.saturating_add(1);
        RequestOutcome::Failed
    }

    fn accept(&mut self, now: u64, batch: &SentBatch) -> RequestOutcome {
        if batch.count == 0 {
            self.search = Search::Probing(None);
            return RequestOutcome::Searching;
        }
        self.progress.delivered_at = Some(now);
        if batch.last >= self.rejected_until {
            self.window = self.window.saturating_mul(2);
        }
        if let Search::Probing(Some(run)) = &self.search {
            self.search = Search::Proven { rejected: run.last, accepted: batch.last };
            return RequestOutcome::Searching;
        }
        if self.search != Search::None {
            self.run_max = REJECTED_RUN_FIRST;
        }
        self.progress.delivered += batch.count as u64;
        self.finish(batch);
        RequestOutcome::Delivered
    }

    fn skip(&mut self, now: u64, batch: &SentBatch, cause: &str) -> RequestOutcome {
        self.progress.skipped += 1;
        let action = if self.may_set_aside { "set aside" } else { "skipped" };
        self.set_error(now, &format!("{action} message {}, rejected with {cause}", batch.last_id));
        let reason = format!("rejected with {cause}");
        self.refusals.push(Refusal { source: RefusalSource::Queue(batch.last), reason });
        self.finish(batch);
        RequestOutcome::Skipped
    }

    /// Removes a batch from the backlog, together with the accepted message that follows the end of a run.
    fn finish(&mut self, batch: &SentBatch) {
        self.progress.until = batch.last;
        self.progress.failing_since = None;
        self.failures = 0;
        match self.search {
            Search::Proven { rejected, .. } if batch.last < rejected => return,
            Search::Proven { accepted, .. } => {
                self.progress.delivered += 1;
                self.progress.until = accepted;
            }
            _ => {}
        }
        self.search = Search::None;
    }

    fn split(&mut self, batch: &SentBatch, cause: &str) -> RequestOutcome {
        self.window = if cause == TIMEOUT { 1 } else { batch.count.div_ceil(2) };
        self.rejected_until = batch.last;
        if batch.count == 1 {
            self.search = Search::Empty;
        }
        RequestOutcome::Searching
    }

    fn set_error(&mut self, now: u64, error: &str) {
        self.progress.last_error = Some((now, error.chars().take(ERROR_CHARACTERS_MAX).collect()));
    }
}
