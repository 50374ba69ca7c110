//! A recovery begins an epoch, and takes back the denials of the history that it lost.

use revoq_credentials::records::node_fence;
use revoq_credentials::*;
use revoq_state::recovery::replay;
use revoq_state::recovery::reports::ChangesSinceRecovery;
use revoq_state::recovery::{RecoveryStep, epoch, reports};
use revoq_state::*;

use crate::replay::{copy, restore};
use crate::support::*;
use crate::{passwords, tokens};

pub(crate) fn migrated() -> TestControlPlane {
    let mut plane = TestControlPlane::new();
    for operation in [Operation::Repair {}, Operation::MigrateToFormat4 { has_unknown_brokers: false }] {
        plane.run_unchecked(operation).expect("migrates");
    }
    plane
}

pub(crate) fn force(survivor: &mut TestControlPlane) {
    let kept = survivor.revision;
    survivor.time = survivor.time.plus(60_000);
    survivor.revision.0 = epoch::first_revision(&survivor.store, kept, survivor.time).expect("reads").0 - 1;
    survivor.run(RecoveryStep::Force { kept }.into()).expect("recovers");
}

pub(crate) fn confirm_time(plane: &mut TestControlPlane) {
    plane.run_unchecked(RecoveryStep::ConfirmTime.into()).expect("confirms");
}

pub(crate) fn report(survivor: &mut TestControlPlane, view: &View, later: &ChangesSinceRecovery) {
    let tenants = reports::kept_tenants(&survivor.store).expect("reads");
    for denial in view.denials(&tenants) {
        for step in 0.. {
            let Some(operation) = later.repeat(&survivor.store, &denial).expect("reads") else {
                break;
            };
            assert!(step < reports::STEPS_PER_DENIAL_MAX, "{denial:?}");
            survivor.run(operation).expect("repeats the denial");
        }
    }
}

#[test]
fn each_recovery_from_the_same_state_starts_higher() {
    // The last two states are from a recovered cluster, whose clock was correct or a year ahead.
    for last in [100, START.0 * epoch::INDEXES_PER_MS, START.plus(365 * DAY).0 * epoch::INDEXES_PER_MS] {
        let [first, second] = [1_000, 2_000].map(|ms| epoch::first_index(last, START, START.plus(ms)));
        assert!(first > last + 50_000 && second > first + 50_000, "{last}, {first}, {second}");
        assert!(epoch::first_index(last, START, Millis(0)) > last + 50_000, "the clock was reset");
    }
}

#[test]
fn lost_revisions_stay_lost_through_later_recoveries() {
    let mut plane = migrated();
    let kept = plane.revision;
    force(&mut plane);
    let first = plane.revision;
    let lost_log = epoch::current(&plane.store).expect("reads").expect("began").lost_log;
    force(&mut plane);
    let is_lost = |revision| epoch::lost_by(&plane.store, Revision(revision)).expect("reads").is_some();
    assert_eq!([kept.0, kept.0 + 1, first.0, first.0 + 1].map(is_lost), [false, true, false, true]);
    assert!(epoch::is_earlier(&plane.store, first).expect("reads"));
    assert_eq!(epoch::current(&plane.store).expect("reads").expect("began").lost_log, lost_log);
}

#[test]
fn every_denial_in_a_view_is_repeated() {
    let mut before = migrated();
    before.run(create_authority("default", "plant")).expect("creates");
    let pump = before.add("pump", 1, Some("plant"));
    for selector in [
        Selector::Id(pump.id),
        device("pump"),
        authority_selector("plant"),
        Selector::Tenant(name("default")),
    ] {
        for transition in [Transition::Suspend, REVOKE, Transition::Delete] {
            let mut lost = copy(&before);
            let mut survivor = copy(&before);
            // The default tenant cannot be deleted.
            _ = lost.transition(selector.clone(), transition);
            force(&mut survivor);
            report(&mut survivor, &lost.view, &ChangesSinceRecovery::default());
            assert_eq!(survivor.verdict(&pump), lost.verdict(&pump), "{transition} {selector}");
            assert_eq!(survivor.state(&pump), lost.state(&pump), "{transition} {selector}");
        }
    }
}

#[test]
fn a_replaced_password_and_a_certificate_without_a_row_stay_denied() {
    let mut lost = migrated();
    lost.run(passwords::set("user", "pump", 1)).expect("sets");
    let mut survivor = copy(&lost);
    lost.run(passwords::set("user", "pump", 2)).expect("replaces");
    let leaf = lost.add("valve", 1, None);
    lost.transition(Selector::Id(leaf.id), REVOKE).expect("revokes");
    force(&mut survivor);
    report(&mut survivor, &lost.view, &ChangesSinceRecovery::default());
    assert_eq!(query::password(&survivor.store, &name("default"), &name("user")).expect("reads"), None);
    assert_eq!(survivor.verdict(&leaf), lost.verdict(&leaf));
    survivor.add("valve", 1, None);
    assert_eq!(survivor.state(&leaf), State::Revoked);
}

