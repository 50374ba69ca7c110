//! Denials that must outlast a missing issuer or key, an upgrade and a restore.

use super::*;
use crate::replay::{copy, restore};
use crate::undo;

fn remove(secret: &[u8]) -> JwtStep {
    JwtStep::RemoveKey { thumbprint: secret_key(secret).thumbprint() }
}

fn fetched(id: &str, secret: &[u8]) -> JwtStep {
    JwtStep::Fetched { keys: vec![JwtKey { id: Some(id.to_owned()), ..secret_key(secret) }], expected: None }
}

fn history(plane: &TestControlPlane) -> JwtKeyHistory {
    query::jwt::key_history(&plane.store, &TenantName::default(), "provider").expect("reads")
}

fn delete_pump(plane: &mut TestControlPlane) {
    plane.add("pump", 1, Some("ca"));
    for transition in [REVOKE, Transition::Delete] {
        assert_eq!(plane.transition(device("pump"), transition).expect("applies").changed, 1);
    }
    plane.time = START.plus(60_000);
}

#[track_caller]
fn assert_cutoff(plane: &TestControlPlane) {
    for (issued, expected) in [(None, "deleted"), (Some(NOW + 10), "deleted"), (Some(NOW + 11), "OK")] {
        assert_result(plane, &token(&json!({"iat": issued})), expected);
        assert_result(plane, &token(&json!({"iat": issued, "nbf": NOW + 30})), expected);
    }
}

/// Restores `backup` a day later, and replays the log of `lost`.
fn recover(backup: &TestControlPlane, lost: &TestControlPlane) -> TestControlPlane {
    let mut plane = migrated(restore(backup));
    plane.time = lost.time.plus(DAY);
    let until = query::restored(&plane.store).expect("reads").expect("restored").replayed;
    for entry in query::audit(&lost.store, until.number, 1_000).expect("reads") {
        let Some(operation) = replay::action_for(&entry).expect("intact").operation else {
            continue;
        };
        let original_time =
            matches!(operation, Operation::Transition { .. }).then(|| replay::original_time(&entry));
        plane
            .run_command(&Command { original_time, ..Command::new("alice", plane.time, operation) })
            .expect("replays");
    }
    plane.run(Operation::NoteReplay { until, is_complete: true, progress: None }).expect("finishes");
    plane
}

#[test]
fn a_device_that_was_deleted_before_the_first_issuer_stays_deleted() {
    for mut plane in [TestControlPlane::new(), migrated(TestControlPlane::new())] {
        delete_pump(&mut plane);
        let mut plane = migrated(plane);
        run(&mut plane, create()).expect("creates");
        for issued in [None, Some(NOW - 1), Some(NOW + 70)] {
            assert_result(&plane, &token(&json!({"iat": issued})), "does not exist");
        }
        run(&mut plane, JwtStep::FirstUse { device: name("pump") }).expect_err("the device was deleted");
        plane.run(create_device("default", "pump", &[])).expect("creates");
        assert_cutoff(&plane);
    }
}

#[test]
fn the_upgrade_cuts_a_deleted_device_that_its_old_jwt_brought_back() {
    let mut plane = TestControlPlane::new();
    delete_pump(&mut plane);
    assert!(plane.store.rows().all(|(key, _)| !key.starts_with(b"j")), "0.3.0 writes no such row");
    run(&mut plane, create()).expect("creates");
    run(&mut plane, JwtStep::FirstUse { device: name("pump") }).expect("creates the device");
    let old = session(&plane, &token(&json!({"iat": NOW})));
    let mut plane = migrated(plane);
    assert_ne!(plane.view.verdict(&old, plane.time), AdmissionVerdict::Allow);
    assert!(!plane.view.ends_session(&old));
    assert_cutoff(&plane);
    let new = session(&plane, &token(&json!({"iat": NOW + 11})));
    plane.transition(device("pump"), REVOKE).expect("revokes");
    assert!(plane.view.ends_session(&new));
}

#[test]
fn an_undo_reaches_the_jwts_of_an_earlier_or_later_issuer() {
    let label = Selector::Label { tenant: TenantName::default(), key: name("site"), value: name("north") };
    for steps_before_issuer in 0..3 {
        let mut plane = TestControlPlane::new();
        undo::use_format_7(&mut plane);
        plane.run(create_device("default", "pump", &[("site", "north")])).expect("creates");
        plane.add("pump", 1, Some("ca"));
        let mut revision = Revision(0);
        for step in 0..3 {
            if step == steps_before_issuer {
                run(&mut plane, create()).expect("creates");
            }
            if step >= steps_before_issuer {
                assert_result(
                    &plane,
                    &token(&json!({"iat": NOW})),
                    if step == 1 { "suspended" } else { "OK" },
                );
            }
            match step {
                0 => revision = undo::suspend(&mut plane, label.clone()),
                _ => _ = undo::undo(&mut plane, revision),
            }
        }
    }
}

