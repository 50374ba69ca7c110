//! The steps of a key rotation, interleaved with other commands.

use revoq_credentials::*;
use revoq_state::authorities::{AuthorityRequest, SubordinateOperation};
use revoq_state::cluster::key_rotation::{KeyRotationStep, SealedValue, SealingKeyId};
use revoq_state::*;

use crate::epochs::migrated;
use crate::support::*;

fn step(plane: &mut TestControlPlane, step: KeyRotationStep) -> Result<Outcome, Refusal> {
    plane.run_unchecked(Operation::RotateKey { step })
}

fn begin(plane: &mut TestControlPlane) -> SealingKeyId {
    SealingKeyId(step(plane, KeyRotationStep::Begin).expect("begins").revision.0)
}

fn activate(plane: &mut TestControlPlane, key: SealingKeyId) -> Result<Outcome, Refusal> {
    let ticket_keys = SealedTicketKeys(key.label(vec![1]));
    plane.run(Operation::RotateKey {
        step: KeyRotationStep::Activate { ticket_keys, cluster_authority: vec![9] },
    })
}

/// One of each command that stores sealed bytes.
fn sealed_with(key: SealingKeyId) -> [Operation; 3] {
    let sealed = || key.label(vec![1]);
    let request = AuthorityRequest {
        tenant: TenantName::default(),
        name: name("requested"),
        csr: vec![1],
        spki: vec![1],
        sealed_key: sealed(),
        created: START,
    };
    let authority = Authority { sealed_key: Some(sealed()), ..authority("default", "second") };
    [
        Operation::CreateAuthority { authority },
        Operation::Subordinate(SubordinateOperation::Request(request)),
        Operation::RotateTicketKeys { keys: SealedTicketKeys(sealed()), replaces: None },
    ]
}

#[test]
fn only_one_of_two_concurrent_rotations_succeeds() {
    let mut plane = TestControlPlane::new();
    let first = begin(&mut plane);
    let second = begin(&mut plane);
    activate(&mut plane, first).expect_err("abandoned");
    activate(&mut plane, second).expect("pending");
    step(&mut plane, KeyRotationStep::Finish(first)).expect("has no effect");
    step(&mut plane, KeyRotationStep::Begin).expect_err("the previous key is still needed");
    let keys = query::sealing_keys(&plane.store).expect("reads");
    let applied = plane.revision.0;
    let ids = [SealingKeyId::FIRST, first, second, SealingKeyId(applied + 1)];
    assert_eq!(ids.map(|id| keys.is_obsolete(id, applied)), [false, true, false, false]);
}

#[test]
fn bytes_sealed_with_the_previous_key_are_refused() {
    let mut plane = TestControlPlane::new();
    let key = begin(&mut plane);
    activate(&mut plane, key).expect("pending");
    for (late, repeated) in sealed_with(SealingKeyId::FIRST).into_iter().zip(sealed_with(key)) {
        assert!(plane.run(late).expect_err("the previous key").to_string().contains("repeat the request"));
        plane.run(repeated).expect("the current key");
    }
}

#[test]
fn resealing_covers_every_table_and_restores_no_deleted_key() {
    let mut plane = TestControlPlane::new();
    let key = begin(&mut plane);
    for operation in sealed_with(SealingKeyId::FIRST) {
        plane.run(operation).expect("still the current key");
    }
    activate(&mut plane, key).expect("pending");
    let values = plan::values_to_reseal(&plane.store).expect("reads");
    assert_eq!(values.len(), 3);
    plane.transition(authority_selector("ca"), Transition::Delete).expect("deletes");
    let resealed = |value: SealedValue| (value, key.label(vec![5]).into());
    step(&mut plane, KeyRotationStep::Reseal(values.into_iter().map(resealed).collect())).expect("reseals");
    assert_eq!(plan::values_to_reseal(&plane.store).expect("reads"), []);
    let deleted = query::authority(&plane.store, &TenantName::default(), &name("ca")).expect("reads");
    assert_eq!(deleted.and_then(|authority| authority.sealed_key), None);
}

#[test]
fn a_periodic_rotation_cannot_bring_back_discarded_ticket_keys() {
    let mut plane = migrated();
    for (new, read, expected) in [(4, None, 4), (5, Some(3), 4), (6, Some(4), 6)] {
        let keys = SealedTicketKeys(vec![new]);
        let replaces = read.map(|read| Fingerprint::of(&[read]));
        plane.run_unchecked(Operation::RotateTicketKeys { keys, replaces }).expect("applies");
        assert_eq!(query::ticket_keys(&plane.store).expect("reads"), Some(SealedTicketKeys(vec![expected])));
    }
}
