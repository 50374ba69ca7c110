//! Histories with one defect each, and their valid counterparts.

use super::*;

/// Builds the log of credential 0: issued at revision 1, then `changes` at 10, 20, …, each with its operation
/// number.
fn log(changes: &[(AuditEvent, usize)]) -> Vec<AuditLogEntry> {
    let mut register = LinearizableCredentialState::Inactive;
    let issued = AuditLogEntry {
        revision: 1,
        credential: 0,
        event: AuditEvent::Issued,
        before: None,
        after: CredentialState::Inactive,
        operation: None,
    };
    let mut log = vec![issued];
    for (n, (event, operation)) in changes.iter().enumerate() {
        let before = register;
        register = match event {
            AuditEvent::Changed(change) => register.after(*change).expect("a legal change"),
            AuditEvent::Used => register.used().expect("a first use"),
            AuditEvent::Issued => unreachable!("issued once"),
        };
        log.push(AuditLogEntry {
            revision: 10 * (n as u64 + 1),
            credential: 0,
            event: *event,
            before: Some(before.state()),
            after: register.state(),
            operation: matches!(event, AuditEvent::Changed(_)).then_some(*operation),
        });
    }
    log
}

const SUSPEND: AuditEvent = AuditEvent::Changed(StateChange::Suspend);
const REACTIVATE: AuditEvent = AuditEvent::Changed(StateChange::Reactivate);
const REVOKE: AuditEvent = AuditEvent::Changed(StateChange::Revoke);

/// Returns the violated rules, sorted.
fn violated_rules(history: &OperationHistory, log: &[AuditLogEntry]) -> Vec<HistoryRule> {
    let mut rules: Vec<HistoryRule> = check(history, log).iter().map(|violation| violation.rule).collect();
    rules.sort_unstable();
    rules.dedup();
    rules
}

#[track_caller]
fn passes(history: &OperationHistory, log: &[AuditLogEntry]) {
    assert_eq!(check(history, log), []);
}

/// Suspended at 10 and reactivated at 20, one after the other.
fn pair() -> Vec<OperationRecord> {
    vec![change(0, StateChange::Suspend, 1..2, done(10)), change(0, StateChange::Reactivate, 3..4, done(20))]
}

#[test]
fn a_lost_change_is_detected() {
    let records = pair();
    passes(&history(records.clone()), &log(&[(SUSPEND, 0), (REACTIVATE, 1)]));
    assert_eq!(violated_rules(&history(records), &log(&[(SUSPEND, 0)])), [HistoryRule::Effect]);
    // Detectable from the responses alone: an acknowledged change is accepted a second time.
    let twice = vec![
        change(0, StateChange::Suspend, 1..2, done(10)),
        change(1, StateChange::Suspend, 3..4, done(20)),
    ];
    assert_eq!(linearizable(&history(twice)).len(), 1);
}

#[test]
fn a_change_applied_twice_is_detected() {
    let records = vec![change(0, StateChange::Suspend, 1..2, done(10))];
    let twice = log(&[(SUSPEND, 0), (REACTIVATE, 1), (SUSPEND, 0)]);
    let mut records_of_both = records.clone();
    records_of_both.push(change(1, StateChange::Reactivate, 3..4, done(20)));
    assert_eq!(violated_rules(&history(records_of_both), &twice), [HistoryRule::Effect]);
}

#[test]
fn an_acknowledgement_with_the_wrong_revision_or_change_is_detected() {
    let log = log(&[(SUSPEND, 0), (REACTIVATE, 1)]);
    let at_another_revision = vec![
        change(0, StateChange::Suspend, 1..2, done(11)),
        change(0, StateChange::Reactivate, 3..4, done(20)),
    ];
    assert_eq!(violated_rules(&history(at_another_revision), &log), [HistoryRule::Effect]);
    let of_another_kind =
        vec![change(0, StateChange::Suspend, 1..2, done(10)), change(1, StateChange::Revoke, 1..4, done(20))];
    assert_eq!(violated_rules(&history(of_another_kind), &log), [HistoryRule::Effect]);
}

