//! Decides what a webhook sends next, and when. Sans-IO: times are Unix milliseconds.

use revoq_message_log::Position;
use revoq_message_log::set_aside::{Refusal, RefusalSource};
use revoq_message_log::webhook::WebhookProgress;

use crate::clock::millis;
use crate::outbound::{PostFailure, PostResponse};

const BACKOFF_FIRST_MS: u64 = 500;
const BACKOFF_MAX_MS: u64 = 60_000;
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

/// The delivery state of one webhook, which has one request in flight at most.
///
/// The driver waits until [`WebhookProgress::retry_at`], sends up to [`Delivery::batch_limit`] messages after
/// [`Delivery::cursor`], and calls [`Delivery::handle_response`], or [`Delivery::handle_end`] if there are none.
///
/// A rejected batch is halved until one message is left. Many receivers also respond with 400 to a wrong
/// signature, so the cursor passes that message only if the receiver accepts an empty batch and then rejects the
/// message again. The receiver may have been broken until then, so the message is set aside only if the receiver
/// accepts a later one and then rejects it once more.
#[derive(Debug)]
pub(crate) struct Delivery {
    progress: WebhookProgress,
    /// Halved by a rejection, and doubled by a success from `rejected_until` on.
    window: usize,
    /// The last message of the latest rejected batch.
    rejected_until: Position,
    /// The size of the batch that failed. It is repeated unchanged, so that it keeps its ID.
    repeat: Option<usize>,
    probe: Probe,
    /// The number of consecutive failures.
    failures: u32,
    run: RejectedRun,
    run_max: u64,
    /// Whether the message log can set messages aside. Until then, only [`REJECTIONS`] cause a message to be skipped.
    pub(crate) may_set_aside: bool,
    refusals: Vec<Refusal>,
}

/// The messages that the receiver has rejected since it last accepted one.
#[derive(Debug, PartialEq, Eq)]
enum RejectedRun {
    None,
    /// The cursor has passed `count` messages. The other fields describe the last one.
    Passed {
        count: u64,
        position: Position,
        description: String,
    },
    /// The receiver has accepted a later batch, so the messages are repeated one by one.
    Repeating(RepeatedRun),
    /// The run reached the end of the queue, and is repeated.
    AwaitsMessage,
    /// The run reached its limit. Only its first message is repeated.
    TooLong,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RepeatedRun {
    /// The number of messages that remain, and the last of them.
    rejected: (u64, Position),
    /// The same for the accepted batch. It counts as delivered once the run is finished.
    accepted: (u64, Position),
}

/// The state of the empty batch that follows the rejection of the message at `rejected_until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Probe {
    NotNeeded,
    Due,
    Accepted,
}

/// The messages of a request.
#[derive(Debug, Default)]
pub(crate) struct SentBatch {
    pub(crate) count: usize,
    pub(crate) last: Position,
    pub(crate) last_id: String,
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
pub(crate) enum RequestOutcome {
    Delivered,
    Skipped,
    /// The search for a rejected message continues.
    Searching,
    /// The messages that failed have left the queue.
    Cleared,
    Failed,
}

impl Delivery {
    pub(crate) fn new(progress: WebhookProgress) -> Delivery {
        let (window, rejected_until) = (usize::MAX, Position::START);
        Delivery {
            progress,
            window,
            rejected_until,
            repeat: None,
            probe: Probe::NotNeeded,
            failures: 0,
            run: RejectedRun::None,
            run_max: REJECTED_RUN_FIRST,
            may_set_aside: false,
            refusals: Vec::new(),
        }
    }

    /// Returns the messages to set aside before the progress is committed.
    pub(crate) fn take_refusals(&mut self) -> Vec<Refusal> {
        std::mem::take(&mut self.refusals)
    }

    pub(crate) fn progress(&self) -> &WebhookProgress {
        &self.progress
    }