#[test]
fn a_late_report_does_not_undo_a_reactivation() {
    let mut lost = migrated();
    let [pump, valve] = [lost.add("pump", 1, None), lost.add("valve", 2, None)];
    for name in ["pump", "valve"] {
        lost.transition(device(name), Transition::Suspend).expect("suspends");
    }
    let mut survivor = copy(&lost);
    let mut later = ChangesSinceRecovery::default();
    lost.transition(device("valve"), REVOKE).expect("revokes");
    force(&mut survivor);
    for name in ["pump", "valve"] {
        survivor.transition(device(name), Transition::Reactivate).expect("reactivates");
        later.record(survivor.event.as_ref().expect("an event"), false);
    }
    report(&mut survivor, &lost.view, &later);
    assert_eq!(survivor.verdict(&pump), AdmissionVerdict::Allow);
    assert_eq!(survivor.verdict(&valve), lost.verdict(&valve));
}

#[test]
fn a_lost_suspension_outlasts_an_unrelated_one() {
    for (is_of_device, reports_after) in
        [(false, Transition::Suspend), (false, Transition::Reactivate), (true, Transition::Reactivate)]
    {
        let mut lost = migrated();
        let pump = lost.add("pump", 1, None);
        let mut survivor = copy(&lost);
        let mut later = ChangesSinceRecovery::default();
        let selector = if is_of_device { device("pump") } else { Selector::Id(pump.id) };
        lost.transition(selector.clone(), Transition::Suspend).expect("suspends");
        force(&mut survivor);
        for transition in [Transition::Suspend, Transition::Reactivate] {
            survivor.transition(device("pump"), transition).expect("changes");
            later.record(survivor.event.as_ref().expect("an event"), false);
            if transition == reports_after {
                report(&mut survivor, &lost.view, &later);
            }
        }
        assert_eq!(survivor.verdict(&pump), lost.verdict(&pump), "{selector}, after {reports_after}");
    }
}

#[test]
fn a_second_report_does_not_undo_the_reactivation_of_the_first() {
    let mut lost = migrated();
    let pump = lost.add("pump", 1, None);
    let mut survivor = copy(&lost);
    let mut later = ChangesSinceRecovery::default();
    lost.transition(device("pump"), Transition::Suspend).expect("suspends");
    force(&mut survivor);
    report(&mut survivor, &lost.view, &later);
    later.record(survivor.event.as_ref().expect("an event"), true);
    survivor.transition(device("pump"), Transition::Reactivate).expect("reactivates");
    later.record(survivor.event.as_ref().expect("an event"), false);
    report(&mut survivor, &lost.view, &later);
    assert_eq!(survivor.verdict(&pump), AdmissionVerdict::Allow);
}

#[test]
fn no_reactivation_lifts_a_lost_deletion() {
    let mut lost = migrated();
    let mut survivor = migrated();
    let leaf = lost.add("valve", 1, None);
    let token = lost.run(tokens::add(1, "valve", None)).expect("adds").token.expect("has an id");
    lost.transition(device("valve"), Transition::Delete).expect("deletes");
    force(&mut survivor);
    report(&mut survivor, &lost.view, &ChangesSinceRecovery::default());
    survivor.add("valve", 1, None);
    survivor.run(tokens::add(1, "valve", None)).expect("adds");
    for selector in [Selector::Id(leaf.id), Selector::Token(token)] {
        let refusal = survivor.transition(selector, Transition::Reactivate);
        assert!(matches!(refusal, Err(Refusal::Illegal { from: State::Revoked, .. })), "{refusal:?}");
    }
}

#[test]
fn replay_denies_devices_that_were_created_implicitly() {
    for create in
        [passwords::set("a/b of device c", "x of device y", 1), tokens::add(1, "x of device y", None)]
    {
        let mut lost = migrated();
        let backup = copy(&lost);
        lost.run(create).expect("creates");
        let state = |lost: &TestControlPlane| {
            let mut restored = restore(&backup);
            assert_eq!(crate::replay::replay(&mut restored, lost).len(), 1, "the secret is listed");
            let device = query::device(&restored.store, &name("default"), &name("x of device y"));
            device.expect("reads").expect("exists").status.state
        };
        assert_eq!(state(&lost), State::Active);
        lost.transition(device("x of device y"), REVOKE).expect("revokes");
        assert_eq!(state(&lost), State::Revoked);
    }
}

