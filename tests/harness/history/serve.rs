//! Checks that no client is served from a view that a guarantee has ruled out.
//!
//! A completed fence of revision r guarantees that every broker it does not exclude serves from a view at r
//! or later. An acknowledged change guarantees the same once the lease has expired, plus the grace period for
//! existing sessions. After that, a client may be served only if such a view allows its credential. That view
//! is either the view at r, or the result of a change that was requested before the client's operation ended.

use std::collections::BTreeMap;

use super::floors::{RevisionFloor, RevisionFloors};
use super::log::{AuditEvent, RegisterVersion, ReplayedLog};
use super::record::{HistoryTime, OperationOutcome, OperationRecord, OperationRequest};
use super::{HistoryRule, OperationHistory, RuleViolation};

pub(super) fn check(history: &OperationHistory, replay: &ReplayedLog) -> Vec<RuleViolation> {
    let admit = RevisionFloors::by_bound(history, history.bounds.map(|bounds| bounds.admit));
    let serve = RevisionFloors::by_bound(history, history.bounds.map(|bounds| bounds.serve));
    let mut fences: BTreeMap<u16, RevisionFloors> = BTreeMap::new();
    let mut violations = Vec::new();
    for (number, record) in history.records.iter().enumerate() {
        let (broker, bound) = match record.action {
            OperationRequest::Connect { broker } => (broker, &admit),
            OperationRequest::Publish { broker } | OperationRequest::Ping { broker } => (broker, &serve),
            _ => continue,
        };
        if record.outcome != OperationOutcome::Served {
            continue;
        }
        let fences = fences.entry(broker).or_insert_with(|| RevisionFloors::by_fences(history, broker));
        let floors = [fences.at(record.invoked), bound.at(record.invoked)];
        let Some(floor) = floors.into_iter().flatten().max_by_key(|floor| floor.revision) else { continue };
        if let Some(denied) = denied(history, replay, record, floor) {
            violations.push(violation(number, record, floor, denied));
        }
    }
    violations
}

/// Returns the credential's value at the floor, provided that the credential is denied both there and in
/// every later view that the broker could have had.
fn denied<'a>(
    history: &OperationHistory,
    replay: &'a ReplayedLog,
    record: &OperationRecord,
    floor: RevisionFloor,
) -> Option<&'a RegisterVersion> {
    let value = replay.at(record.credential, floor.revision)?;
    let requested_at = |value: &RegisterVersion| match (value.entry.event, value.entry.operation) {
        (AuditEvent::Changed(_), Some(operation)) => {
            history.records.get(operation).map_or(HistoryTime(0), |record| record.invoked)
        }
        _ => HistoryTime(0),
    };
    let allows = |value: &RegisterVersion| !value.register.state().is_denied();
    let later = replay.after(record.credential, floor.revision);
    let is_allowed =
        allows(value) || later.iter().any(|value| allows(value) && requested_at(value) <= record.responded);
    (!is_allowed).then_some(value)
}

fn violation(
    number: usize,
    record: &OperationRecord,
    floor: RevisionFloor,
    denied: &RegisterVersion,
) -> RuleViolation {
    let text = format!(
        "served by a view older than revision {}, which is forbidden from {} on; {} since revision {}",
        floor.revision,
        floor.since,
        denied.register.state(),
        denied.entry.revision
    );
    let records: Vec<usize> = denied.entry.operation.into_iter().chain([floor.by, number]).collect();
    RuleViolation::new(HistoryRule::Serve, record.credential, text, &records)
}
