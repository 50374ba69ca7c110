//! Decides what a webhook sends next, and when. Sans-IO: times are Unix milliseconds.

use revoq_message_log::Position;
use revoq_message_log::webhook::WebhookProgress;

use crate::clock::millis;
use crate::outbound::PostResponse;

const BACKOFF_FIRST_MS: u64 = 500;
const BACKOFF_MAX_MS: u64 = 60_000;
const RETRY_AFTER_MAX_MS: u64 = 3_600_000;
/// The maximum length of a stored error, which may quote the receiver's certificate.
const ERROR_CHARACTERS_MAX: usize = 256;
/// The status codes that blame the content of a request. With `Retry-After`, the condition is temporary
/// (RFC 9110 section 15.5.14).
const REJECTIONS: [u16; 3] = [400, 413, 422];
/// A receiver that rejects this many messages in a row counts as broken.
const REJECTED_RUN_MAX: u64 = 10;
/// After this many failures, a batch that causes a 500 is halved, to find the message that blocks the queue.
const FAILURES_BEFORE_SPLIT: u32 = 3;

/// The delivery state of one webhook, which has one request in flight at most.
///
/// The driver waits until [`WebhookProgress::retry_at`], sends up to [`Delivery::batch_limit`] messages after
/// [`Delivery::cursor`], and calls [`Delivery::handle_response`], or [`Delivery::handle_end`] if there are none.
///
/// A rejected batch is halved until one message is left. Many receivers also respond with 400 to a wrong
/// signature, so the cursor passes that message only if the receiver accepts an empty batch and then rejects the
/// message again. The receiver may have been broken until then, so the message is skipped only if the receiver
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
    /// The run reached [`REJECTED_RUN_MAX`]. Only its first message is repeated.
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
        }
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
        self.run = RejectedRun::None;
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
        let outcome = if let RejectedRun::Passed { description, .. } = run {
            self.run = RejectedRun::AwaitsMessage;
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
        response: Result<PostResponse, String>,
    ) -> RequestOutcome {
        self.progress.requests += 1;
        self.progress.retry_at = None;
        let follows_failure = self.repeat.take().is_some();
        let is_discarded = matches!(self.run, RejectedRun::Repeating(run) if batch.last > run.rejected.1);
        if is_discarded || self.run == RejectedRun::AwaitsMessage {
            self.run = RejectedRun::None;
        }
        let probe = std::mem::replace(&mut self.probe, Probe::NotNeeded);
        let (error, retry_after) = match response {
            Ok(PostResponse { status, .. }) if status.is_success() => return self.accept(now, batch),
            Ok(PostResponse { status, retry_after: None })
                if batch.count > 0 && REJECTIONS.contains(&status.as_u16()) =>
            {
                let description = format!("message {}, rejected with {status}", batch.last_id);
                let count = match self.run {
                    RejectedRun::Repeating(RepeatedRun { rejected: (count, position), .. })
                        if follows_failure =>
                    {
                        // The receiver must prove again that it works.
                        self.run = RejectedRun::Passed { count, position, description };
                        return RequestOutcome::Searching;
                    }
                    RejectedRun::Repeating(_) => return self.skip(now, batch, &description),
                    RejectedRun::TooLong => REJECTED_RUN_MAX,
                    _ if probe != Probe::Accepted || batch.last != self.rejected_until => {
                        return self.split(batch);
                    }
                    RejectedRun::Passed { count, .. } => count + 1,
                    RejectedRun::None | RejectedRun::AwaitsMessage => 1,
                };
                if count < REJECTED_RUN_MAX {
                    self.run = RejectedRun::Passed { count, position: batch.last, description };
                    return RequestOutcome::Searching;
                }
                self.run = RejectedRun::TooLong;
                (
                    format!(
                        "the receiver rejected {count} messages in a row with {status}; fix it, or skip them"
                    ),
                    None,
                )
            }
            Ok(PostResponse { status, retry_after: None })
                if status.as_u16() == 500 && batch.count > 1 && self.failures >= FAILURES_BEFORE_SPLIT =>
            {
                return self.split(batch);
            }
            Ok(PostResponse { status, retry_after }) => {
                (format!("the receiver responded with {status} to {}", batch.describe()), retry_after)
            }
            Err(error) => (error, None),
        };
        self.repeat = (batch.count > 0).then_some(batch.count);
        self.fail((now, jitter), &error, retry_after.map_or(0, millis))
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
        self.progress.delivered += batch.count as u64;
        self.finish(batch);
        RequestOutcome::Delivered
    }

    fn skip(&mut self, now: u64, batch: &SentBatch, description: &str) -> RequestOutcome {
        self.progress.skipped += 1;
        self.set_error(now, &format!("skipped {description}"));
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
