//! After the lost cluster's audit log is replayed, a cluster that was restored from a backup denies the same
//! credentials as the lost cluster.

use revoq_credentials::records::AuditHead;
use revoq_credentials::*;
use revoq_state::recovery::replay::{action_for, missing_device};
use revoq_state::*;

use crate::renewal::migrate;
use crate::support::*;

/// Higher than any revision that the lost cluster can have reached.
const REVISION: u64 = 1_000_000_000;

/// Restores a cluster from a backup of `backup` at its latest revision.
pub(crate) fn restore(backup: &TestControlPlane) -> TestControlPlane {
    let store = backup.store.clone();
    let revision = backup.revision.max(Revision(REVISION));
    let view = snapshot_view(&store, revision);
    let mut plane =
        TestControlPlane { store, view, revision, time: backup.time, event: None, affected: Vec::new() };
    let node = Node {
        id: NodeId(0),
        name: name("replica-1"),
        kind: NodeKind::Replica,
        address: Some("127.0.0.1:7000".to_owned()),
        fingerprint: Fingerprint([9; 32]),
        joined: backup.time,
        revision: None,
    };
    let replicas = Vec::new();
    let ticket_keys = SealedTicketKeys(vec![4]);
    let revision = backup.revision;
    let time = backup.time;
    plane
        .run(Operation::Restore { node, replicas, ticket_keys, revision, time, archive: None })
        .expect("restores");
    plane
}

/// Replays the changes of `lost` since the backup, and returns the subjects that need manual action.
pub(crate) fn replay(restored: &mut TestControlPlane, lost: &TestControlPlane) -> Vec<String> {
    let from = query::restored(&restored.store).expect("reads").expect("replay is pending").replayed;
    let mut left = Vec::new();
    for entry in query::audit(&lost.store, from.number, 1_000).expect("reads") {
        if let Some(create) = missing_device(&restored.store, &entry).expect("reads") {
            restored.run(create).expect("creates the device");
        }
        let redo = action_for(&entry).expect("the entry is intact");
        let is_refused = redo.operation.is_some_and(|operation| restored.run(operation).is_err());
        if redo.is_lost || is_refused {
            left.push(entry.subject);
        }
    }
    left
}

pub(crate) fn copy(plane: &TestControlPlane) -> TestControlPlane {
    TestControlPlane {
        store: plane.store.clone(),
        view: snapshot_view(&plane.store, plane.revision),
        revision: plane.revision,
        time: plane.time,
        event: None,
        affected: Vec::new(),
    }
}

#[test]
fn fencing_a_node_of_the_lost_cluster_needs_no_manual_action() {
    let mut lost = TestControlPlane::new();
    let backup = copy(&lost);
    let token = crate::apply_admin::token(1, NodeKind::Broker, None);
    lost.run(Operation::CreateJoinToken { token }).expect("creates the token");
    let join = crate::apply_admin::join(1, "b1", NodeKind::Broker, 11);
    let node = lost.run(join).expect("joins").node.expect("has an id");
    for step in [NodeFenceStep::Begin, NodeFenceStep::Reverse, NodeFenceStep::DeclareDead("admin".to_owned())]
    {
        lost.run(Operation::FenceNode { node, step }).expect("applies the step");
    }
    assert_eq!(replay(&mut restore(&backup), &lost), Vec::<String>::new());
}

#[test]
fn bulk_batches_are_atomic_and_replayed_entry_by_entry() {
    let mut lost = TestControlPlane::new();
    lost.run_unchecked(Operation::Repair {}).expect("enables audit records");
    let backup = copy(&lost);
    let batch = |operations: &[Operation]| Operation::Batch {
        part_of: None,
        tenant: name("default"),
        operations: operations.to_vec(),
    };
    let revoke = |of| change_state(device(of), REVOKE);
    let new = [("a", 1), ("b", 2), ("c", 3)]
        .map(|(of, number)| certificate("default", of, number, None, lost.time));
    lost.run(batch(&new.clone().map(|new| Operation::AddCertificate { certificate: Box::new(new) })))
        .expect("adds");
    lost.run(batch(&[revoke("c"), revoke("absent")])).expect_err("one refusal refuses all");
    let tenant = name("default");
    let reason = RevocationReason::Unspecified;
    let serial =
        RevokedSerial { tenant, issuer: vec![0x30, 0], serial: name("0x77"), issuer_key: Vec::new(), reason };
    let unseen = Operation::RevokeUnseenSerial { serial, comment: String::new() };
    let revocations = batch(&[revoke("a"), revoke("a"), unseen, revoke("b")]);
    assert_eq!(lost.run(revocations.clone()).map(|done| (done.changed, done.unchanged)), Ok((3, 1)));

    let mut restored = restore(&backup);
    assert_eq!(replay(&mut restored, &lost), Vec::<String>::new());
    assert_eq!(new.map(|new| restored.verdict(&new) == AdmissionVerdict::Allow), [false, false, true]);
    assert_eq!(restored.run(revocations).map(|done| done.unchanged), Ok(4));
}

