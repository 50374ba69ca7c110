//! Checks linearizability of one credential's register in a single pass over the history.
//!
//! The search tracks every possible configuration (a *point*): the register's value, and which pending
//! operations have already taken effect. When an operation responds, each point is advanced through all
//! orders of the pending operations until that operation has taken effect. A point from which this is
//! impossible is dropped, and if none is left, no order explains the response (Lowe's just-in-time
//! linearization). The cost depends on the number of concurrent operations, not on the length of the history.
//!
//! Changes with an unknown outcome never respond, so they would be pending forever. Once invoked, however,
//! those of the same kind are interchangeable. A point therefore only counts how many of each kind it has
//! consumed, and is dropped in favor of an otherwise equal point that has consumed fewer.

use std::collections::BTreeMap;

use super::record::{Action, Change, Outcome, Record, Time};
use super::register::Register;
use super::{History, Rule, Violation};

/// The limit on points explored for one response. Beyond it, the history is reported as undecided.
const POINTS_MAX: usize = 200_000;

/// The number of earlier completed operations shown with a violation.
const BEFORE_SHOWN: usize = 4;

/// Counts of changes with an unknown outcome, by kind.
type Unknown = [u32; Change::ALL.len()];

/// The register's value, and the sorted numbers of the pending operations that have taken effect.
type Standing = (Register, Vec<usize>);

/// Points grouped by `LinearizationState`. Within a group, no set of consumed counts dominates another.
#[derive(Default)]
struct Points {
    by_standing: BTreeMap<Standing, Vec<Unknown>>,
    count: usize,
}

impl Points {
    /// Returns `false` if an equal or dominating point is already present.
    fn insert(&mut self, standing: &Standing, used: Unknown) -> bool {
        let there = match self.by_standing.get_mut(standing) {
            Some(there) => there,
            None => self.by_standing.entry(standing.clone()).or_default(),
        };
        if there.iter().any(|other| at_most(other, &used)) {
            return false;
        }
        there.retain(|other| !at_most(&used, other));
        there.push(used);
        self.count += 1;
        true
    }

    fn into_iter(self) -> impl Iterator<Item = (Standing, Unknown)> {
        let each = |(standing, used): (Standing, Vec<Unknown>)| {
            used.into_iter().map(move |used| (standing.clone(), used))
        };
        self.by_standing.into_iter().flat_map(each)
    }
}

fn at_most(less: &Unknown, more: &Unknown) -> bool {
    less.iter().zip(more).all(|(less, more)| less <= more)
}

/// The pending operations at a point in time.
#[derive(Default)]
struct UnderWay {
    /// The numbers of the operations that have yet to respond.
    answered_later: Vec<usize>,
    /// The changes with an unknown outcome invoked so far.
    unknown: Unknown,
    /// Whether a client has tried to connect, so that the first use may be reported at any time.
    used: bool,
}

/// Checks the operations numbered in `of`, which all belong to one credential.
pub(super) fn check(history: &History, of: &[usize]) -> Option<Violation> {
    let mut under_way = UnderWay::default();
    let mut points = Points::default();
    points.insert(&(Register::Inactive, Vec::new()), Unknown::default());
    for (_, step) in steps(history, of) {
        match step {
            Step::Invoked(number) => under_way.invoke(number, &history.records[number]),
            Step::Responded(number) => {
                let values: Vec<Register> = values(&points);
                let Some(next) = respond(history, &under_way, points, number) else {
                    return Some(violation(history, of, number, "too many concurrent operations to decide"));
                };
                if next.by_standing.is_empty() {
                    let text = format!("no order explains the last operation; prior values: {values:?}");
                    return Some(violation(history, of, number, text));
                }
                points = next;
                under_way.answered_later.retain(|other| *other != number);
            }
        }
    }
    None
}

/// Ordered so that an invocation overlaps a response with the same timestamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Invoked(usize),
    Responded(usize),
}

fn steps(history: &History, of: &[usize]) -> Vec<(Time, Step)> {
    let mut steps = Vec::new();
    for number in of {
        let record = &history.records[*number];
        if !matters(record) {
            continue;
        }
        steps.push((record.invoked, Step::Invoked(*number)));
        let answered = matches!(record.action, Action::Change(_) | Action::Read);
        if answered && record.outcome != Outcome::Unknown {
            steps.push((record.responded, Step::Responded(*number)));
        }
    }
    steps.sort_unstable();
    steps
}