    /// The position after which the next request starts.
    pub(crate) fn cursor(&self) -> Position {
        if let RejectedRun::Passed { position, .. } = self.run { position } else { self.progress.until }
    }

    /// The maximum number of messages in the next request. 0 requests an empty batch.
    pub(crate) fn batch_limit(&self) -> usize {
        match self.run {
            RejectedRun::Repeating(_) => 1,
            _ if self.probe == Probe::Due => 0,
            _ => self.repeat.unwrap_or(self.window),
        }
    }

    /// Ends the backoff, because the configuration has changed.
    pub(crate) fn handle_change(&mut self) {
        (self.progress.retry_at, self.failures, self.probe) = (None, 0, Probe::NotNeeded);
        (self.run, self.run_max) = (RejectedRun::None, REJECTED_RUN_FIRST);
    }

    /// Handles a new message in the queue, which can show whether the receiver works.
    pub(crate) fn handle_queued(&mut self) {
        if self.run == RejectedRun::AwaitsMessage {
            self.progress.retry_at = None;
        }
    }

    /// Handles a queue without messages after the cursor. Returns `None` if the progress is unchanged.
    pub(crate) fn handle_end(&mut self, (now, jitter): (u64, u64)) -> Option<RequestOutcome> {
        let run = std::mem::replace(&mut self.run, RejectedRun::None);
        let outcome = if let RejectedRun::Passed { count, description, .. } = run {
            // Repeating a long run for each new message would flood the receiver.
            if count < REJECTED_RUN_FIRST {
                self.run = RejectedRun::AwaitsMessage;
            }
            self.fail(
                (now, jitter),
                &format!("{description}, is kept until the receiver accepts a later one"),
                0,
            )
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
    pub(crate) fn handle_response(
        &mut self,
        (now, jitter): (u64, u64),
        batch: &SentBatch,
        response: Result<PostResponse, PostFailure>,
    ) -> RequestOutcome {
        self.progress.requests += 1;
        self.progress.retry_at = None;
        let follows_failure = self.repeat.take().is_some();
        let is_discarded = matches!(self.run, RejectedRun::Repeating(run) if batch.last > run.rejected.1);
        if is_discarded || self.run == RejectedRun::AwaitsMessage {
            self.run = RejectedRun::None;
        }
        let probe = std::mem::replace(&mut self.probe, Probe::NotNeeded);
        let (error, retry_after, rejection) = match response {
            Ok(PostResponse { status, .. }) if status.is_success() => return self.accept(now, batch),
            Ok(PostResponse { status, retry_after }) => {
                let is_rejection = retry_after.is_none()
                    && (REJECTIONS.contains(&status.as_u16())
                        || (status.as_u16() == 500 && self.blames(batch)));
                let error = format!("the receiver responded with {status} to {}", batch.describe());
                (error, retry_after, is_rejection.then(|| status.to_string()))
            }
            Err(PostFailure { error, is_closed }) => {
                (error, None, (is_closed && self.blames(batch)).then(|| "a closed connection".to_owned()))
            }
        };
        let error = match rejection.filter(|_| batch.count > 0) {
            None => error,
            Some(cause) => match self.reject((now, batch), &cause, (probe, follows_failure)) {
                Ok(outcome) => return outcome,
                Err(error) => error,
            },
        };
        self.repeat = (batch.count > 0).then_some(batch.count);
        self.fail((now, jitter), &error, retry_after.map_or(0, millis))
    }

    /// Whether a failure that a message can cause counts as a rejection.
    fn blames(&self, batch: &SentBatch) -> bool {
        let is_searching = self.progress.until < self.rejected_until;
        (self.failures >= FAILURES_BEFORE_SPLIT || is_searching) && (self.may_set_aside || batch.count > 1)
    }

    /// Fails if the receiver counts as broken.
    fn reject(
        &mut self,
        (now, batch): (u64, &SentBatch),
        cause: &str,
        (probe, follows_failure): (Probe, bool),
    ) -> Result<RequestOutcome, String> {
        let description = format!("message {}, rejected with {cause}", batch.last_id);
        let count = match self.run {
            RejectedRun::Repeating(RepeatedRun { rejected: (count, position), .. }) if follows_failure => {
                // The receiver must prove again that it works.
                self.run = RejectedRun::Passed { count, position, description };
                return Ok(RequestOutcome::Searching);
            }
            RejectedRun::Repeating(_) => return Ok(self.skip(now, batch, cause)),
            RejectedRun::TooLong if self.failures >= FAILURES_BEFORE_LONGER_RUN && self.may_set_aside => {
                let count = self.run_max;
                self.run_max = REJECTED_RUN_MAX.min(count * 10);
                if count < self.run_max { 1 } else { count }
            }
            RejectedRun::TooLong => self.run_max,
            _ if probe != Probe::Accepted || batch.last != self.rejected_until => {
                return Ok(self.split(batch));
            }
            RejectedRun::Passed { count, .. } => count + 1,
            RejectedRun::None | RejectedRun::AwaitsMessage => 1,
        };
        if count < self.run_max {
            self.run = RejectedRun::Passed { count, position: batch.last, description };
            return Ok(RequestOutcome::Searching);
        }
        self.run = RejectedRun::TooLong;
        Err(format!("the receiver rejected {count} messages in a row with {cause}; fix it, or skip them"))
    }

    fn fail(&mut self, (now, jitter): (u64, u64), error: &str, retry_after_ms: u64) -> RequestOutcome {
        self.set_error(now, error);
        let backoff = BACKOFF_MAX_MS.min(BACKOFF_FIRST_MS << self.failures.min(16));
        let requested = retry_after_ms.min(RETRY_AFTER_MAX_MS);
        self.progress.retry_at = Some(now + requested.max(backoff - jitter % (backoff / 2)));
        self.progress.failing_since.get_or_insert(now);
        self.failures = self.failures.saturating_add(1);
        RequestOutcome::Failed
    }

    fn accept(&mut self, now: u64, batch: &SentBatch) -> RequestOutcome {
        if batch.count == 0 {
            self.probe = Probe::Accepted;
            return RequestOutcome::Searching;
        }
        self.progress.delivered_at = Some(now);
        if batch.last >= self.rejected_until {
            self.window = self.window.saturating_mul(2);
        }
        if let RejectedRun::Passed { count, position, .. } = self.run {
            let accepted = (batch.count as u64, batch.last);
            self.run = RejectedRun::Repeating(RepeatedRun { rejected: (count, position), accepted });
            return RequestOutcome::Searching;
        }
        if self.run != RejectedRun::None {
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

    /// Removes a batch from the backlog, together with the accepted batch that follows the end of a run.
    fn finish(&mut self, batch: &SentBatch) {
        (self.progress.until, self.progress.failing_since, self.failures) = (batch.last, None, 0);
        let RejectedRun::Repeating(run) = std::mem::replace(&mut self.run, RejectedRun::None) else { return };
        let (RepeatedRun { rejected: (left, last), accepted }, progress) = (run, &mut self.progress);
        if batch.last < last {
            self.run =
                RejectedRun::Repeating(RepeatedRun { rejected: (left.saturating_sub(1), last), accepted });
        } else {
            (progress.delivered, progress.until) = (progress.delivered + accepted.0, accepted.1);
        }
    }

    fn split(&mut self, batch: &SentBatch) -> RequestOutcome {
        (self.window, self.rejected_until) = (batch.count.div_ceil(2), batch.last);
        if batch.count == 1 {
            self.probe = Probe::Due;
        }
        RequestOutcome::Searching
    }

    fn set_error(&mut self, now: u64, error: &str) {
        self.progress.last_error = Some((now, error.chars().take(ERROR_CHARACTERS_MAX).collect()));
    }
}
