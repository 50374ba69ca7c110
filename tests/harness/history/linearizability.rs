//! Checks linearizability of one credential's register in a single pass over the history.
//!
//! The search tracks every possible configuration (a *point*): the register's value, and which pending
//! operations have already taken effect. When an operation responds, each point is advanced through all
//! orders of the pending operations until that operation has taken effect. A point from which this is
//! impossible is dropped, and if none is left, no order explains the response (Lowe's just-in-time
//! linearization). The cost depends on the number of concurrent operations, not on the length of the history.
//!
//! Changes with an unknown outcome never respond, so they would be pending forever. Once invoked, however,
//! those of the same kind are interchangeable. A point therefore only counts how many changes of each kind it
//! has consumed. If two points are otherwise equal, the point that has consumed more changes is dropped.

use std::collections::BTreeMap;

use super::record::{HistoryTime, OperationOutcome, OperationRecord, OperationRequest, StateChange};
use super::register::LinearizableCredentialState;
use super::{HistoryRule, OperationHistory, RuleViolation};

/// The limit on points explored for one response. Beyond it, the history is reported as undecided.
const POINTS_MAX: usize = 200_000;

/// The number of earlier completed operations shown with a violation.
const PRECEDING_SHOWN: usize = 4;

/// Counts of changes with an unknown outcome, by kind.
type UnknownChangeCounts = [u32; StateChange::ALL.len()];

/// The register's value, and the sorted numbers of the pending operations that have taken effect.
type LinearizationState = (LinearizableCredentialState, Vec<usize>);

/// Points grouped by `LinearizationState`. Within a group, no set of consumed counts dominates another.
#[derive(Default)]
struct LinearizationSearchPoints {
    by_state: BTreeMap<LinearizationState, Vec<UnknownChangeCounts>>,
    count: usize,
}

impl LinearizationSearchPoints {
    /// Returns `false` if an equal or dominating point is already present.
    fn insert(&mut self, state: &LinearizationState, used: UnknownChangeCounts) -> bool {
        let there = match self.by_state.get_mut(state) {
            Some(there) => there,
            None => self.by_state.entry(state.clone()).or_default(),
        };
        if there.iter().any(|other| at_most(other, &used)) {
            return false;
        }
        there.retain(|other| !at_most(&used, other));
        there.push(used);
        self.count += 1;
        true
    }

    fn into_iter(self) -> impl Iterator<Item = (LinearizationState, UnknownChangeCounts)> {
        let each = |(state, used): (LinearizationState, Vec<UnknownChangeCounts>)| {
            used.into_iter().map(move |used| (state.clone(), used))
        };
        self.by_state.into_iter().flat_map(each)
    }
}

fn at_most(less: &UnknownChangeCounts, more: &UnknownChangeCounts) -> bool {
    less.iter().zip(more).all(|(less, more)| less <= more)
}

/// The pending operations at a point in time.
#[derive(Default)]
struct PendingOperations {
    /// The numbers of the operations that have yet to respond.
    awaiting_response: Vec<usize>,
    /// The changes with an unknown outcome invoked so far.
    unknown: UnknownChangeCounts,
    /// Whether a client has tried to connect, so that the first use may be reported at any time.
    used: bool,
}

/// Checks the operations numbered in `of`, which all belong to one credential.
pub(super) fn check(history: &OperationHistory, of: &[usize]) -> Option<RuleViolation> {
    let mut pending = PendingOperations::default();
    let mut points = LinearizationSearchPoints::default();
    points.insert(&(LinearizableCredentialState::Inactive, Vec::new()), UnknownChangeCounts::default());
    for (_, step) in steps(history, of) {
        match step {
            OperationEvent::Invoked(number) => pending.invoke(number, &history.records[number]),
            OperationEvent::Responded(number) => {
                let values: Vec<LinearizableCredentialState> = values(&points);
                let Some(next) = respond(history, &pending, points, number) else {
                    return Some(violation(history, of, number, "too many concurrent operations to decide"));
                };
                if next.by_state.is_empty() {
                    let text = format!("no order explains the last operation; prior values: {values:?}");
                    return Some(violation(history, of, number, text));
                }
                points = next;
                pending.awaiting_response.retain(|other| *other != number);
            }
        }
    }
    None
}

/// Ordered so that an invocation overlaps a response with the same timestamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OperationEvent {
    Invoked(usize),
    Responded(usize),
}

fn steps(history: &OperationHistory, of: &[usize]) -> Vec<(HistoryTime, OperationEvent)> {
    let mut steps = Vec::new();
    for number in of {
        let record = &history.records[*number];
        if !affects_register(record) {
            continue;
        }
        steps.push((record.invoked, OperationEvent::Invoked(*number)));
        let answered = matches!(record.action, OperationRequest::StateChange(_) | OperationRequest::Read);
        if answered && record.outcome != OperationOutcome::Unknown {
            steps.push((record.responded, OperationEvent::Responded(*number)));
        }
    }
    steps.sort_unstable();
    steps
}

