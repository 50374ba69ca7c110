//! The cost of finding the certificates below a denied CA. The model of admission checks that none is missed.

use std::cell::Cell;

use revoq_credentials::*;
use revoq_rows::{ReadError, Reader, Rows};
use revoq_state::query::dependents;

use crate::renewal::{renew_and_connect, start};
use crate::support::*;

struct CountingReader<'a>(&'a dyn Reader, Cell<usize>);

impl Reader for CountingReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.1.update(|count| count + 1);
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.0.scan(from, to, limit).inspect(|rows| self.1.update(|count| count + 1 + rows.len()))
    }
}

/// Revokes the authority `old`. Returns its dependents, and the number of row accesses that found them.
fn revoke_old(plane: &mut TestControlPlane) -> (Vec<Fingerprint>, usize) {
    plane.transition(authority_selector("old"), REVOKE).expect("revokes");
    let reader = CountingReader(&plane.store, Cell::new(0));
    let changes = plane.changes();
    let tenant = dependents::tenant(&changes[0]).expect("the change ends sessions");
    let found = dependents::certificates(&reader, tenant, changes).expect("reads");
    (found.expect("the indexes are complete"), reader.1.get())
}

#[test]
fn the_dependents_of_an_authority_cost_the_same_in_any_fleet() {
    let [alone, among_others] = [2, 200].map(|end| {
        let (mut plane, _) = start();
        plane.run(create_authority("default", "old")).expect("creates");
        let own = plane.add("pump", 1, Some("old"));
        for number in 2..end {
            plane.add(&format!("other-{number}"), number, Some("ca"));
        }
        let (found, accesses) = revoke_old(&mut plane);
        assert_eq!(found, [own.fingerprint]);
        accesses
    });
    assert_eq!(alone, among_others);
}

#[test]
fn the_dependents_of_an_authority_include_successors_from_other_authorities() {
    let (mut plane, _) = start();
    plane.run(create_authority("default", "old")).expect("creates");
    let first = plane.add("pump", 1, Some("old"));
    plane.time = plane.time.plus(DAY);
    let second = renew_and_connect(&mut plane, &first);
    assert!(revoke_old(&mut plane).0.contains(&second.fingerprint));
}
