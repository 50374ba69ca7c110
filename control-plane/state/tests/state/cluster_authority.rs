//! The steps of a renewal of the cluster authority, interleaved with other commands.

use revoq_credentials::*;
use revoq_state::cluster::authority::{AuthorityStep, PreviousAuthority, RenewedAuthority};
use revoq_state::cluster::key_rotation::{KeyRotationStep, SealingKeyId};
use revoq_state::*;

use crate::apply_admin::{join, token};
use crate::support::*;

/// Returns whether the step changed anything.
fn step(plane: &mut TestControlPlane, step: AuthorityStep) -> Result<bool, Refusal> {
    plane.run_unchecked(Operation::ClusterAuthority(step)).map(|outcome| outcome.changed > 0)
}

fn renew(generation: u8, sealed_with: SealingKeyId) -> AuthorityStep {
    let cluster =
        Cluster { name: "plant".into(), authority_der: vec![generation], sealed_authority_key: vec![4] };
    let [root, issuing, sealed_issuing_key, sealed_cross_signing_key] = [1, 5, 6, 7].map(|byte| vec![byte]);
    let previous = PreviousAuthority { root, issuing, sealed_issuing_key, sealed_cross_signing_key };
    AuthorityStep::Renew(
        RenewedAuthority { generation: generation.into(), cluster, sealed_with, previous }.into(),
    )
}

#[test]
fn late_and_repeated_steps_change_nothing() {
    let plane = &mut TestControlPlane::new();
    let key = SealingKeyId::FIRST;
    let node = query::nodes(&plane.store).expect("reads")[0].id;
    let retire = |generation| AuthorityStep::Retire { generation, force: true };
    for number in [2, 3] {
        let generation = u32::from(number);
        assert_eq!(step(plane, renew(number, key)), Ok(true));
        assert_eq!(step(plane, renew(number + 1, key)), Ok(false));
        step(plane, AuthorityStep::Confirm { node, generation: generation - 1 }).expect("is ignored");
        step(plane, retire(generation)).expect_err("the replica has not confirmed");
        step(plane, AuthorityStep::Confirm { node, generation }).expect("confirms");
        assert_eq!(step(plane, retire(generation - 1)), Ok(false));
        assert_eq!(step(plane, retire(generation)), Ok(true));
        assert_eq!(step(plane, renew(number, key)), Ok(false));
    }
}

#[test]
fn a_concurrent_key_rotation_cannot_lose_the_new_issuing_key() {
    for is_renewal_first in [true, false] {
        let mut plane = TestControlPlane::new();
        let begun =
            plane.run_unchecked(Operation::RotateKey { step: KeyRotationStep::Begin }).expect("begins");
        let ticket_keys = SealedTicketKeys(SealingKeyId(begun.revision.0).label(vec![1]));
        let mut operations = [
            Operation::RotateKey {
                step: KeyRotationStep::Activate { ticket_keys, cluster_authority: vec![9] },
            },
            Operation::ClusterAuthority(renew(2, SealingKeyId::FIRST)),
        ];
        operations.rotate_left(is_renewal_first.into());
        assert_eq!(operations.map(|operation| plane.run_unchecked(operation).is_ok()), [true, false]);
    }
}

#[test]
fn at_most_three_certificates_identify_a_broker_node() {
    let plane = &mut TestControlPlane::new();
    plane.run(Operation::CreateJoinToken { token: token(7, NodeKind::Broker, None) }).expect("creates");
    let node = plane.run(join(7, "broker", NodeKind::Broker, 70)).expect("joins").node.expect("an id");
    let known = |plane: &TestControlPlane| -> Vec<u8> {
        let holder =
            |byte| query::node_by_fingerprint(&plane.store, &Fingerprint([byte; 32])).expect("reads");
        (70..80).filter(|byte| holder(*byte).is_some()).collect()
    };
    for pair in [[70, 71], [70, 72], [72, 73], [73, 74]] {
        let [current, renewed] = pair.map(|byte| Fingerprint([byte; 32]));
        step(plane, AuthorityStep::RenewBroker { node, current, renewed, not_after: START }).expect("renews");
    }
    assert_eq!(known(plane), [70, 73, 74]);
    plane.run_unchecked(Operation::RemoveNode { node }).expect("removes");
    assert!(known(plane).is_empty());
}