fn affects_register(record: &OperationRecord) -> bool {
    match record.action {
        OperationRequest::StateChange(_) => record.outcome != OperationOutcome::NotDone,
        OperationRequest::Read => matches!(record.outcome, OperationOutcome::Seen { .. }),
        OperationRequest::Connect { .. } => {
            matches!(record.outcome, OperationOutcome::Served | OperationOutcome::Unknown)
        }
        OperationRequest::Fence { .. } | OperationRequest::Publish { .. } | OperationRequest::Ping { .. } => {
            false
        }
    }
}

impl PendingOperations {
    fn invoke(&mut self, number: usize, record: &OperationRecord) {
        match record.action {
            OperationRequest::Connect { .. } => self.used = true,
            OperationRequest::StateChange(change) if record.outcome == OperationOutcome::Unknown => {
                self.unknown[change as usize] += 1;
            }
            _ => self.awaiting_response.push(number),
        }
    }
}

fn values(points: &LinearizationSearchPoints) -> Vec<LinearizableCredentialState> {
    let mut values: Vec<LinearizableCredentialState> =
        points.by_state.keys().map(|(register, _)| *register).collect();
    values.dedup();
    values
}

/// Advances the points until the operation has taken effect. Returns `None` if there are too many points.
fn respond(
    history: &OperationHistory,
    pending: &PendingOperations,
    points: LinearizationSearchPoints,
    number: usize,
) -> Option<LinearizationSearchPoints> {
    let mut seen = LinearizationSearchPoints::default();
    let mut reached = LinearizationSearchPoints::default();
    let mut waiting = Vec::new();
    for (state, used) in points.into_iter() {
        seen.insert(&state, used);
        waiting.push((state, used));
    }
    while let Some((state, used)) = waiting.pop() {
        if let Ok(place) = state.1.binary_search(&number) {
            let mut state = state;
            state.1.remove(place);
            reached.insert(&state, used);
            continue;
        }
        if seen.count > POINTS_MAX {
            return None;
        }
        for (state, used) in next(history, pending, &state, used) {
            if seen.insert(&state, used) {
                waiting.push((state, used));
            }
        }
    }
    Some(reached)
}

/// Returns the points reachable by applying one more operation.
fn next(
    history: &OperationHistory,
    pending: &PendingOperations,
    (register, effective): &LinearizationState,
    used: UnknownChangeCounts,
) -> Vec<(LinearizationState, UnknownChangeCounts)> {
    let mut next = Vec::new();
    for number in &pending.awaiting_response {
        let Err(place) = effective.binary_search(number) else { continue };
        if let Some(register) = explained(*register, &history.records[*number]) {
            let mut effective = effective.clone();
            effective.insert(place, *number);
            next.push(((register, effective), used));
        }
    }
    for change in StateChange::ALL {
        let kind = change as usize;
        if used[kind] == pending.unknown[kind] {
            continue;
        }
        if let Some(register) = register.after(change) {
            let mut used = used;
            used[kind] += 1;
            next.push(((register, effective.clone()), used));
        }
    }
    if pending.used
        && let Some(register) = register.used()
    {
        next.push(((register, effective.clone()), used));
    }
    next
}

/// Returns the value after an operation, if the value before it explains the response.
fn explained(
    register: LinearizableCredentialState,
    record: &OperationRecord,
) -> Option<LinearizableCredentialState> {
    match (record.action, record.outcome) {
        (OperationRequest::StateChange(change), OperationOutcome::Done { .. }) => register.after(change),
        (OperationRequest::StateChange(change), OperationOutcome::Refused { state }) => {
            (register.state() == state && register.after(change).is_none()).then_some(register)
        }
        (OperationRequest::Read, OperationOutcome::Seen { state, .. }) => {
            (register.state() == state).then_some(register)
        }
        _ => None,
    }
}

/// Builds a violation that shows the operation, the operations that overlap it, and the last few operations
/// before it.
fn violation(
    history: &OperationHistory,
    of: &[usize],
    number: usize,
    text: impl Into<String>,
) -> RuleViolation {
    let last = &history.records[number];
    let relevant = |other: &&usize| {
        let record = &history.records[**other];
        affects_register(record)
            && !matches!(record.action, OperationRequest::Connect { .. })
            && record.invoked <= last.responded
    };
    let (mut before, mut records): (Vec<usize>, Vec<usize>) =
        of.iter().filter(relevant).partition(|other| history.records[**other].precedes(last));
    before.sort_by_key(|other| history.records[*other].responded);
    records.extend(before.iter().rev().take(PRECEDING_SHOWN));
    RuleViolation::new(HistoryRule::Linearizable, last.credential, text, &records)
}
