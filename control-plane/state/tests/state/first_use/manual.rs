//! Manual registrations of certificates whose registration on first use a recovery may have lost.

use revoq_state::certificates::renewal::{RenewalCommand, RenewalPolicy};

use super::*;
use crate::lineage::{SUPERSEDE, admits};
use crate::renewal::renew_and_connect;

fn site_rule() -> Option<FirstUse> {
    Some(rule_with("${cn}", "site"))
}

/// A certificate with the common name `pump` for the device `spare`. It has an authority if its issuer is one.
fn manual(plane: &TestControlPlane, issuer: &str, number: u32) -> NewCertificate {
    let der = der_below("pump", issuer);
    let authority = query::authority(&plane.store, &TenantName::default(), &name(issuer)).expect("reads");
    let parsed = x509::parse(&der).expect("parses");
    NewCertificate {
        authority: authority.map(|authority| authority.name),
        fingerprint: Fingerprint::of(&der),
        issuer: parsed.issuer,
        issuer_text: parsed.issuer_text,
        subject_text: parsed.subject_text,
        not_before: START,
        der,
        taken: None,
        ..newcomer(plane, "spare", number, "factory", false)
    }
}

fn registered(plane: &mut TestControlPlane, issuer: &str) -> NewCertificate {
    let new = manual(plane, issuer, u32::from(plane.revision.0.to_le_bytes()[0]) + 10);
    register(plane, &new).expect("registers");
    new
}

fn before_recovery() -> Selector {
    Selector::IssuedBefore { tenant: TenantName::default(), authority: None, time: START.plus(30_000) }
}

fn open(plane: &mut TestControlPlane) {
    let until = query::restored(&plane.store).expect("reads").expect("is closed").replayed;
    plane.run(Operation::NoteReplay { until, is_complete: true, progress: None }).expect("opens");
}

#[test]
fn it_overrides_only_earlier_denials() {
    for selector in [north("site"), device("pump"), before_recovery()] {
        let mut plane = recovered(site_rule());
        plane.run(create_device("default", "pump", &[])).expect("creates");
        let earlier = plane.transition(selector.clone(), Transition::Suspend).expect("suspends").revision;
        let new = registered(&mut plane, "factory");
        assert_eq!(plane.verdict(&new), AdmissionVerdict::Allow);
        assert_eq!(missed_at(&plane, earlier), [""; 0]);
        assert_eq!(missed_by(&mut plane, &selector, REVOKE), ["spare"], "{selector}");
        plane.transition(device("spare"), REVOKE).expect("revokes");
        let again = if selector == device("pump") { Transition::Delete } else { REVOKE };
        assert_eq!(missed_by(&mut plane, &selector, again), [""; 0]);
    }
}

#[test]
fn it_does_not_override_a_deletion_whose_revision_is_unknown() {
    let mut plane = recovered(site_rule());
    registered(&mut plane, "factory");
    let deletion = [plan::DenialTarget::Selected(device("pump"), Transition::Delete)];
    let doubts =
        plan::denial_doubts(&plane.store, &deletion, Revision(0), plane.time, &mut 0).expect("reads");
    assert!(matches!(doubts.last(), Some(plan::DenialDoubt::Aliases(_))), "{doubts:?}");
}

#[test]
fn it_raises_no_doubt_if_no_rule_can_have_registered_the_certificate() {
    for (rule, issuer) in [(None, "factory"), (None, "unknown"), (site_rule(), "pump")] {
        let mut plane = recovered(rule);
        registered(&mut plane, issuer);
        plane.run(create_device("default", "pump", &[])).expect("creates");
        for selector in [device("pump"), before_recovery(), authority_selector("factory")] {
            assert_eq!(missed_by(&mut plane, &selector, REVOKE), [""; 0], "{issuer}: {selector}");
        }
    }
}

#[test]
fn new_templates_suspend_its_device_for_a_later_denial() {
    for (key, expected) in [("earlier", State::Active), ("later", State::Suspended)] {
        let mut plane = recovered(None);
        plane
            .run(create_device("default", "other", &[("earlier", "north"), ("later", "north")]))
            .expect("creates");
        plane.transition(north("earlier"), REVOKE).expect("revokes");
        registered(&mut plane, "factory");
        plane.transition(north("later"), REVOKE).expect("revokes");
        set_rule(&mut plane, Some(rule_with("${cn}", key)));
        assert_eq!(device_row(&plane, "spare").status.state, expected, "{key}");
        for selector in [north(key), before_recovery()] {
            assert_eq!(missed_by(&mut plane, &selector, REVOKE), ["spare"], "{selector}");
        }
    }
}

