//! Compares the search with a naive search that tries every order of every subset of the unknown changes.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;

use super::*;

/// Whether any order explains the responses, by exhaustive search.
fn naive(records: &[OperationRecord], taken: &mut Vec<bool>, register: LinearizableCredentialState) -> bool {
    let open: Vec<usize> = (0..records.len()).filter(|n| !taken[*n]).collect();
    let must = |n: &&usize| records[**n].outcome != OperationOutcome::Unknown;
    let Some(first_answer) = open.iter().filter(must).map(|n| records[*n].responded).min() else {
        return true;
    };
    for n in open {
        let record = &records[n];
        // An operation cannot be ordered ahead of one that completed before it was invoked.
        if first_answer < record.invoked {
            continue;
        }
        let after = match (record.action, record.outcome) {
            (
                OperationRequest::StateChange(change),
                OperationOutcome::Done { .. } | OperationOutcome::Unknown,
            ) => register.after(change),
            (OperationRequest::StateChange(change), OperationOutcome::Refused { state }) => {
                (register.after(change).is_none() && register.state() == state).then_some(register)
            }
            (OperationRequest::Read, OperationOutcome::Seen { state, .. }) => {
                (register.state() == state).then_some(register)
            }
            (OperationRequest::Connect { .. }, _) => register.used(),
            _ => unreachable!("the strategy generates no other records"),
        };
        if let Some(after) = after {
            taken[n] = true;
            let explained = naive(records, taken, after);
            taken[n] = false;
            if explained {
                return true;
            }
        }
    }
    false
}

fn records() -> impl Strategy<Value = Vec<OperationRecord>> {
    let kind = prop_oneof![4 => Just(StateChange::Suspend), 4 => Just(StateChange::Reactivate), 1 => Just(StateChange::Revoke),
        1 => Just(StateChange::Delete)];
    let state = prop::sample::select(&CredentialState::ALL[..]);
    let one =
        (kind, state, 0..8_u8, 0..24_u64, 0..10_u64).prop_map(|(kind, state, which, invoked, lasts)| {
            let times = invoked..invoked + lasts;
            match which {
                0..=2 => change(0, kind, times, done(1)),
                3 => change(0, kind, times, OperationOutcome::Refused { state }),
                4 => {
                    record(0, OperationRequest::StateChange(kind), invoked..NEVER, OperationOutcome::Unknown)
                }
                // The search assumes that a first use is reported at any later time, or never.
                5 => record(
                    0,
                    OperationRequest::Connect { broker: 0 },
                    invoked..NEVER,
                    OperationOutcome::Unknown,
                ),
                _ => record(0, OperationRequest::Read, times, seen(state)),
            }
        });
    vec(one, 1..8)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_096))]

    #[test]
    fn the_search_agrees_with_the_naive_one(records in records()) {
        let expected = naive(&records, &mut vec![false; records.len()], LinearizableCredentialState::Inactive);
        prop_assert_eq!(linearizable(&history(records)).is_empty(), expected);
    }
}

/// Both verdicts must be frequent enough for the comparison to be meaningful.
#[test]
fn random_histories_include_valid_and_invalid_ones() {
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let mut explained = 0;
    for _ in 0..1_000 {
        let records = records().new_tree(&mut runner).expect("the strategy generates records").current();
        explained += usize::from(linearizable(&history(records)).is_empty());
    }
    assert!((150..850).contains(&explained), "{explained} of 1000 histories are linearizable");
}
