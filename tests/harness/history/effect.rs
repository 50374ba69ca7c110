//! Checks that every acknowledged change is in the log exactly once, and that the log contains no rejected or
//! unrequested change.

use super::log::{AuditEvent, AuditLogEntry, ReplayedLog};
use super::record::{OperationOutcome, OperationRecord, OperationRequest};
use super::{HistoryRule, OperationHistory, RuleViolation};

pub(super) fn check(history: &OperationHistory, replay: &ReplayedLog) -> Vec<RuleViolation> {
    let mut violations = Vec::new();
    for (number, record) in history.records.iter().enumerate() {
        let OperationRequest::StateChange(_) = record.action else { continue };
        if let Err(text) = check_entries(record, replay.effects(number)) {
            violations.push(RuleViolation::new(HistoryRule::Effect, record.credential, text, &[number]));
        }
    }
    let unrequested = |(operation, entries): (usize, &[AuditLogEntry])| {
        let record = history.records.get(operation);
        let asked = record.is_some_and(|record| matches!(record.action, OperationRequest::StateChange(_)));
        (!asked).then(|| entries[0])
    };
    let unrequested =
        replay.operations().filter_map(unrequested).chain(replay.unattributed().iter().copied());
    violations.extend(unrequested.map(|entry| {
        let text = format!("{:?} at revision {} was never requested", entry.event, entry.revision);
        RuleViolation::new(HistoryRule::Effect, entry.credential, text, &[])
    }));
    violations
}

/// Checks that the operation's log entries match its response.
fn check_entries(record: &OperationRecord, entries: &[AuditLogEntry]) -> Result<(), String> {
    let revisions = || entries.iter().map(|entry| entry.revision).collect::<Vec<_>>();
    match (record.outcome, entries) {
        (_, [_, _, ..]) => Err(format!("applied more than once, at revisions {:?}", revisions())),
        (OperationOutcome::Done { revision }, []) => {
            Err(format!("lost: acknowledged at revision {revision}, but not in the log"))
        }
        (OperationOutcome::Done { revision }, [entry]) if entry.revision != revision => {
            Err(format!("acknowledged at revision {revision}, but logged at revision {}", entry.revision))
        }
        (OperationOutcome::Done { .. } | OperationOutcome::Unknown, [entry]) => check_effect(record, entry),
        (_, [entry]) => Err(format!("reported as not applied, but logged at revision {}", entry.revision)),
        (_, []) => Ok(()),
    }
}

fn check_effect(record: &OperationRecord, entry: &AuditLogEntry) -> Result<(), String> {
    let same = entry.credential == record.credential;
    match (record.action, entry.event) {
        (OperationRequest::StateChange(asked), AuditEvent::Changed(made)) if asked == made && same => Ok(()),
        (_, made) => Err(format!(
            "the log has a different effect at revision {}: {made:?} of credential {}",
            entry.revision, entry.credential
        )),
    }
}
