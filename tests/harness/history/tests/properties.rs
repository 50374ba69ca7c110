//! Valid simulated histories pass the check, and fail it once a defect is injected.

use proptest::prelude::*;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use super::simulated::{SimulatedRun, run};
use super::*;

const OPERATIONS: usize = 400;

/// Injects one defect at a random applicable place. Returns `None` if the run has no such place.
type DefectInjector = fn(&mut SimulatedRun, &mut SmallRng) -> Option<HistoryRule>;

const DEFECTS: [(&str, DefectInjector); 13] = [
    ("an acknowledged change is lost", lose),
    ("a change takes effect twice", repeat),
    ("a change is acknowledged that never happened", acknowledge_unapplied),
    ("a refused change is acknowledged", acknowledge_refused),
    ("an acknowledged change is reported as not applied", report_not_done),
    ("a change is acknowledged at the wrong revision", misplace),
    ("revisions contradict real time", reorder),
    ("a read returns the wrong state", misread),
    ("a read is stale", read_stale),
    ("a log entry has the wrong state", forge),
    ("a read returns an impossible state", read_impossible),
    ("a client is served after a fence", serve_after_fence),
    ("a client is served after the lease", serve_after_lease),
];

proptest! {
    #[test]
    fn valid_histories_pass(seed: u64, lossy: bool) {
        let SimulatedRun { history, log } = run(seed, OPERATIONS, lossy);
        let violations = check(&history, &log);
        let shown: Vec<String> = violations.iter().map(|found| found.show(&history).to_string()).collect();
        prop_assert!(violations.is_empty(), "{}", shown.join("\n"));
    }

    #[test]
    fn injected_defects_are_detected(seed: u64, which in 0..DEFECTS.len(), lossy: bool) {
        let mut run = run(seed, OPERATIONS, lossy);
        let (name, inject) = DEFECTS[which];
        if let Some(rule) = inject(&mut run, &mut SmallRng::seed_from_u64(seed)) {
            let violations = check(&run.history, &run.log);
            prop_assert!(violations.iter().any(|found| found.rule == rule), "{}: {:?}", name, violations);
        }
    }
}

/// Each defect must be injectable in many runs, or the property above proves little.
#[test]
fn each_defect_is_injectable_in_many_runs() {
    for (name, inject) in DEFECTS {
        let broken = |seed| {
            let mut run = run(seed, OPERATIONS, true);
            inject(&mut run, &mut SmallRng::seed_from_u64(seed)).is_some()
        };
        let times = (0..40).filter(|seed| broken(*seed)).count();
        assert!(times >= 10, "{name}: in {times} of 40 runs");
    }
}

/// Runs must contain the outcomes that the properties cover.
#[test]
fn runs_are_varied() {
    let history = OperationHistory {
        records: (0..20).flat_map(|seed| run(seed, OPERATIONS, true).history.records).collect(),
        bounds: None,
    };
    let HistorySummary { changes, reads, fences, connects, uses, operations, .. } =
        HistorySummary::of(&history);
    for ended in [changes, reads, fences, connects, uses] {
        assert!(ended.acknowledged > 50 && ended.unknown > 20, "{ended}");
    }
    assert!(changes.refused > 100 && changes.not_done > 10 && connects.refused > 100, "{operations}");
}

/// Picks a random record that satisfies `like`.
fn pick(
    run: &SimulatedRun,
    random: &mut SmallRng,
    like: impl Fn(usize, &OperationRecord) -> bool,
) -> Option<usize> {
    let all = run.history.records.iter().enumerate().filter(|(number, record)| like(*number, record));
    let all: Vec<usize> = all.map(|(number, _)| number).collect();
    (!all.is_empty()).then(|| all[random.random_range(0..all.len())])
}

fn is_done(record: &OperationRecord) -> bool {
    matches!(record.outcome, OperationOutcome::Done { .. })
}

fn is_change(record: &OperationRecord) -> bool {
    matches!(record.action, OperationRequest::StateChange(_))
}

fn entry(run: &SimulatedRun, number: usize) -> Option<usize> {
    run.log.iter().position(|entry| entry.operation == Some(number))
}

/// The credential's latest log entry at a revision.
fn at(run: &SimulatedRun, credential: u32, revision: u64) -> Option<AuditLogEntry> {
    run.log.iter().rfind(|entry| entry.credential == credential && entry.revision <= revision).copied()
}

fn lose(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let number = pick(run, random, |_, record| is_done(record))?;
    let lost = entry(run, number)?;
    run.log.remove(lost);
    Some(HistoryRule::Effect)
}

fn repeat(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let number = pick(run, random, |number, _| entry(run, number).is_some())?;
    let again = run.log[entry(run, number)?];
    let revision = run.log.last()?.revision + 1;
    run.log.push(AuditLogEntry { revision, ..again });
    Some(HistoryRule::Effect)
}

fn acknowledge_unapplied(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let unknown = |number, record: &OperationRecord| {
        is_change(record) && record.outcome == OperationOutcome::Unknown && entry(run, number).is_none()
    };
    let number = pick(run, random, unknown)?;
    let revision = run.log.last()?.revision + 1;
    let record = &mut run.history.records[number];
    record.responded = record.invoked.plus(10);
    record.outcome = OperationOutcome::Done { revision };
    Some(HistoryRule::Effect)
}

fn acknowledge_refused(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let number = pick(run, random, |_, record| matches!(record.outcome, OperationOutcome::Refused { .. }))?;
    run.history.records[number].outcome = OperationOutcome::Done { revision: run.log.last()?.revision };
    Some(HistoryRule::Effect)
}

