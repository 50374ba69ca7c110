//! Tests that the checker rejects invalid histories and accepts valid ones.

mod defects;
mod oracle;
mod properties;
mod simulated;

use std::ops::Range;

use super::*;

/// The response time of an operation whose outcome is unknown.
const NEVER: u64 = u64::MAX;

/// Builds a record. `times` runs from the invocation to the response, in microseconds.
fn record(
    process: u32,
    action: OperationRequest,
    times: Range<u64>,
    outcome: OperationOutcome,
) -> OperationRecord {
    let responded = if times.end == NEVER { HistoryTime::NEVER } else { HistoryTime(times.end * 1_000) };
    OperationRecord {
        process,
        credential: 0,
        action,
        invoked: HistoryTime(times.start * 1_000),
        responded,
        outcome,
    }
}

fn change(
    process: u32,
    change: StateChange,
    times: Range<u64>,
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
