//! A history checker: verifies the guarantees against the responses that concurrent administrators and
//! devices received.
//!
//! The rules:
//!
//! - [`HistoryRule::Linearizable`]: for each credential, some order of its operations explains every response
//!   and respects real time. An operation with an unknown outcome may take effect at any time after its
//!   invocation, or never.
//! - [`HistoryRule::Log`]: the audit log replays: each entry's states follow from the earlier entries.
//! - [`HistoryRule::Effect`]: each acknowledged change is in the log at its revision with its effect. No
//!   change appears twice, and none appears that was reported as not applied.
//! - [`HistoryRule::Order`]: revisions respect real time: an operation that completed before another was
//!   invoked has the lower revision.
//! - [`HistoryRule::Read`]: a read agrees with the replay of the log up to the revision that it names.
//! - [`HistoryRule::Serve`]: after a completed fence, or after the lease and grace period, a denied
//!   credential is not served until a change that allows it again has been requested.
//!
//! The first rule needs only the responses. The others use the log as a witness, and so find violations that
//! one credential's responses could hide. The check is a pure function of the history and the log.

mod audit;
mod effect;
mod floors;
mod linearizability;
mod log;
mod order;
mod record;
mod recorder;
mod register;
pub mod responses;
mod serve;
mod summary;
#[cfg(test)]
mod tests;

use std::fmt;

pub use audit::read_audit_log;
pub use log::{AuditEvent, AuditLogEntry};
pub use record::{
    BrokerSet, CredentialState, HistoryTime, OperationOutcome, OperationRecord, OperationRequest, StateChange,
};
pub use recorder::HistoryRecorder;
pub use register::LinearizableCredentialState;
pub use summary::HistorySummary;

use log::ReplayedLog;

/// Everything that was recorded in a run.
#[derive(Clone, Debug, Default)]
pub struct OperationHistory {
    /// The operations, in any order. An operation's number is its index here.
    pub records: Vec<OperationRecord>,
    /// The bounds in force, if [`HistoryRule::Serve`] must also hold without a fence.
    pub bounds: Option<StalenessBounds>,
}

/// How long a broker may serve from a view that lacks an acknowledged change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StalenessBounds {
    /// The limit for accepting new sessions, in nanoseconds after the response: the lease.
    pub admit: u64,
    /// The limit for serving existing sessions, in nanoseconds after the response: lease plus grace period.
    pub serve: u64,
}

/// A rule that a history can violate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(missing_docs, reason = "the module documentation describes each rule")]
pub enum HistoryRule {
    Linearizable,
    Log,
    Effect,
    Order,
    Read,
    Serve,
}

/// A violation of a rule, with the records that demonstrate it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleViolation {
    /// The violated rule.
    pub rule: HistoryRule,
    /// The affected credential.
    pub credential: u32,
    /// A description of the violation.
    pub text: String,
    /// The numbers of the records that demonstrate it.
    pub records: Vec<usize>,
}

/// The maximum number of records shown for a violation.
const SHOWN_MAX: usize = 24;

impl RuleViolation {
    fn new(rule: HistoryRule, credential: u32, text: impl Into<String>, records: &[usize]) -> RuleViolation {
        RuleViolation { rule, credential, text: text.into(), records: records.to_vec() }
    }

    /// Formats the description, followed by the records in invocation order.
    #[must_use]
    pub fn show<'a>(&'a self, history: &'a OperationHistory) -> impl fmt::Display + 'a {
        ViolationDisplay { violation: self, history }
    }
}

struct ViolationDisplay<'a> {
    violation: &'a RuleViolation,
    history: &'a OperationHistory,
}

impl fmt::Display for ViolationDisplay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RuleViolation { rule, credential, text, records } = self.violation;
        writeln!(f, "{rule:?}: credential {credential}: {text}")?;
        let mut numbers = records.clone();
        numbers.sort_by_key(|number| (self.history.records[*number].invoked, *number));
        numbers.dedup();
        for number in numbers.iter().take(SHOWN_MAX) {
            writeln!(f, "  {number:>8}  {}", self.history.records[*number])?;
        }
        match numbers.len().checked_sub(SHOWN_MAX) {
            Some(more @ 1..) => writeln!(f, "  and {more} more"),
            _ => Ok(()),
        }
    }
}

/// Checks every rule. An empty result means that all guarantees held, as far as the history shows.
///
/// `log` must contain all audit log entries about certificates, in order.
#[must_use]
pub fn check(history: &OperationHistory, log: &[AuditLogEntry]) -> Vec<RuleViolation> {
    let mut violations = linearizable(history);
    let (replay, broken) = ReplayedLog::of(log);
    violations.extend(broken);
    violations.extend(effect::check(history, &replay));
    violations.extend(order::check(history, &replay));
    violations.extend(serve::check(history, &replay));
    violations
}

/// Checks [`HistoryRule::Linearizable`], which needs no log. Returns at most one violation per credential.
#[must_use]
pub fn linearizable(history: &OperationHistory) -> Vec<RuleViolation> {
    let mut by_credential: Vec<Vec<usize>> = Vec::new();
    for (number, record) in history.records.iter().enumerate() {
        let credential = record.credential as usize;
        if by_credential.len() <= credential {
            by_credential.resize_with(credential + 1, Vec::new);
        }
        by_credential[credential].push(number);
    }
    by_credential.iter().filter_map(|of| linearizability::check(history, of)).collect()
}
