//! Operation counts for a history.

use std::fmt;

use super::OperationHistory;
use super::record::{BrokerSet, OperationOutcome, OperationRequest};

/// The outcomes of one kind of operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutcomeCounts {
    /// All invocations.
    pub invoked: u64,
    /// Successful: done, seen, complete or served.
    pub acknowledged: u64,
    /// Rejected because of the credential's state.
    pub refused: u64,
    /// Reported as having no effect or, for a fence, as incomplete.
    pub not_done: u64,
    /// Without a conclusive response.
    pub unknown: u64,
}

impl OutcomeCounts {
    fn add(&mut self, outcome: OperationOutcome) {
        self.invoked += 1;
        *match outcome {
            OperationOutcome::Unknown => &mut self.unknown,
            OperationOutcome::NotDone | OperationOutcome::Incomplete => &mut self.not_done,
            OperationOutcome::Refused { .. } | OperationOutcome::Denied => &mut self.refused,
            OperationOutcome::Done { .. }
            | OperationOutcome::Seen { .. }
            | OperationOutcome::Complete { .. }
            | OperationOutcome::Served => &mut self.acknowledged,
        } += 1;
    }
}

impl fmt::Display for OutcomeCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OutcomeCounts { invoked, acknowledged, refused, not_done, unknown } = self;
        write!(
            f,
            "{invoked} ({acknowledged} acknowledged, {refused} refused, {not_done} not done, {unknown} unknown)"
        )
    }
}

/// Counts by kind of operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistorySummary {
    /// All operations.
    pub operations: OutcomeCounts,
    /// Changes of state.
    pub changes: OutcomeCounts,
    /// Reads of a state.
    pub reads: OutcomeCounts,
    /// Fences.
    pub fences: OutcomeCounts,
    /// Fences that completed because a node's lease and grace period had expired.
    pub fenced: u64,
    /// Connection attempts.
    pub connects: OutcomeCounts,
    /// Publishes and pings on existing sessions.
    pub uses: OutcomeCounts,
}

impl HistorySummary {
    /// Counts the operations of a history.
    #[must_use]
    pub fn of(history: &OperationHistory) -> HistorySummary {
        let mut summary = HistorySummary::default();
        for record in &history.records {
            summary.operations.add(record.outcome);
            let of = match record.action {
                OperationRequest::StateChange(_) => &mut summary.changes,
                OperationRequest::Read => &mut summary.reads,
                OperationRequest::Fence { .. } => &mut summary.fences,
                OperationRequest::Connect { .. } => &mut summary.connects,
                OperationRequest::Publish { .. } | OperationRequest::Ping { .. } => &mut summary.uses,
            };
            of.add(record.outcome);
            let fenced = matches!(record.outcome, OperationOutcome::Complete { fenced: BrokerSet(1..), .. });
            summary.fenced += u64::from(fenced);
        }
        summary
    }
}

impl fmt::Display for HistorySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HistorySummary { operations, changes, reads, fences, fenced, connects, uses } = self;
        write!(
            f,
            "operations {operations}; changes {changes}; reads {reads}; fences {fences}, {fenced} with a fenced node; connects {connects}; \
             uses {uses}"
        )
    }
}