fn report_not_done(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let number = pick(run, random, |_, record| is_done(record))?;
    run.history.records[number].outcome = OperationOutcome::NotDone;
    Some(HistoryRule::Effect)
}

fn misplace(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let number = pick(run, random, |_, record| is_done(record))?;
    let OperationOutcome::Done { revision } = &mut run.history.records[number].outcome else { return None };
    *revision += 1;
    Some(HistoryRule::Effect)
}

fn reorder(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let first = pick(run, random, |_, record| is_done(record))?;
    let one = run.history.records[first];
    let second = pick(run, random, |_, record| is_done(record) && one.precedes(record))?;
    let other = run.history.records[second];
    let times = |from: OperationRecord, to: &mut OperationRecord| {
        to.invoked = from.invoked;
        to.responded = from.responded;
    };
    times(other, &mut run.history.records[first]);
    times(one, &mut run.history.records[second]);
    Some(HistoryRule::Order)
}

fn misread(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let read = |_, record: &OperationRecord| matches!(record.outcome, OperationOutcome::Seen { at: 1.., .. });
    let number = pick(run, random, read)?;
    let OperationOutcome::Seen { state, .. } = &mut run.history.records[number].outcome else { return None };
    *state = CredentialState::ALL[(*state as usize + random.random_range(1..5)) % 5];
    Some(HistoryRule::Read)
}

/// Makes a read return the state from just before a change that was acknowledged before the read began.
fn read_stale(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let acknowledged = |read: &OperationRecord, record: &OperationRecord| {
        is_done(record) && record.credential == read.credential && record.precedes(read)
    };
    let stale = |_, read: &OperationRecord| {
        matches!(read.outcome, OperationOutcome::Seen { .. })
            && run.history.records.iter().any(|record| acknowledged(read, record))
    };
    let number = pick(run, random, stale)?;
    let read = run.history.records[number];
    let missed = pick(run, random, |_, record| acknowledged(&read, record))?;
    let OperationOutcome::Done { revision } = run.history.records[missed].outcome else { return None };
    let before = at(run, read.credential, revision - 1)?;
    let at = if random.random_bool(0.5) { revision - 1 } else { 0 };
    run.history.records[number].outcome =
        OperationOutcome::Seen { state: before.after, changed: before.revision, at };
    Some(HistoryRule::Read)
}

fn forge(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let number = random.random_range(0..run.log.len());
    let entry = &mut run.log[number];
    entry.after = CredentialState::ALL[(entry.after as usize + random.random_range(1..5)) % 5];
    Some(HistoryRule::Log)
}

/// Makes a read return a state that no requested change could produce. The responses alone reveal this.
fn read_impossible(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let asked = |read: &OperationRecord, change: StateChange| {
        run.history.records.iter().any(|record| {
            record.action == OperationRequest::StateChange(change)
                && record.credential == read.credential
                && record.invoked <= read.responded
        })
    };
    let is_read = |record: &OperationRecord| matches!(record.outcome, OperationOutcome::Seen { .. });
    let number = pick(run, random, |_, record| is_read(record) && !asked(record, StateChange::Revoke))?;
    let state = CredentialState::Revoked;
    run.history.records[number].outcome = OperationOutcome::Seen { state, changed: 0, at: 0 };
    Some(HistoryRule::Linearizable)
}

/// Whether the record's credential is denied from `revision` until the operation completes.
fn stays_denied(run: &SimulatedRun, record: &OperationRecord, revision: u64) -> bool {
    let denied = at(run, record.credential, revision).is_some_and(|entry| entry.after.is_denied());
    denied
        && !run.log.iter().any(|entry| {
            let asked = entry.operation.map(|number| run.history.records[number].invoked);
            entry.credential == record.credential
                && entry.revision > revision
                && !entry.after.is_denied()
                && asked.is_none_or(|asked| asked <= record.responded)
        })
}

fn serve_after_fence(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let fenced = |record: &OperationRecord| {
        run.history.records.iter().any(|fence| match (fence.action, fence.outcome) {
            (OperationRequest::Fence { revision }, OperationOutcome::Complete { .. }) => {
                fence.precedes(record) && stays_denied(run, record, revision)
            }
            _ => false,
        })
    };
    let number = pick(run, random, |_, record| record.outcome == OperationOutcome::Denied && fenced(record))?;
    run.history.records[number].outcome = OperationOutcome::Served;
    Some(HistoryRule::Serve)
}

fn serve_after_lease(run: &mut SimulatedRun, random: &mut SmallRng) -> Option<HistoryRule> {
    let fences = run
        .history
        .records
        .iter_mut()
        .filter(|record| matches!(record.action, OperationRequest::Fence { .. }));
    fences.for_each(|record| record.outcome = OperationOutcome::Incomplete);
    let bounds = run.history.bounds?;
    let late = |record: &OperationRecord| {
        let bound = if matches!(record.action, OperationRequest::Connect { .. }) {
            bounds.admit
        } else {
            bounds.serve
        };
        run.history.records.iter().any(|change| match change.outcome {
            OperationOutcome::Done { revision } => {
                change.responded.plus(bound) < record.invoked && stays_denied(run, record, revision)
            }
            _ => false,
        })
    };
    let number = pick(run, random, |_, record| record.outcome == OperationOutcome::Denied && late(record))?;
    run.history.records[number].outcome = OperationOutcome::Served;
    Some(HistoryRule::Serve)
}
