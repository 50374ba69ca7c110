//! The desired replica membership.

use revoq_credentials::*;
use revoq_state::*;

use crate::support::*;

fn seat(number: u64) -> Seat {
    Seat { name: name(&format!("replica-{number}")), address: format!("127.0.0.1:{}", 6999 + number) }
}

fn resize(plane: &mut TestControlPlane, numbers: &[u64]) -> Result<Outcome, Refusal> {
    plane.run(Operation::Resize { replicas: numbers.iter().map(|number| seat(*number)).collect() })
}

/// Joins a replica with a new single-use token.
fn join(plane: &mut TestControlPlane, number: u64) {
    let hash = [u8::try_from(number).expect("a small number"); 32];
    let token = JoinToken { hash, kind: NodeKind::Replica, uses_left: Some(1), expires: START.plus(DAY) };
    plane.run(Operation::CreateJoinToken { token }).expect("creates the token");
    let Seat { name, address } = seat(number);
    let node =
        NewNode { name, kind: NodeKind::Replica, address: Some(address), fingerprint: Fingerprint(hash) };
    plane.run(Operation::JoinNode { token: hash, node }).expect("joins");
}

fn desired_replicas(plane: &TestControlPlane) -> Vec<Seat> {
    query::desired_replicas(&plane.store).expect("reads")
}

#[test]
fn resize_and_join_update_the_desired_replicas() {
    let mut plane = TestControlPlane::new();
    assert_eq!(desired_replicas(&plane), []);
    resize(&mut plane, &[1, 2]).expect("adds a replica");
    assert_eq!(desired_replicas(&plane), [seat(1), seat(2)]);
    assert!(query::features(&plane.store).expect("reads").contains(&"resize".to_owned()));
    assert_eq!(resize(&mut plane, &[1, 2]).expect("changes nothing").unchanged, 1);
    [2, 3].into_iter().for_each(|number| join(&mut plane, number));
    assert_eq!(desired_replicas(&plane), [seat(1), seat(2), seat(3)], "joining adds a desired replica");

    resize(&mut plane, &[2]).expect("drops the other replicas");
    let node_count = query::nodes(&plane.store).expect("reads").len();
    assert_eq!(
        (node_count, plane.last_entry().after),
        (3, "replica-2".to_owned()),
        "nodes are removed later"
    );
}

#[test]
fn an_invalid_resize_changes_nothing() {
    let mut plane = TestControlPlane::new();
    let moved = Seat { address: "elsewhere:9440".to_owned(), ..seat(1) };
    let twice = Seat { address: seat(1).address, ..seat(2) };
    for (wanted, expected) in [
        (vec![], "name 1 to 31 replicas"),
        (vec![seat(2), seat(3)], "has none of these replicas"),
        (vec![moved], "is reached at 127.0.0.1:7000"),
        (vec![seat(1), seat(1)], "its own name and address"),
        (vec![seat(1), twice], "its own name and address"),
        (vec![seat(1), Seat { address: String::new(), ..seat(2) }], "address"),
    ] {
        let refusal = plane.run(Operation::Resize { replicas: wanted }).expect_err(expected).to_string();
        assert!(refusal.contains(expected), "{refusal}");
        assert_eq!(desired_replicas(&plane), []);
    }
}