#[test]
fn a_superseded_authority_is_repeated_with_its_reason() {
    let mut lost = migrated();
    lost.run(create_authority("default", "plant")).expect("creates");
    let mut survivor = copy(&lost);
    lost.transition(authority_selector("plant"), Transition::Revoke(RevocationReason::Superseded))
        .expect("retires");
    force(&mut survivor);
    report(&mut survivor, &lost.view, &ChangesSinceRecovery::default());
    let plant = query::authority(&survivor.store, &name("default"), &name("plant")).expect("reads");
    assert_eq!(plant.expect("exists").status.reason, Some(RevocationReason::Superseded));
}

#[test]
fn a_saved_log_revokes_a_certificate_by_its_lost_id() {
    let mut lost = migrated();
    let mut survivor = copy(&lost);
    let leaf = lost.add("valve", 1, None);
    lost.transition(Selector::Id(leaf.id), REVOKE).expect("revokes");
    force(&mut survivor);
    let pending = epoch::current(&survivor.store).expect("reads").and_then(|epoch| epoch.lost_log);
    for entry in query::audit(&lost.store, pending.expect("is pending").replayed.number, 100).expect("reads")
    {
        let action = replay::action_for(&entry).expect("is intact");
        let action = replay::only_denial(&survivor.store, &entry, action).expect("reads");
        survivor.run_unchecked(action.operation.expect("has an operation")).expect("applies");
    }
    assert_eq!(survivor.certificate(&leaf), None, "a registration is a grant");
    assert_eq!(survivor.verdict(&leaf), lost.verdict(&leaf));
}

#[test]
fn the_denial_of_a_lost_external_authority_fails_visibly() {
    let mut lost = migrated();
    let mut survivor = migrated();
    let authority = Authority { sealed_key: None, ..authority("default", "plant") };
    lost.run(Operation::CreateAuthority { authority }).expect("trusts");
    lost.transition(authority_selector("plant"), REVOKE).expect("revokes");
    force(&mut survivor);
    let repeat = |denial| reports::repeat_denial(&survivor.store, &denial).expect("reads");
    let operation = lost.view.denials(&[]).find_map(repeat).expect("the denial is not in force");
    assert!(matches!(survivor.run(operation), Err(Refusal::NotFound { .. })));
}

#[test]
fn a_recovery_keeps_the_earlier_lease_settings() {
    let mut plane = migrated();
    let [raised, lowered, _] = ["1h", "2s", "2s"].map(|value| {
        let operation = Operation::set_setting("stale_grace".to_owned(), Some(value.to_owned()), None);
        plane.run(operation).expect("sets");
        plane.revision.0
    });
    force(&mut plane);
    for plane in [restore(&plane), plane] {
        let past = query::lease_settings(&plane.store).expect("reads");
        let values: Vec<_> = past.iter().map(|one| (one.revision.0, one.value.as_str())).collect();
        assert_eq!(values, [(0, "5s"), (0, "5m"), (raised, "1h"), (lowered, "2s")]);
    }
}

#[test]
fn earlier_lease_settings_survive_the_migration_and_pruning() {
    let mut plane = TestControlPlane::new();
    plane.run_unchecked(Operation::Repair {}).expect("migrates to format 3");
    let set = |value: &str| Operation::set_setting("stale_grace".to_owned(), Some(value.to_owned()), None);
    let values = |plane: &TestControlPlane| -> Vec<String> {
        query::lease_settings(&plane.store).expect("reads").into_iter().map(|past| past.value).collect()
    };
    plane.run(set("1h")).expect("sets");
    plane.run_unchecked(Operation::MigrateToFormat4 { has_unknown_brokers: false }).expect("migrates");
    plane.run(set("2s")).expect("sets");
    plane.run(Operation::PruneAudit { until: plane.last_entry().number }).expect("prunes");
    assert_eq!(values(&plane), ["5s", "5m", "1h", "2s"]);
}

#[test]
fn a_saved_log_may_follow_an_entry_that_the_survivor_did_not_know_to_be_committed() {
    let mut lost = migrated();
    let kept = lost.revision;
    let mut diverged = copy(&lost);
    diverged.run(create_device("default", "other", &[])).expect("creates");
    lost.run(create_device("default", "shared", &[])).expect("creates");
    let shared = lost.last_entry();
    let mut survivor = copy(&lost);
    lost.run(create_device("default", "lost", &[])).expect("creates");
    survivor.run(RecoveryStep::Force { kept }.into()).expect("recovers");
    let found = [survivor, diverged].map(|plane| {
        replay::kept_predecessor(&plane.store, &lost.last_entry()).expect("reads").map(|head| head.number)
    });
    assert_eq!(found, [Some(shared.number), None]);
}