fn is_in_doubt(plane: &TestControlPlane, selector: &Selector) -> bool {
    let mut plane = copy(plane);
    let revision = plane.transition(selector.clone(), REVOKE).expect("revokes").revision;
    !doubts_at(&plane, revision).is_empty()
}

#[test]
fn a_chain_that_misses_a_rule_needs_a_confirmation_of_issuers() {
    for (issuer, confirmed) in [("unknown", "factory"), ("other", "other")] {
        let mut plane = migrated();
        trust(&mut plane, "factory", site_rule());
        trust(&mut plane, "other", None);
        plane.run(create_device("default", "pump", &[])).expect("creates");
        force(&mut plane);
        set_rule(&mut plane, site_rule());
        let [whole, by_time] = [false, true].map(|is_by_time| by_authority(&plane, "factory", is_by_time));
        let selectors = [north("site"), device("pump"), whole, by_time];
        let doubts = |plane: &TestControlPlane| selectors.each_ref().map(|one| is_in_doubt(plane, one));
        registered(&mut plane, issuer);
        assert_eq!(doubts(&plane), [true; 4], "{issuer}");
        assert!(is_in_doubt(&plane, &before_recovery()));
        confirm_issuers(&mut plane, confirmed).expect("confirms");
        registered(&mut plane, issuer);
        assert_eq!(doubts(&plane), [false; 4], "{issuer}");
        registered(&mut plane, "third");
        assert_eq!(doubts(&plane), [true; 4], "{issuer}");
    }
}

#[test]
fn its_missing_intermediate_applies_the_templates_above() {
    let mut plane = recovered(site_rule());
    let certificates = vec![registered(&mut plane, "line").id];
    plane.transition(north("site"), REVOKE).expect("revokes");
    announce(&mut plane, "line", "factory");
    let (tenant, authority) = (TenantName::default(), name("factory"));
    plane.run(Operation::LinkCertificates { tenant, authority, certificates }).expect("links");
    update_aliases(&mut plane, "factory");
    assert_eq!(device_row(&plane, "spare").status.state, State::Suspended);
    confirm_issuers(&mut plane, "factory").expect("confirms");
    assert_eq!(missed_by(&mut plane, &north("site"), REVOKE), ["spare"]);
}

/// A certificate that the device `pump` obtained shortly before the recovery.
fn lost_successor() -> NewCertificate {
    certificate("default", "pump", 0, Some("ca"), START.plus(1_000))
}

#[test]
fn its_denials_reach_a_lost_successor_with_the_name_from_the_rule() {
    let cases = [false, true].map(|order| ["factory", "other", "unknown"].map(|issuer| (order, issuer)));
    for (is_recorded_first, issuer) in cases.concat() {
        let (mut base, successor) = (recovered(site_rule()), lost_successor());
        assert!(!is_recorded_first || admits(&mut base, &successor));
        trust(&mut base, "other", None);
        let id = Selector::Id(registered(&mut base, issuer).id);
        assert!(admits(&mut copy(&base), &successor));
        for selector in [id.clone(), device("spare")] {
            for transition in [Transition::Suspend, REVOKE, Transition::Delete] {
                let mut plane = copy(&base);
                plane.transition(selector.clone(), transition).expect("denies");
                assert!(!admits(&mut plane, &successor), "{transition} {selector}");
                let cause = query::renewals::denied_predecessor(&plane.store, &successor.id).expect("reads");
                assert!(cause.is_some() || transition == Transition::Delete);
                _ = plane.transition(selector.clone(), Transition::Reactivate);
                assert_eq!(admits(&mut plane, &successor), transition == Transition::Suspend);
            }
        }
        base.transition(id, SUPERSEDE).expect("supersedes");
        for transition in [REVOKE, Transition::Delete] {
            base.transition(device("spare"), transition).expect("denies");
            assert!(!admits(&mut base, &successor), "{transition}");
        }
    }
}

