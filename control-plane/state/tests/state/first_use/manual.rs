//! Manual registrations of certificates whose registration on first use a recovery may have lost.

use super::*;
use crate::costs::work;
use crate::lineage::{SUPERSEDE, admits};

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
fn it_overrides_earlier_denials() {
    for selector in [north("site"), device("pump"), before_recovery()] {
        let mut plane = recovered(site_rule());
        plane.run(create_device("default", "pump", &[])).expect("creates");
        plane.transition(selector, Transition::Suspend).expect("suspends");
        let new = registered(&mut plane, "factory");
        assert_eq!(plane.verdict(&new), AdmissionVerdict::Allow);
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
    }
}

#[test]
fn its_missing_intermediate_applies_the_templates_above() {
    let mut plane = recovered(site_rule());
    let certificates = vec![registered(&mut plane, "line").id];
    plane.transition(north("site"), REVOKE).expect("revokes");
    announce(&mut plane, "line", "factory");
    let tenant = TenantName::default();
    let authority = name("factory");
    plane.run(Operation::LinkCertificates { tenant, authority, certificates }).expect("links");
    update_aliases(&mut plane, "factory");
    assert_eq!(device_row(&plane, "spare").status.state, State::Suspended);
}

/// A certificate that the device `pump` obtained shortly before the recovery.
fn lost_successor() -> NewCertificate {
    certificate("default", "pump", 0, Some("ca"), START.plus(1_000))
}

#[test]
fn its_denials_reach_a_lost_successor_with_the_name_from_the_rule() {
    let cases = [false, true].map(|order| ["factory", "other", "unknown"].map(|issuer| (order, issuer)));
    for (is_recorded_first, issuer) in cases.concat() {
        let mut base = recovered(site_rule());
        let successor = lost_successor();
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
        let mut plane = recovered(site_rule());
        let successor = lost_successor();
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
fn its_aliases_move_to_the_next_registration() {
    let mut plane = recovered(site_rule());
    let first = registered(&mut plane, "factory");
    let count = query::alias_count(&plane.store).expect("reads");
    plane.transition(Selector::Id(first.id), Transition::Delete).expect("deletes");
    let NewCertificate { id, device, .. } = newcomer(&plane, "valve", 2, "factory", false);
    register(&mut plane, &NewCertificate { id, device, ..first }).expect("registers");
    assert_eq!(aliases(&plane), 3, "the name, the label and the time");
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
    assert_eq!(aliases(&plane), 2, "the name and the label");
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
    assert_eq!(aliases(&plane), 3, "the name, the label and the time");
}

#[test]
fn linking_another_possible_predecessor_is_linear_in_the_earlier_ones() {
    let [few, many] = [9, 90].map(|count| {
        let mut plane = recovered(site_rule());
        assert!(admits(&mut plane, &lost_successor()));
        for number in 1..=count {
            plane.run_unchecked(add_certificate(&manual(&plane, "factory", number))).expect("registers");
        }
        work(&plane, add_certificate(&manual(&plane, "factory", 100)))
    });
    assert!(few < many && many <= 10 * few, "{few} and {many}");
}

#[test]
fn recording_a_lost_certificate_is_linear_in_the_certificates_of_its_device() {
    let [few, many] = [9, 90].map(|count| {
        let mut plane = recovered(site_rule());
        plane
            .run_unchecked(Operation::UseFeature { name: Feature::Format8.name().to_owned() })
            .expect("enables");
        for number in 1..=count {
            let earlier = NewCertificate { device: name("pump"), ..manual(&plane, "factory", number) };
            plane.run_unchecked(add_certificate(&earlier)).expect("registers");
        }
        let selector = Selector::Id(manual(&plane, "factory", 1).id);
        plane.transition(selector, Transition::Suspend).expect("suspends");
        let allocations =
            work(&plane, Operation::RecordCertificate { certificate: Box::new(lost_successor()) });
        assert!(!admits(&mut plane, &lost_successor()), "it inherits the suspension");
        allocations
    });
    assert!(few < many && many <= 10 * few, "{few} and {many}");
}

#[test]
fn a_registration_is_linear_in_the_past_rules() {
    let [few, many] = [3, 30].map(|count| {
        let mut plane = recovered(None);
        (0..count).for_each(|number| set_rule(&mut plane, numbered_rule(number)));
        work(&plane, add_certificate(&manual(&plane, "factory", 1)))
    });
    assert!(few < many && many <= 10 * few, "{few} and {many}");
}
