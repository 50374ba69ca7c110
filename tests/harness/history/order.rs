//! Checks revisions against real time, and reads against the replayed log.

use super::log::ReplayedLog;
use super::record::{HistoryTime, OperationOutcome, OperationRecord, OperationRequest};
use super::{HistoryRule, OperationHistory, RuleViolation};

/// A revision known to exist from `since` on, as shown by record `by`.
#[derive(Clone, Copy)]
struct KnownRevision {
    since: HistoryTime,
    revision: u64,
    by: usize,
}

pub(super) fn check(history: &OperationHistory, replay: &ReplayedLog) -> Vec<RuleViolation> {
    let known = known(history);
    let before = |invoked: HistoryTime| {
        let until = known.partition_point(|known| known.since < invoked);
        known[..until].last()
    };
    let mut violations = Vec::new();
    for (number, record) in history.records.iter().enumerate() {
        let before = before(record.invoked);
        let (rule, broken) = match (record.action, record.outcome) {
            (OperationRequest::StateChange(_), OperationOutcome::Done { revision }) => {
                (HistoryRule::Order, check_later(revision, before))
            }
            (OperationRequest::StateChange(_), OperationOutcome::Unknown) => {
                let revisions = replay.effects(number).iter().map(|entry| entry.revision);
                (HistoryRule::Order, revisions.min().map_or(Ok(()), |revision| check_later(revision, before)))
            }
            (OperationRequest::Read, OperationOutcome::Seen { .. }) => {
                (HistoryRule::Read, check_read(record, replay, before))
            }
            _ => continue,
        };
        if let Err(text) = broken {
            let records: Vec<usize> = before.iter().map(|known| known.by).chain([number]).collect();
            violations.push(RuleViolation::new(rule, record.credential, text, &records));
        }
    }
    violations
}

/// The highest revision that was known at each moment, ascending.
fn known(history: &OperationHistory) -> Vec<KnownRevision> {
    let told = |(by, record): (usize, &OperationRecord)| {
        let revision = match (record.action, record.outcome) {
            (_, OperationOutcome::Done { revision }) => revision,
            (_, OperationOutcome::Seen { changed, at, .. }) => changed.max(at),
            (OperationRequest::Fence { revision }, OperationOutcome::Complete { .. }) => revision,
            _ => return None,
        };
        Some(KnownRevision { since: record.responded, revision, by })
    };
    let mut known: Vec<KnownRevision> = history.records.iter().enumerate().filter_map(told).collect();
    known.sort_by_key(|known| known.since);
    let mut highest = 0;
    known.retain(|known| {
        let higher = known.revision > highest;
        highest = highest.max(known.revision);
        higher
    });
    known
}

fn check_later(revision: u64, before: Option<&KnownRevision>) -> Result<(), String> {
    match before {
        Some(known) if revision <= known.revision => Err(format!(
            "a change got revision {revision}, although revision {} was reported before its request",
            known.revision
        )),
        _ => Ok(()),
    }
}

/// Checks that a read returns a value from the log, no older than the revision known at its invocation.
fn check_read(
    record: &OperationRecord,
    replay: &ReplayedLog,
    before: Option<&KnownRevision>,
) -> Result<(), String> {
    let OperationOutcome::Seen { state, changed, at } = record.outcome else { return Ok(()) };
    let known = before.map_or(0, |known| known.revision);
    if at != 0 && (at < known || changed > at) {
        return Err(format!(
            "read at revision {at} with a change at {changed}; revision {known} was already known"
        ));
    }
    let revision = if at != 0 { at } else { changed };
    if revision == 0 {
        return Ok(());
    }
    let value = replay.at(record.credential, revision);
    let (since, is) = value.map_or((0, None), |value| (value.entry.revision, Some(value.register.state())));
    if is != Some(state) || changed != 0 && changed != since {
        return Err(format!("the state at revision {revision} is {is:?}, set at revision {since}"));
    }
    let newest = replay.at(record.credential, known).map_or(0, |value| value.entry.revision);
    if at == 0 && changed < newest {
        return Err(format!(
            "stale read: it misses the change at revision {newest}; revision {known} was already known"
        ));
    }
    Ok(())
}