fn matters(record: &Record) -> bool {
    match record.action {
        Action::Change(_) => record.outcome != Outcome::NotDone,
        Action::Read => matches!(record.outcome, Outcome::Seen { .. }),
        Action::Connect { .. } => matches!(record.outcome, Outcome::Served | Outcome::Unknown),
        Action::Fence { .. } | Action::Publish { .. } | Action::Ping { .. } => false,
    }
}

impl UnderWay {
    fn invoke(&mut self, number: usize, record: &Record) {
        match record.action {
            Action::Connect { .. } => self.used = true,
            Action::Change(change) if record.outcome == Outcome::Unknown => {
                self.unknown[change as usize] += 1;
            }
            _ => self.answered_later.push(number),
        }
    }
}

fn values(points: &Points) -> Vec<Register> {
    let mut values: Vec<Register> = points.by_standing.keys().map(|(register, _)| *register).collect();
    values.dedup();
    values
}

/// Advances the points until the operation has taken effect. Returns `None` if there are too many.
fn respond(history: &History, under_way: &UnderWay, points: Points, number: usize) -> Option<Points> {
    let mut seen = Points::default();
    let mut reached = Points::default();
    let mut waiting = Vec::new();
    for (standing, used) in points.into_iter() {
        seen.insert(&standing, used);
        waiting.push((standing, used));
    }
    while let Some((standing, used)) = waiting.pop() {
        if let Ok(place) = standing.1.binary_search(&number) {
            let mut standing = standing;
            standing.1.remove(place);
            reached.insert(&standing, used);
            continue;
        }
        if seen.count > POINTS_MAX {
            return None;
        }
        for (standing, used) in next(history, under_way, &standing, used) {
            if seen.insert(&standing, used) {
                waiting.push((standing, used));
            }
        }
    }
    Some(reached)
}

/// Returns the points reachable by applying one more operation.
fn next(
    history: &History,
    under_way: &UnderWay,
    (register, effective): &Standing,
    used: Unknown,
) -> Vec<(Standing, Unknown)> {
    let mut next = Vec::new();
    for number in &under_way.answered_later {
        let Err(place) = effective.binary_search(number) else { continue };
        if let Some(register) = explained(*register, &history.records[*number]) {
            let mut effective = effective.clone();
            effective.insert(place, *number);
            next.push(((register, effective), used));
        }
    }
    for change in Change::ALL {
        let kind = change as usize;
        if used[kind] == under_way.unknown[kind] {
            continue;
        }
        if let Some(register) = register.after(change) {
            let mut used = used;
            used[kind] += 1;
            next.push(((register, effective.clone()), used));
        }
    }
    if under_way.used
        && let Some(register) = register.used()
    {
        next.push(((register, effective.clone()), used));
    }
    next
}

/// Returns the value after an operation, if the value before it explains the response.
fn explained(register: Register, record: &Record) -> Option<Register> {
    match (record.action, record.outcome) {
        (Action::Change(change), Outcome::Done { .. }) => register.after(change),
        (Action::Change(change), Outcome::Refused { state }) => {
            (register.state() == state && register.after(change).is_none()).then_some(register)
        }
        (Action::Read, Outcome::Seen { state, .. }) => (register.state() == state).then_some(register),
        _ => None,
    }
}

/// Builds a violation that shows the operation, those that overlap it, and the last few before it.
fn violation(history: &History, of: &[usize], number: usize, text: impl Into<String>) -> Violation {
    let last = &history.records[number];
    let relevant = |other: &&usize| {
        let record = &history.records[**other];
        matters(record)
            && !matches!(record.action, Action::Connect { .. })
            && record.invoked <= last.responded
    };
    let (mut before, mut records): (Vec<usize>, Vec<usize>) =
        of.iter().filter(relevant).partition(|other| history.records[**other].precedes(last));
    before.sort_by_key(|other| history.records[*other].responded);
    records.extend(before.iter().rev().take(BEFORE_SHOWN));
    Violation::new(Rule::Linearizable, last.credential, text, &records)
}