#[test]
fn each_recovery_voids_the_declarations_that_nodes_are_dead() {
    let mut plane = migrated();
    let token = crate::apply_admin::token(1, NodeKind::Broker, None);
    plane.run(Operation::CreateJoinToken { token }).expect("creates the token");
    let joined = plane.run(crate::apply_admin::join(1, "b1", NodeKind::Broker, 11)).expect("joins");
    let nodes = [node_fence::UNKNOWN_BROKERS, joined.node.expect("has an id")];
    force(&mut plane);
    for node in nodes {
        let step = NodeFenceStep::DeclareDead("alice".to_owned());
        plane.run(Operation::FenceNode { node, step }).expect("declares");
    }
    let restored = restore(&plane);
    force(&mut plane);
    for plane in [restored, plane] {
        let rows = query::node_fences(&plane.store).expect("reads");
        let states: Vec<_> = rows.into_iter().map(|row| (row.node, row.state)).collect();
        assert_eq!(states, nodes.map(|node| (node, NodeFencing::Pending)));
    }
}

#[test]
fn a_forced_recovery_by_an_earlier_release_is_recognized() {
    // The replicas above `kept` are removed. A forced recovery keeps one.
    for (kept, is_pruned) in [(1, false), (1, true), (3, false), (3, true), (5, true)] {
        let mut plane = TestControlPlane::new();
        plane.run_unchecked(Operation::Repair {}).expect("migrates to format 3");
        let token = crate::apply_admin::token(1, NodeKind::Replica, Some(5));
        plane.run(Operation::CreateJoinToken { token }).expect("creates the token");
        let join = |id: u8| crate::apply_admin::join(1, &format!("r{id}"), NodeKind::Replica, 10 + id);
        for id in 2..=5 {
            plane.run(join(id)).expect("joins");
        }
        for id in kept + 1..=5 {
            let command = Command::new("control-plane", START, Operation::RemoveNode { node: NodeId(id) });
            plane.run_command(&command).expect("removes");
        }
        plane.run(join(6)).expect("joins");
        if is_pruned {
            plane.run(Operation::PruneAudit { until: plane.last_entry().number }).expect("prunes");
        }
        plane.run_unchecked(Operation::MigrateToFormat4 { has_unknown_brokers: false }).expect("migrates");
        let lost = certificate("default", "pump", 1, Some("ca"), START);
        if is_pruned {
            assert_eq!(plane.verdict(&lost) == AdmissionVerdict::Deny(RejectionCause::Unrecorded), kept == 1);
        }
    }
}

#[test]
fn a_wrong_clock_at_a_restore_does_not_change_what_reports_cover() {
    let backup = migrated();
    let now = backup.time.plus(DAY);
    for wrong in [now.minus(2 * DAY), now.plus(DAY)] {
        let mut plane = restore(&TestControlPlane { time: wrong, ..copy(&backup) });
        assert!(epoch::may_have_lasted(&plane.store, now).expect("reads"));
        plane.time = now;
        crate::lineage::open(&mut plane, &backup);
        confirm_time(&mut plane);
        assert!(epoch::may_have_lasted(&plane.store, now).expect("reads"));
        assert!(!epoch::may_have_lasted(&plane.store, now.plus(2 * DAY)).expect("reads"));
        plane.run(Operation::CreateTenant { name: name("later") }).expect("creates");
        assert_eq!(reports::kept_tenants(&plane.store).expect("reads"), [TenantName::default()]);
    }
}

#[test]
fn only_the_first_confirmed_time_of_an_open_cluster_ends_the_lost_history() {
    let backup = migrated();
    let mut plane = restore(&copy(&backup));
    confirm_time(&mut plane);
    crate::lineage::open(&mut plane, &backup);
    assert!(epoch::awaits_confirmed_time(&plane.store).expect("reads"));
    confirm_time(&mut plane);
    plane.time = plane.time.plus(DAY);
    confirm_time(&mut plane);
    assert!(!epoch::may_have_lasted(&plane.store, plane.time).expect("reads"));
}

/// Enables format 5.
pub(crate) fn finalize(plane: &mut TestControlPlane) {
    plane
        .run_unchecked(Operation::UseFeature { name: Feature::Format5.name().to_owned() })
        .expect("finalizes");
}

pub(crate) fn finalized() -> TestControlPlane {
    let mut plane = migrated();
    finalize(&mut plane);
    plane
}
