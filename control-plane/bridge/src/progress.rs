//! The totals and the health of a bridge, which outlive its connections.

use std::fmt::Display;
use std::time::Duration;

use revoq_limits::Backoff;
use revoq_message_log::bridge::{BridgeProgress, LossCause};
use revoq_message_log::set_aside::{Refusal, RefusalSource};
use revoq_message_log::webhook::WebhookProgress;

use crate::refusals::{MessageSummary, RefusalSearch};
use crate::text::printable;

/// The first and the longest delay before a reconnect.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// The same after a connection that a message may have ended. Setting that message aside takes several connections, and
/// the whole queue waits for them.
const SEARCH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// A connection that lasts this long resets the backoff.
const STABLE_MS: u64 = 10_000;
/// The maximum length of a stored error, which may quote the peer.
const ERROR_CHARACTERS_MAX: usize = 512;

/// Whether CONNECT has the flag of mosquitto's bridges. Other peers refuse it, often just by closing the
/// connection, which must not be confused with an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BridgeFlag {
    Send,
    /// A connection with the flag has failed, so try one without.
    Probe,
    /// The probe was accepted, so try the flag once more.
    Confirm,
    Unsupported,
}

impl BridgeFlag {
    pub(crate) fn after(self, was_accepted: bool) -> BridgeFlag {
        match (self, was_accepted) {
            (BridgeFlag::Send, false) => BridgeFlag::Probe,
            (BridgeFlag::Probe, true) => BridgeFlag::Confirm,
            (BridgeFlag::Confirm, false) | (BridgeFlag::Unsupported, true) => BridgeFlag::Unsupported,
            _ => BridgeFlag::Send,
        }
    }
}

/// The progress, and the messages to set aside before it is committed.
pub type Report = (WebhookProgress, Vec<Refusal>);

/// Collects the progress of a bridge, for the driver to commit to the message log.
#[derive(Debug)]
pub struct ProgressTracker {
    pub(crate) queue: WebhookProgress,
    pub(crate) bridge: BridgeProgress,
    pub(crate) flag: BridgeFlag,
    pub(crate) search: RefusalSearch,
    /// Whether a message may have ended the last connection.
    pub(crate) suspects_message: bool,
    refusals: Vec<Refusal>,
    /// The values of the last report.
    reported: (WebhookProgress, BridgeProgress),
    failures: u32,
    /// The connections that a message may have ended since one was last delivered or found to be refused.
    search_failures: u32,
}

impl ProgressTracker {
    /// Continues from the last committed report.
    #[must_use]
    pub fn new(mut queue: WebhookProgress) -> ProgressTracker {
        let bridge = queue.bridge.take().unwrap_or_default();
        let reported = (queue.clone(), bridge.clone());
        ProgressTracker {
            queue,
            bridge,
            flag: BridgeFlag::Send,
            search: RefusalSearch::default(),
            suspects_message: false,
            refusals: Vec::new(),
            reported,
            failures: 0,
            search_failures: 0,
        }
    }

    /// Starts without a connection or a delay, with the configuration of this revision.
    pub fn handle_start(&mut self, revision: u64) {
        if std::mem::replace(&mut self.bridge.revision, revision) != revision {
            self.bridge.problem = None;
        }
        self.bridge.connected_since = None;
        self.queue.retry_at = None;
        self.flag = BridgeFlag::Send;
        self.search = RefusalSearch::default();
        self.reset_backoff();
    }

    /// Records a failed connection, and returns the delay before the next. `jitter` is a random number.
    pub fn handle_failure(&mut self, now: u64, jitter: u64, error: &str) -> u64 {
        if self.bridge.connected_since.take().is_some_and(|since| now >= since + STABLE_MS) {
            self.failures = 0;
        }
        self.bridge.problem = None;
        self.set_problem(now, error);
        let (backoff, failures) = if std::mem::take(&mut self.suspects_message) {
            (SEARCH_BACKOFF, &mut self.search_failures)
        } else {
            (BACKOFF, &mut self.failures)
        };
        let delay = u64::try_from(backoff.after(*failures, jitter).as_millis()).unwrap_or(u64::MAX);
        *failures = failures.saturating_add(1);
        self.queue.retry_at = Some(now + delay);
        delay
    }

    /// Returns the progress, if it has changed since the last call.
    pub fn poll_report(&mut self) -> Option<Report> {
        if self.queue == self.reported.0 && self.bridge == self.reported.1 {
            return None;
        }
        self.queue.requests += 1;
        self.reported = (self.queue.clone(), self.bridge.clone());
        let progress = WebhookProgress { bridge: Some(self.bridge.clone()), ..self.queue.clone() };
        Some((progress, std::mem::take(&mut self.refusals)))
    }

    pub(crate) fn reset_backoff(&mut self) {
        self.failures = 0;
        self.search_failures = 0;
    }

    /// Handles the acknowledgement of the oldest queued message.
    pub(crate) fn handle_delivered(&mut self, message: MessageSummary) {
        self.search_failures = 0;
        self.search.handle_delivered(message);
    }

    /// Records an outbound message that cannot be delivered.
    pub(crate) fn set_aside(&mut self, now: u64, name: &dyn Display, source: RefusalSource, cause: &str) {
        self.queue.skipped += 1;
        let action = if self.search.is_enabled { "set aside" } else { "skipped" };
        self.set_error(now, &format!("{action} {name} {cause}"));
        self.refusals.push(Refusal { source, reason: printable(cause, ERROR_CHARACTERS_MAX) });
    }

    pub(crate) fn record_possible_loss(&mut self, now: u64, cause: LossCause) {
        let (count, last) = self.bridge.possible_losses.get_or_insert_default().entry(cause).or_default();
        *count += 1;
        *last = now;
    }

    /// Records a cause that stops messages.
    pub(crate) fn set_problem(&mut self, now: u64, problem: &str) {
        let problem = printable(problem, ERROR_CHARACTERS_MAX);
        if self.bridge.problem.as_ref() != Some(&problem) {
            self.queue.failing_since.get_or_insert(now);
            self.queue.last_error = Some((now, problem.clone()));
            self.bridge.problem = Some(problem);
        }
    }

    pub(crate) fn set_healthy(&mut self, now: u64) {
        self.bridge.connected_since.get_or_insert(now);
        self.bridge.problem = None;
        self.queue.failing_since = None;
    }

    /// Records an error that stops nothing.
    pub(crate) fn set_error(&mut self, now: u64, error: &str) {
        self.queue.last_error = Some((now, printable(error, ERROR_CHARACTERS_MAX)));
    }
}
