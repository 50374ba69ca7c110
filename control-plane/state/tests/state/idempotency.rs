//! Retried requests.

use revoq_credentials::limits::{REQUEST_KEPT_MS, REQUESTS_KEPT_MAX};
use revoq_credentials::*;
use revoq_rows::Write;
use revoq_state::*;

use crate::support::*;

const REQUEST: IdempotentRequest = IdempotentRequest { key: [1; 32], request: [2; 32], tenant: None };

fn run(
    plane: &mut TestControlPlane,
    operation: Operation,
    once: IdempotentRequest,
) -> Result<Outcome, Refusal> {
    plane.revision.0 += 1;
    let command = Command { idempotency: Some(once), ..Command::new("ci", plane.time, operation) };
    let command = Command::decode(&command.encode()).expect("decodes what it encodes");
    let applied = apply(&plane.store, plane.revision, &command).expect("the store is readable");
    plane.store.commit(&applied.writes);
    applied.result
}

/// Counts the rows that store request outcomes, two per request.
fn stored_rows(plane: &TestControlPlane) -> usize {
    plane.store.rows().filter(|(key, _)| [b"rq", b"rx"].iter().any(|table| key.starts_with(*table))).count()
}

#[test]
fn a_retry_changes_nothing_and_returns_the_first_outcome() {
    let mut plane = TestControlPlane::new();
    let first = run(&mut plane, create_device("default", "d1", &[]), REQUEST).expect("creates");
    let rows = plane.store.clone();
    let entry = plane.last_entry();
    // The outcome does not depend on later changes to the device.
    for operation in [create_device("default", "d1", &[]), create_device("default", "d2", &[])] {
        assert_eq!(run(&mut plane, operation, REQUEST), Ok(first));
    }
    assert!(plane.store.rows().eq(rows.rows()), "a retry wrote rows");
    let other = IdempotentRequest { request: [3; 32], ..REQUEST };
    let refusal = run(&mut plane, create_device("default", "d2", &[]), other).expect_err("another request");
    assert!(refusal.to_string().contains("was that of another request"), "{refusal}");
    assert_eq!((plane.last_entry().number, plane.last_entry().actor.as_str()), (entry.number + 1, "ci"));
    let of_another = IdempotentRequest { key: [4; 32], ..REQUEST };
    run(&mut plane, create_device("default", "d2", &[]), of_another).expect("another key");
}

#[test]
fn a_refused_request_can_be_retried() {
    let mut plane = TestControlPlane::new();
    let suspend = || change_state(device("d1"), Transition::Suspend);
    run(&mut plane, suspend(), REQUEST).expect_err("there is no device");
    assert_eq!(stored_rows(&plane), 0);
    plane.run(create_device("default", "d1", &[])).expect("creates");
    run(&mut plane, suspend(), REQUEST).expect("suspends");
}

#[test]
fn outcomes_are_pruned_in_batches_after_a_day() {
    let mut plane = TestControlPlane::new();
    for number in 0..150 {
        let once = IdempotentRequest { key: [number; 32], ..REQUEST };
        run(&mut plane, create_device("default", &format!("d{number}"), &[]), once).expect("creates");
    }
    plane.time = START.plus(REQUEST_KEPT_MS - 1);
    run(&mut plane, create_device("default", "d0", &[]), IdempotentRequest { key: [0; 32], ..REQUEST })
        .expect("is known");
    plane.time = START.plus(REQUEST_KEPT_MS);
    // The last request's key is not pruned yet, but can be reused.
    let last = IdempotentRequest { key: [149; 32], ..REQUEST };
    run(&mut plane, create_device("default", "d149", &[]), last)
        .expect_err("is executed again, and the device exists");
    run(&mut plane, create_device("default", "again", &[]), last).expect("is executed");
    assert_eq!(stored_rows(&plane), 2 * 50);
    run(&mut plane, create_device("default", "another", &[]), REQUEST).expect("is executed");
    assert_eq!(stored_rows(&plane), 2 * 2, "only the last two requests remain");
}

#[test]
fn stored_outcomes_are_limited() {
    let mut plane = TestControlPlane::new();
    let full = minicbor::to_vec(REQUESTS_KEPT_MAX).expect("encodes");
    plane.store.commit(&[Write::Put(b"nr".to_vec(), full)]);
    let refusal = run(&mut plane, create_device("default", "d1", &[]), REQUEST).expect_err("one too many");
    assert!(refusal.to_string().contains("requests_kept_max"), "{refusal}");
    plane.run(create_device("default", "d1", &[])).expect("without a key there is no limit");
}

#[test]
fn messages_leave_room_for_the_keys_of_other_requests() {
    let mut plane = TestControlPlane::new();
    let count = minicbor::to_vec(REQUESTS_KEPT_MAX * 9 / 10 - 1).expect("encodes");
    plane.store.commit(&[Write::Put(b"nr".to_vec(), count)]);
    let has_room = |plane: &TestControlPlane, after_ms| {
        query::has_room_for_message_key(&plane.store, plane.time.plus(after_ms)).expect("is readable")
    };
    assert!(has_room(&plane, 0));
    run(&mut plane, create_device("default", "d1", &[]), REQUEST).expect("creates");
    assert!(!has_room(&plane, 0));
    let other = IdempotentRequest { key: [4; 32], ..REQUEST };
    run(&mut plane, change_state(device("d1"), Transition::Suspend), other).expect("uses the reserve");
    assert!(has_room(&plane, REQUEST_KEPT_MS), "only a request with a key prunes expired outcomes");
}

/// The encoding and rows match those of the first release.
#[test]
fn commands_without_an_idempotency_key_keep_their_encoding() {
    let operation = Operation::SetSetting { key: "lease".to_owned(), value: None, before: None };
    let command = Command::new("a", Millis(5), operation);
    assert_eq!(command.encode(), b"\x84\x01\x61a\x05\x82\x06\x81\x65lease");
    assert_eq!(command.features().count(), 0);
    let mut plane = TestControlPlane::new();
    plane.run(create_device("default", "d1", &[])).expect("creates");
    assert!(plane.store.rows().all(|(key, _)| !key.starts_with(b"rq") && !key.starts_with(b"nr")));
    let again = Command { idempotency: Some(REQUEST), ..command };
    assert!(again.features().eq([Feature::Access]));
}