#[test]
fn an_acknowledged_change_that_was_never_applied_is_detected() {
    let mut records = pair();
    records.push(record(
        1,
        OperationRequest::StateChange(StateChange::Suspend),
        5..NEVER,
        OperationOutcome::Unknown,
    ));
    let log = log(&[(SUSPEND, 0), (REACTIVATE, 1)]);
    passes(&history(records.clone()), &log);
    records[2].responded = HistoryTime(6_000);
    records[2].outcome = done(30);
    assert_eq!(violated_rules(&history(records), &log), [HistoryRule::Effect]);
}

#[test]
fn an_applied_change_reported_as_failed_is_detected() {
    let log = log(&[(SUSPEND, 0)]);
    for outcome in
        [OperationOutcome::NotDone, OperationOutcome::Refused { state: CredentialState::Suspended }]
    {
        let records = vec![change(0, StateChange::Suspend, 1..2, outcome)];
        assert!(violated_rules(&history(records), &log).contains(&HistoryRule::Effect), "{outcome:?}");
    }
}

#[test]
fn an_unrequested_change_is_detected() {
    assert_eq!(violated_rules(&history(vec![]), &log(&[(SUSPEND, 0)])), [HistoryRule::Effect]);
    let mut without_operation = log(&[(SUSPEND, 0)]);
    without_operation[1].operation = None;
    assert_eq!(violated_rules(&history(vec![]), &without_operation), [HistoryRule::Effect]);
}

#[test]
fn an_inconsistent_log_is_detected() {
    let records = pair();
    let good = log(&[(SUSPEND, 0), (REACTIVATE, 1)]);
    let mut without_the_first = good.clone();
    without_the_first.remove(1);
    assert!(violated_rules(&history(records.clone()), &without_the_first).contains(&HistoryRule::Log));
    let mut another_state = good.clone();
    another_state[2].after = CredentialState::Active;
    assert_eq!(violated_rules(&history(records.clone()), &another_state), [HistoryRule::Log]);
    let mut from_another_state = good.clone();
    from_another_state[2].before = Some(CredentialState::Active);
    assert_eq!(violated_rules(&history(records.clone()), &from_another_state), [HistoryRule::Log]);
    let mut one_revision = good;
    one_revision[2].revision = 10;
    assert!(violated_rules(&history(records), &one_revision).contains(&HistoryRule::Log));
}

#[test]
fn revisions_that_contradict_real_time_are_detected() {
    // Use two credentials, so that each register stays consistent.
    let mut records = pair();
    records[1] = change(1, StateChange::Suspend, 3..4, done(5));
    records[1].credential = 1;
    let mut log = log(&[(SUSPEND, 0)]);
    let of_other = |entry: &AuditLogEntry| AuditLogEntry {
        credential: 1,
        operation: entry.operation.map(|_| 1),
        ..*entry
    };
    log = vec![
        log[0],
        of_other(&AuditLogEntry { revision: 2, ..log[0] }),
        of_other(&AuditLogEntry { revision: 5, ..log[1] }),
        log[1],
    ];
    assert_eq!(violated_rules(&history(records.clone()), &log), [HistoryRule::Order]);
    // The order is valid if the operations overlap.
    records[1].invoked = HistoryTime(1_500);
    passes(&history(records.clone()), &log);
    // The log supplies the revision of a change with an unknown outcome.
    records[1] = OperationRecord {
        invoked: HistoryTime(3_000),
        responded: HistoryTime::NEVER,
        outcome: OperationOutcome::Unknown,
        ..records[1]
    };
    assert_eq!(violated_rules(&history(records), &log), [HistoryRule::Order]);
}

