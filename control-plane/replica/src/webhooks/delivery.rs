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
/// The status codes that blame the content of a request.
const REJECTIONS: [u16; 3] = [400, 413, 422];

/// The delivery state of one webhook, which has one request in flight at most.
///
/// The driver waits until [`WebhookProgress::retry_at`], sends up to [`Delivery::batch_limit`] messages after
/// [`WebhookProgress::until`], and calls [`Delivery::handle_response`].
///
/// A rejected batch is halved until one message is left. Many receivers also respond with 400 to a wrong
/// signature, so that message is skipped only if the receiver accepts an empty batch and then rejects the
/// message again.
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestOutcome {
    Delivered,
    /// The search for a rejected message continues.
    Searching,
    Skipped,
    Failed,
}

impl Delivery {
    pub(crate) fn new(progress: WebhookProgress) -> Delivery {
        let (window, rejected_until) = (usize::MAX, Position::START);
        Delivery { progress, window, rejected_until, repeat: None, probe: Probe::NotNeeded, failures: 0 }
    }

    pub(crate) fn progress(&self) -> &WebhookProgress {
        &self.progress
    }

    /// The maximum number of messages in the next request. 0 requests an empty batch.
    pub(crate) fn batch_limit(&self) -> usize {
        if self.probe == Probe::Due { 0 } else { self.repeat.unwrap_or(self.window) }
    }

    /// Ends the backoff, because the configuration has changed.
    pub(crate) fn handle_change(&mut self) {
        (self.progress.retry_at, self.failures, self.probe) = (None, 0, Probe::NotNeeded);
    }

    /// Handles a response, or the reason why there is none. `jitter` is a random number.
    pub(crate) fn handle_response(
        &mut self,
        (now, jitter): (u64, u64),
        batch: &SentBatch,
        response: Result<PostResponse, String>,
    ) -> RequestOutcome {
        self.progress.requests += 1;
        (self.progress.retry_at, self.repeat) = (None, None);
        let probe = std::mem::replace(&mut self.probe, Probe::NotNeeded);
        let (error, retry_after) = match response {
            Ok(PostResponse { status, .. }) if status.is_success() => return self.accept(now, batch),
            Ok(PostResponse { status, .. }) if batch.count > 0 && REJECTIONS.contains(&status.as_u16()) => {
                if probe != Probe::Accepted || batch.last != self.rejected_until {
                    return self.split(batch);
                }
                self.set_error(now, &format!("skipped message {}, rejected with {status}", batch.last_id));
                self.progress.skipped += 1;
                self.advance(batch);
                return RequestOutcome::Skipped;
            }
            Ok(PostResponse { status, retry_after }) => {
                let hint = if batch.count == 0 { " to an empty batch; check its secret" } else { "" };
                (format!("the receiver responded with {status}{hint}"), retry_after)
            }
            Err(error) => (error, None),
        };
        self.set_error(now, &error);
        self.repeat = (batch.count > 0).then_some(batch.count);
        let backoff = BACKOFF_MAX_MS.min(BACKOFF_FIRST_MS << self.failures.min(16));
        let requested = retry_after.map_or(0, millis).min(RETRY_AFTER_MAX_MS);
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
        self.progress.delivered += batch.count as u64;
        self.progress.delivered_at = Some(now);
        if batch.last >= self.rejected_until {
            self.window = self.window.saturating_mul(2);
        }
        self.advance(batch);
        RequestOutcome::Delivered
    }

    fn split(&mut self, batch: &SentBatch) -> RequestOutcome {
        (self.window, self.rejected_until) = (batch.count.div_ceil(2), batch.last);
        if batch.count == 1 {
            self.probe = Probe::Due;
        }
        RequestOutcome::Searching
    }

    fn advance(&mut self, batch: &SentBatch) {
        (self.progress.until, self.progress.failing_since, self.failures) = (batch.last, None, 0);
    }

    fn set_error(&mut self, now: u64, error: &str) {
        self.progress.last_error = Some((now, error.chars().take(ERROR_CHARACTERS_MAX).collect()));
    }
}