#[test]
fn a_label_reaches_the_jwts_of_a_later_issuer() {
    use Transition::{Delete, Reactivate, Suspend};
    let label = Selector::Label { tenant: TenantName::default(), key: name("site"), value: name("north") };
    for (before, after, expected) in [
        (vec![Suspend], None, "suspended"),
        (vec![Suspend, Reactivate], None, "OK"),
        (vec![Suspend], Some(Reactivate), "OK"),
        (vec![REVOKE], Some(Reactivate), "revoked"),
        (vec![Delete], None, "deleted"),
    ] {
        let mut plane = migrated(TestControlPlane::new());
        plane.run(create_device("default", "pump", &[("site", "north")])).expect("creates");
        plane.add("pump", 1, Some("ca"));
        for transition in before {
            assert_eq!(plane.transition(label.clone(), transition).expect("applies").changed, 1);
        }
        run(&mut plane, create()).expect("creates");
        if let Some(transition) = after {
            plane.transition(label.clone(), transition).expect("applies");
        }
        assert_result(&plane, &token(&json!({"iat": NOW})), expected);
    }
}

#[test]
fn a_dropped_key_can_be_removed() {
    for mut plane in [plane(), migrated(plane())] {
        run(&mut plane, fetched("old", SECRET)).expect("fetches");
        run(&mut plane, fetched("new", b"other")).expect("fetches");
        let mut plane = migrated(plane);
        assert_eq!(history(&plane).with_id("old"), [secret_key(SECRET).thumbprint()]);
        assert!(plane.store.rows().all(|(key, _)| !key.starts_with(b"jm")));
        run(&mut plane, remove(SECRET)).expect("removes");
        run(&mut plane, fetched("renamed", SECRET)).expect("fetches");
        assert_result(&plane, &token(&json!({})), "key is unknown");
    }
}

#[test]
fn the_history_forgets_old_ids_but_no_removal() {
    let mut plane = migrated(plane());
    run(&mut plane, remove(SECRET)).expect("removes");
    let key = |id: usize| JwtKey { id: Some(id.to_string()), ..secret_key(&id.to_be_bytes()) };
    for keys in (0..=JWT_KNOWN_KEYS_MAX).map(key).collect::<Vec<_>>().chunks(JWT_KEYS_MAX) {
        run(&mut plane, set_keys(keys.to_vec())).expect("sets");
    }
    assert_eq!(["0", "1"].map(|id| history(&plane).with_id(id).len()), [0, 1]);
    run(&mut plane, change(Transition::Delete)).expect("deletes");
    run(&mut plane, create()).expect_err("the key was removed");
}

#[test]
fn a_removal_outlives_its_issuer() {
    let other = JwtIssuerConfig { issuer: "other".to_owned(), ..config() };
    let again = JwtStep::Create { config: other, keys: vec![secret_key(SECRET)] };
    for mut plane in [plane(), migrated(plane())] {
        for step in [remove(SECRET), change(Transition::Delete), again.clone(), configure(config())] {
            run(&mut plane, step).expect("applies");
        }
        assert_result(&migrated(plane), &token(&json!({})), "key is unknown");
    }
}

#[test]
fn a_replayed_deletion_keeps_its_time_through_further_restores() {
    let backup = migrated(plane());
    let mut plane = copy(&backup);
    plane.run(create_device("default", "pump", &[])).expect("creates");
    plane.transition(device("pump"), Transition::Delete).expect("deletes");
    plane.run(create_device("default", "pump", &[])).expect("creates");
    for _ in 0..2 {
        plane = recover(&backup, &plane);
        assert_cutoff(&plane);
    }
}

#[test]
fn a_replay_keeps_the_denials_of_an_issuer_whose_secret_is_lost() {
    for (steps, expected) in [
        (vec![remove(SECRET)], "key is unknown"),
        (vec![remove(SECRET), change(Transition::Delete), create()], "key is unknown"),
        (vec![revoke("1")], "revoked"),
        (vec![change(Transition::Suspend)], "suspended"),
    ] {
        let mut lost = plane();
        for step in steps {
            run(&mut lost, step).expect("applies");
        }
        let mut plane = recover(&TestControlPlane::new(), &lost);
        let is_refused = run(&mut plane, set_keys(vec![secret_key(SECRET)])).is_err();
        assert_eq!(is_refused, expected == "key is unknown");
        assert_result(&plane, &token(&json!({})), expected);
    }
}

/// The provider could sign the same bytes for the new device, so the deletion alone cannot exclude this JWT.
#[test]
fn a_postdated_jwt_stays_denied_by_its_id_or_key_when_its_device_is_recreated() {
    let postdated = token(&json!({"iat": NOW + 11}));
    for (step, cause) in [(revoke("1"), "revoked"), (remove(SECRET), "key")] {
        let mut plane = migrated(plane());
        plane.run(create_device("default", "pump", &[])).expect("creates");
        assert_result(&plane, &postdated, "not valid yet");
        run(&mut plane, step).expect("denies");
        plane.transition(device("pump"), Transition::Delete).expect("deletes");
        plane.time = START.plus(60_000);
        plane.run(create_device("default", "pump", &[])).expect("creates");
        assert_result(&plane, &postdated, cause);
    }
}