#[test]
fn a_stale_read_is_detected() {
    let log = log(&[(SUSPEND, 0), (REACTIVATE, 1)]);
    let with = |times, outcome| {
        let mut records = pair();
        records.push(record(1, OperationRequest::Read, times, outcome));
        history(records)
    };
    let suspended = |changed, at| OperationOutcome::Seen { state: CredentialState::Suspended, changed, at };
    passes(&with(3..5, suspended(10, 12)), &log);
    passes(
        &with(5..6, OperationOutcome::Seen { state: CredentialState::Inactive, changed: 20, at: 25 }),
        &log,
    );
    // Detected from the responses alone, then from the revisions.
    assert_eq!(linearizable(&with(5..6, seen(CredentialState::Suspended))).len(), 1);
    assert_eq!(
        violated_rules(&with(5..6, suspended(10, 0)), &log),
        [HistoryRule::Linearizable, HistoryRule::Read]
    );
    assert_eq!(
        violated_rules(&with(5..6, suspended(10, 15)), &log),
        [HistoryRule::Linearizable, HistoryRule::Read]
    );
    // The value is correct, but the revision is stale.
    let old = OperationOutcome::Seen { state: CredentialState::Inactive, changed: 1, at: 9 };
    assert_eq!(violated_rules(&with(5..6, old), &log), [HistoryRule::Read]);
}

#[test]
fn a_read_that_disagrees_with_the_log_is_detected() {
    let log = log(&[(SUSPEND, 0), (REACTIVATE, 1)]);
    for (state, changed, at) in [
        (CredentialState::Inactive, 20, 15),
        (CredentialState::Suspended, 20, 25),
        (CredentialState::Suspended, 9, 12),
    ] {
        let mut records = pair();
        records.push(record(1, OperationRequest::Read, 1..6, OperationOutcome::Seen { state, changed, at }));
        assert_eq!(violated_rules(&history(records), &log), [HistoryRule::Read], "{state} {changed} {at}");
    }
}

#[test]
fn a_change_older_than_an_earlier_read_is_detected() {
    let mut records = vec![record(
        1,
        OperationRequest::Read,
        1..2,
        OperationOutcome::Seen { state: CredentialState::Inactive, changed: 1, at: 15 },
    )];
    records.push(change(0, StateChange::Suspend, 3..4, done(10)));
    let log = log(&[(SUSPEND, 1)]);
    assert_eq!(violated_rules(&history(records.clone()), &log), [HistoryRule::Order, HistoryRule::Read]);
    // The read observes the change itself before it was requested.
    records[0].outcome = OperationOutcome::Seen { state: CredentialState::Suspended, changed: 10, at: 10 };
    assert_eq!(violated_rules(&history(records), &log), [HistoryRule::Linearizable, HistoryRule::Order]);
}

#[test]
fn a_change_with_unknown_outcome_takes_effect_at_most_once() {
    let unknown =
        record(0, OperationRequest::StateChange(StateChange::Suspend), 1..NEVER, OperationOutcome::Unknown);
    let read = |times, state| record(1, OperationRequest::Read, times, seen(state));
    for states in [
        [CredentialState::Inactive, CredentialState::Inactive],
        [CredentialState::Inactive, CredentialState::Suspended],
        [CredentialState::Suspended; 2],
    ] {
        let records = vec![unknown, read(2..3, states[0]), read(10..11, states[1])];
        assert_eq!(linearizable(&history(records)), [], "{states:?}");
    }
    let back = vec![unknown, read(2..3, CredentialState::Suspended), read(4..5, CredentialState::Inactive)];
    assert_eq!(linearizable(&history(back)).len(), 1);
    let before_it_was_asked = vec![
        OperationRecord { invoked: HistoryTime(9_000), ..unknown },
        read(2..3, CredentialState::Suspended),
    ];
    assert_eq!(linearizable(&history(before_it_was_asked)).len(), 1);
}