#[test]
fn a_lost_successor_with_too_many_possible_predecessors_is_revoked() {
    for is_recorded_first in [false, true] {
        let (mut plane, successor) = (recovered(site_rule()), lost_successor());
        for number in 1..=101 {
            assert!(!is_recorded_first || admits(&mut plane, &successor));
            plane.run_unchecked(add_certificate(&manual(&plane, "factory", number))).expect("registers");
        }
        assert!(!admits(&mut plane, &successor));
        assert_eq!(plane.state(&successor), State::Revoked);
        // A replay needs the certificate before its revocation.
        let head = query::audit_head(&plane.store).expect("reads").expect("has entries");
        let last = &query::audit(&plane.store, head.number - 1, 1).expect("reads")[0];
        assert!(last.detail.contains("too many possible predecessors") && last.record.is_some(), "{last:?}");
    }
}

#[test]
fn superseding_it_does_not_stand_in_for_a_denial_of_its_lost_successors() {
    let mut plane = recovered(site_rule());
    let id = Selector::Id(registered(&mut plane, "factory").id);
    plane.transition(id.clone(), SUPERSEDE).expect("supersedes");
    assert_eq!(missed_by(&mut plane, &north("site"), SUPERSEDE), [""; 0]);
    for transition in [Transition::Suspend, REVOKE] {
        assert_eq!(missed_by(&mut plane, &north("site"), transition), ["spare"]);
        plane.transition(id.clone(), transition).expect("denies");
        assert_eq!(missed_by(&mut plane, &north("site"), transition), [""; 0]);
    }
}

#[test]
fn its_suspension_stands_in_for_that_of_its_successor() {
    let mut plane = recovered(site_rule());
    let policy = Some(RenewalPolicy { authority: None, ttl_ms: DAY, accepts_external: true });
    plane.run(RenewalCommand::SetPolicy { tenant: TenantName::default(), policy }.into()).expect("enables");
    let new = NewCertificate { device: name("pump"), ..manual(&plane, "factory", 1) };
    register(&mut plane, &new).expect("registers");
    renew_and_connect(&mut plane, &new);
    assert_eq!(missed_by(&mut plane, &north("site"), Transition::Suspend), ["pump"]);
    plane.transition(Selector::Id(new.id), Transition::Suspend).expect("suspends");
    assert_eq!(missed_by(&mut plane, &north("site"), Transition::Suspend), [""; 0]);
}

#[test]
fn its_aliases_move_to_the_next_registration() {
    let mut plane = recovered(site_rule());
    let first = registered(&mut plane, "factory");
    let count = query::alias_count(&plane.store).expect("reads");
    plane.transition(Selector::Id(first.id), Transition::Delete).expect("deletes");
    let NewCertificate { id, device, .. } = newcomer(&plane, "valve", 2, "factory", false);
    register(&mut plane, &NewCertificate { id, device, ..first }).expect("registers");
    assert_eq!(missed_by(&mut plane, &north("site"), REVOKE), ["valve"]);
    assert_eq!(query::alias_count(&plane.store).expect("reads"), count);
}

#[test]
fn a_replay_gives_it_aliases_only_for_an_earlier_recovery() {
    for is_recovered in [false, true] {
        let mut lost = migrated();
        trust(&mut lost, "factory", site_rule());
        if is_recovered {
            force(&mut lost);
        }
        let mut plane = restore(&copy(&lost));
        registered(&mut lost, "factory");
        assert_eq!(replay(&mut plane, &lost), [""; 0]);
        assert_eq!(query::alias_count(&plane.store).expect("reads") > 0, is_recovered);
    }
}

#[test]
fn it_has_aliases_if_it_precedes_the_opening_of_a_restored_cluster() {
    let mut lost = migrated();
    trust(&mut lost, "factory", site_rule());
    let mut plane = restore(&copy(&lost));
    registered(&mut plane, "factory");
    open(&mut plane);
    set_rule(&mut plane, site_rule());
    assert_eq!(missed_by(&mut plane, &north("site"), REVOKE), ["spare"]);
}

#[test]
fn the_migration_finds_it() {
    let mut lost = plane(false);
    lost.run_unchecked(Operation::Repair {}).expect("repairs");
    set_rule(&mut lost, site_rule());
    let mut plane = restore(&copy(&lost));
    open(&mut plane);
    plane.time = plane.time.plus(2_000);
    registered(&mut plane, "factory");
    plane.run_unchecked(Operation::MigrateToFormat4 { has_unknown_brokers: false }).expect("migrates");
    set_rule(&mut plane, site_rule());
    assert_eq!(missed_by(&mut plane, &north("site"), REVOKE), ["spare"]);
}