#[test]
fn replay_restores_the_denials_made_after_the_backup() {
    let mut lost = TestControlPlane::new();
    let old: Vec<_> =
        ["kept", "revoked", "suspended", "back", "deleted"].into_iter().zip(1..).collect::<Vec<_>>();
    let mut certificates: Vec<_> =
        old.iter().map(|(device, number)| lost.add(device, *number, Some("ca"))).collect();
    let backup = copy(&lost);

    lost.time = lost.time.plus(DAY);
    lost.transition(device("revoked"), Transition::Revoke(RevocationReason::KeyCompromise)).expect("revokes");
    lost.transition(device("suspended"), Transition::Suspend).expect("suspends");
    lost.transition(device("back"), Transition::Suspend).expect("suspends");
    lost.transition(device("back"), Transition::Reactivate).expect("reactivates");
    lost.transition(device("deleted"), Transition::Delete).expect("deletes");
    // Devices and certificates that are not in the backup.
    let labels = Labels::from([(name("line"), name("3"))]);
    let labelled = Operation::CreateDevice { tenant: name("default"), name: name("labelled pump"), labels };
    lost.run(labelled).expect("creates");
    for (device, number) in [("new", 11), ("new and revoked", 12), ("labelled pump", 13), ("one", 14)] {
        certificates.push(lost.add(device, number, Some("ca")));
    }
    certificates.push(lost.add("registered", 15, None));
    lost.transition(device("new and revoked"), Transition::Revoke(RevocationReason::Unspecified))
        .expect("revokes");
    let label = Selector::Label { tenant: name("default"), key: name("line"), value: name("3") };
    lost.transition(label, Transition::Suspend).expect("suspends");
    for number in [8, 9] {
        let reason = Transition::Revoke(RevocationReason::Superseded);
        lost.transition(Selector::Fingerprint(certificates[number].fingerprint), reason).expect("revokes");
    }

    let mut restored = restore(&backup);
    assert_eq!(restored.verdict(&certificates[1]), AdmissionVerdict::Allow, "revoked after the backup");
    assert_eq!(replay(&mut restored, &lost), Vec::<String>::new());
    for certificate in &certificates {
        assert_eq!(restored.verdict(certificate), lost.verdict(certificate), "{}", certificate.device);
    }
    let issued_before = Selector::IssuedBefore { tenant: name("default"), authority: None, time: lost.time };
    assert_eq!(
        lost.transition(issued_before.clone(), Transition::Delete).expect("deletes").changed,
        restored.transition(issued_before, Transition::Delete).expect("deletes").changed
    );
}

#[test]
fn changes_that_cannot_be_replayed_are_reported() {
    let mut lost = TestControlPlane::new();
    let backup = copy(&lost);
    lost.run(create_authority("default", "other")).expect("creates");
    lost.run(Operation::AddAdministrator { administrator: administrator("eve", Role::Operator, 7) })
        .expect("adds");
    lost.run(Operation::RemoveAdministrator { name: name("eve") }).expect("removes");
    lost.run(set_setting("lease", Some("3s"))).expect("sets");
    let mut restored = restore(&backup);
    assert_eq!(replay(&mut restored, &lost), ["authority default/other"]);
    assert_eq!(query::administrators(&restored.store).expect("reads").len(), 1);
    assert_eq!(query::settings(&restored.store).expect("reads").lease.as_secs(), 3);
}

#[test]
fn a_restore_is_pending_until_replay_is_marked_complete() {
    let mut plane = restore(&TestControlPlane::new());
    let nodes = query::nodes(&plane.store).expect("reads");
    assert_eq!(nodes.len(), 1, "the lost replica is gone");
    assert!(nodes[0].id.0 > 1_000, "the lost cluster may have assigned lower ids");
    let until = AuditHead { number: 99, hash: [7; 32] };
    plane
        .run_unchecked(Operation::NoteReplay { until, is_complete: false, progress: None })
        .expect("records the progress");
    assert_eq!(query::restored(&plane.store).expect("reads").expect("is pending").replayed, until);
    plane.run(Operation::NoteReplay { until, is_complete: true, progress: None }).expect("completes");
    assert_eq!(query::restored(&plane.store).expect("reads"), None);
    plane
        .run(Operation::NoteReplay { until, is_complete: true, progress: None })
        .expect_err("no replay is pending");
}

#[test]
fn timestamps_round_trip_through_text() {
    for time in [0, 951_782_400_000, 1_709_164_799_999, START.0, 253_402_300_799_999] {
        assert_eq!(Millis::parse(&Millis(time).to_string()), Some(Millis(time)));
    }
    for wrong in ["", "2026", "2026-13-01T00:00:00.000Z", "2026-02-30T00:00:00.000Z", "2026-01-01T00:00:00Z"]
    {
        assert_eq!(Millis::parse(wrong), None, "{wrong}");
    }
}

#[test]
fn marks_that_are_written_ahead_give_the_same_restored_rows() {
    let mut plane = TestControlPlane::new();
    plane.run_unchecked(Operation::Repair {}).expect("repairs");
    migrate(&mut plane);
    plane.add("d1", 1, Some("ca"));
    plane.add("d2", 2, Some("ca"));
    let direct = restore(&plane);
    let mut marker = recovery::GapMarker::new(&plane.store, Revision(REVISION), plane.time).expect("reads");
    while let Some(writes) = marker.next_writes(&plane.store).expect("reads") {
        plane.store.commit(&writes);
    }
    let prepared = restore(&plane);
    assert!(prepared.store.rows().eq(direct.store.rows()));
    assert_eq!(prepared.changes().len() + 2, direct.changes().len());
}