#[test]
fn a_refusal_constrains_the_state() {
    let refused = |state| change(1, StateChange::Reactivate, 3..4, OperationOutcome::Refused { state });
    let suspended = change(0, StateChange::Suspend, 1..2, done(10));
    assert_eq!(linearizable(&history(vec![refused(CredentialState::Inactive)])), []);
    assert_eq!(linearizable(&history(vec![suspended, refused(CredentialState::Inactive)])).len(), 1);
    // Reactivating a suspended credential is never refused.
    assert_eq!(linearizable(&history(vec![suspended, refused(CredentialState::Suspended)])).len(), 1);
}

#[test]
fn first_use_requires_a_connect() {
    let connect = record(2, OperationRequest::Connect { broker: 0 }, 1..2, OperationOutcome::Served);
    let read = record(1, OperationRequest::Read, 3..4, seen(CredentialState::Active));
    assert_eq!(linearizable(&history(vec![connect, read])), []);
    assert_eq!(linearizable(&history(vec![read])).len(), 1);
    // A first use reported after the suspension becomes visible after the reactivation.
    let suspended = [
        change(0, StateChange::Suspend, 3..4, done(10)),
        change(0, StateChange::Reactivate, 5..6, done(20)),
        record(1, OperationRequest::Read, 7..8, seen(CredentialState::Active)),
    ];
    assert_eq!(linearizable(&history([&[connect][..], &suspended].concat())), []);
    assert_eq!(linearizable(&history(suspended.to_vec())).len(), 1);
    let used = log(&[(SUSPEND, 1), (AuditEvent::Used, 0), (REACTIVATE, 2)]);
    assert_eq!(used[3].after, CredentialState::Active);
}

/// A suspension whose fence completes at time 5, and a reactivation requested at time 20.
fn fenced() -> (Vec<OperationRecord>, Vec<AuditLogEntry>) {
    let records = vec![
        change(0, StateChange::Suspend, 1..2, done(10)),
        record(0, OperationRequest::Fence { revision: 10 }, 3..5, OperationOutcome::CONFIRMED),
        change(0, StateChange::Reactivate, 20..25, done(20)),
    ];
    (records, log(&[(SUSPEND, 0), (REACTIVATE, 2)]))
}

const USES: [OperationRequest; 3] = [
    OperationRequest::Connect { broker: 1 },
    OperationRequest::Publish { broker: 1 },
    OperationRequest::Ping { broker: 1 },
];

#[test]
fn service_after_a_completed_fence_is_detected() {
    for action in USES {
        let violations = |times, outcome| {
            let (mut records, log) = fenced();
            records.push(record(3, action, times, outcome));
            violated_rules(&history(records), &log)
        };
        assert_eq!(violations(6..7, OperationOutcome::Served), [HistoryRule::Serve], "{action:?}");
        assert_eq!(violations(6..19, OperationOutcome::Served), [HistoryRule::Serve], "{action:?}");
        assert_eq!(violations(6..7, OperationOutcome::Denied), [], "{action:?}");
        // Invoked before the fence was complete.
        assert_eq!(violations(4..19, OperationOutcome::Served), [], "{action:?}");
        // Completed after the reactivation was requested.
        assert_eq!(violations(6..21, OperationOutcome::Served), [], "{action:?}");
        assert_eq!(violations(30..31, OperationOutcome::Served), [], "{action:?}");
    }
}

#[test]
fn a_reactivation_before_the_fence_allows_service() {
    let (mut records, log) = fenced();
    records.push(record(3, OperationRequest::Connect { broker: 1 }, 26..27, OperationOutcome::Served));
    records[1].invoked = HistoryTime(21_000);
    records[1].responded = HistoryTime(25_000);
    passes(&history(records), &log);
}

#[test]
fn an_incomplete_or_unconfirmed_fence_guarantees_nothing() {
    let violations = |outcome| {
        let (mut records, log) = fenced();
        records[1].outcome = outcome;
        records.push(record(3, OperationRequest::Connect { broker: 1 }, 6..7, OperationOutcome::Served));
        violated_rules(&history(records), &log)
    };
    assert_eq!(violations(OperationOutcome::Incomplete), []);
    assert_eq!(violations(OperationOutcome::Unknown), []);
    assert_eq!(
        violations(OperationOutcome::Complete { fenced: BrokerSet::one(0), unconfirmed: BrokerSet::one(1) }),
        []
    );
    assert_eq!(
        violations(OperationOutcome::Complete {
            fenced: BrokerSet::one(1),
            unconfirmed: BrokerSet::one(0).and(BrokerSet::one(2))
        }),
        [HistoryRule::Serve]
    );
}

