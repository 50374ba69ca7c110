//! A recovery in format 5 accounts for what devices did, and does not guess what administrators did.

use super::*;
use revoq_state::recovery::RecoveryStep;

/// The rows that only release 0.4.0 adds.
fn frozen_rows(plane: &TestControlPlane) -> usize {
    let tables = [b"dm", b"eo", b"eq", b"er", b"eu", b"ev", b"ew", b"ey", b"ga", b"gb", b"gc", b"gd"];
    let count = |table: &[u8; 2]| {
        revoq_rows::Reader::scan_prefix(&plane.store, table.to_vec(), usize::MAX).expect("reads").len()
    };
    tables.map(count).into_iter().sum()
}

#[test]
fn a_suspension_ends_the_wait_for_approval() {
    for is_earlier in [false, true] {
        let mut plane = if is_earlier { migrated() } else { finalized() };
        trust(&mut plane, "factory", Some(rule(true)));
        let new = newcomer(&plane, "pump", 1, "factory", true);
        register(&mut plane, &new).expect("registers");
        let is_refused = plane.transition(Selector::Id(new.id), Transition::Suspend).is_err();
        assert_eq!((is_refused, awaits_approval(&plane, &new)), (is_earlier, is_earlier));
        assert_eq!(plane.state(&new), State::Suspended);
        assert!(plane.transition(Selector::Id(new.id), Transition::Suspend).is_err());
        plane.transition(Selector::Id(new.id), Transition::Reactivate).expect("reactivates");
        assert_eq!(plane.verdict(&new), AdmissionVerdict::Allow);
    }
}

#[test]
fn only_an_earlier_recovery_applies_the_denials_of_one_supplier_to_another() {
    for is_earlier in [false, true] {
        let mut plane = if is_earlier { migrated() } else { finalized() };
        let own = rule_with("${cn}", "site");
        trust(&mut plane, "factory", Some(rule_with("old-${cn}", "vendor")));
        force(&mut plane);
        finalize(&mut plane);
        assert_eq!(epoch::pauses_first_use(&plane.store).expect("reads"), !is_earlier);
        trust(&mut plane, "later", Some(own.clone()));
        plane.transition(north("vendor"), REVOKE).expect("denies");
        let new = NewCertificate { authority: Some(name("later")), ..pump(&plane, &own) };
        if is_earlier {
            refused(&mut plane, &new, "confirm-issuers later");
            confirm_issuers(&mut plane, "later").expect("confirms");
        }
        register(&mut plane, &new).expect("registers");
    }
}

#[test]
fn new_templates_deny_no_device_and_no_frozen_table_grows() {
    let old = rule_with("${cn}", "site");
    let mut plane = recovered(Some(old.clone()));
    let returned = pump(&plane, &old);
    register(&mut plane, &returned).expect("registers");
    finalize(&mut plane);
    let before = frozen_rows(&plane);
    plane.run(create_device("default", "1-pump", &[])).expect("creates");
    plane.transition(device("1-pump"), REVOKE).expect("revokes");
    (0..=limits::PAST_RULES_MAX).for_each(|number| set_rule(&mut plane, numbered_rule(number)));
    let by_hand = NewCertificate { taken: None, ..returning(&plane, &old, "valve", 2) };
    register(&mut plane, &by_hand).expect("registers");
    trust(&mut plane, "later", Some(old));
    announce(&mut plane, "factory", "other");
    plane.transition(authority_selector("later"), Transition::Delete).expect("deletes");
    assert_eq!((plane.verdict(&returned), frozen_rows(&plane)), (AdmissionVerdict::Allow, before));
}

#[test]
fn opening_without_loss_ends_only_the_latest_recovery() {
    for has_earlier in [false, true] {
        let mut plane = finalized();
        trust(&mut plane, "factory", Some(rule(false)));
        let [old, stock] = [1, 2].map(|number| newcomer(&plane, "pump", number, "factory", false));
        register(&mut plane, &old).expect("registers");
        if has_earlier {
            force(&mut plane);
        }
        force(&mut plane);
        plane.transition(device("pump"), Transition::Delete).expect("deletes");
        refused(&mut plane, &stock, "predates a recovery");
        plane.run(RecoveryStep::OpenWithoutLoss.into()).expect("opens");
        plane.run(RecoveryStep::OpenWithoutLoss.into()).expect_err("is open");
        assert_eq!(register(&mut plane, &stock).is_err(), has_earlier);
        assert_eq!(epoch::awaits_unknown_brokers(&plane.store).expect("reads"), has_earlier);
        let issued = plane.add("pump", 3, Some("ca"));
        assert_eq!(plane.verdict(&issued), AdmissionVerdict::Allow);
    }
}
