//! Tests that the checker rejects invalid histories and accepts valid ones.

mod defects;
mod oracle;
mod properties;
mod simulated;

use super::*;

/// Builds a record. Times are in microseconds, and a response time of `None` means unknown.
fn record(
    process: u32,
    action: OperationRequest,
    (invoked, responded): (u64, impl Into<Option<u64>>),
    outcome: OperationOutcome,
) -> OperationRecord {
    let responded = responded.into().map_or(HistoryTime::NEVER, |time: u64| HistoryTime(time * 1_000));
    OperationRecord {
        process,
        credential: 0,
        action,
        invoked: HistoryTime(invoked * 1_000),
        responded,
        outcome,
    }
}

fn change(
    process: u32,
    change: StateChange,
    times: (u64, u64),
    outcome: OperationOutcome,
) -> OperationRecord {
    record(process, OperationRequest::StateChange(change), times, outcome)
}

fn done(revision: u64) -> OperationOutcome {
    OperationOutcome::Done { revision }
}

fn seen(state: CredentialState) -> OperationOutcome {
    OperationOutcome::Seen { state, changed: 0, at: 0 }
}

fn history(records: Vec<OperationRecord>) -> OperationHistory {
    OperationHistory { records, bounds: None }
}