#[test]
fn a_later_fence_covers_earlier_denials() {
    let (mut records, log) = fenced();
    // The fence is for another credential's change, which follows this credential's suspension.
    records[1] =
        OperationRecord { credential: 1, action: OperationRequest::Fence { revision: 15 }, ..records[1] };
    records.push(record(3, OperationRequest::Connect { broker: 1 }, 6..7, OperationOutcome::Served));
    assert_eq!(violated_rules(&history(records), &log), [HistoryRule::Serve]);
}

#[test]
fn revocation_is_permanent() {
    let records = vec![
        change(0, StateChange::Revoke, 1..2, done(10)),
        record(0, OperationRequest::Fence { revision: 10 }, 3..5, OperationOutcome::CONFIRMED),
        record(3, OperationRequest::Connect { broker: 0 }, 1_000_000..1_000_001, OperationOutcome::Served),
    ];
    assert_eq!(violated_rules(&history(records), &log(&[(REVOKE, 0)])), [HistoryRule::Serve]);
}

#[test]
fn lease_and_grace_bound_service_without_a_fence() {
    let violations = |action, invoked| {
        let (mut records, log) = fenced();
        records.remove(1);
        let log: Vec<AuditLogEntry> = log
            .into_iter()
            .map(|entry| AuditLogEntry { operation: entry.operation.map(|number| number.min(1)), ..entry })
            .collect();
        records.push(record(3, action, invoked..invoked + 1, OperationOutcome::Served));
        let bounds = Some(StalenessBounds { admit: 5_000, serve: 10_000 });
        violated_rules(&OperationHistory { records, bounds }, &log)
    };
    for action in USES {
        let end = if matches!(action, OperationRequest::Connect { .. }) { 7 } else { 12 };
        assert_eq!(violations(action, end), [], "{action:?}");
        assert_eq!(violations(action, end + 1), [HistoryRule::Serve], "{action:?}");
    }
}

#[test]
fn a_violation_shows_its_records() {
    let (mut records, log) = fenced();
    records.push(record(3, OperationRequest::Connect { broker: 1 }, 6..7, OperationOutcome::Served));
    let history = history(records);
    let violations = check(&history, &log);
    let text = violations[0].show(&history).to_string();
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[0].starts_with("Serve: credential 0: served by a view older than revision 10"), "{text}");
    assert!(lines[1].ends_with("suspend: done at 10"), "{text}");
    assert!(lines[2].ends_with("fence of 10: complete"), "{text}");
    assert!(lines[3].ends_with("connect at broker 1: served"), "{text}");
    assert_eq!(lines.len(), 4, "{text}");
}

#[test]
fn a_long_history_with_unknown_changes_is_decided() {
    let mut records = Vec::new();
    for n in 0..20_000_u64 {
        let kind = if n % 2 == 0 { StateChange::Suspend } else { StateChange::Reactivate };
        records.push(change(0, kind, 10 * n..10 * n + 5, done(n + 10)));
        if n % 20 == 0 {
            let kind = if n % 40 == 0 { kind } else { StateChange::Reactivate };
            records.push(record(
                1,
                OperationRequest::StateChange(kind),
                10 * n + 1..NEVER,
                OperationOutcome::Unknown,
            ));
        }
    }
    assert_eq!(linearizable(&history(records.clone())), []);
    let end = 10 * 20_000;
    records.push(record(2, OperationRequest::Read, end..end + 1, seen(CredentialState::Revoked)));
    assert_eq!(linearizable(&history(records)).len(), 1);
}
