//! Registered certificates are denied with the authorities that signed them, whichever was added first.

use revoq_credentials::*;

use crate::support::*;

/// An external authority, trusted.
fn trust(plane: &mut Plane, named: &str) {
    let external = Authority { sealed_key: None, ..authority("default", named) };
    plane.run(Operation::CreateAuthority { authority: external }).expect("trusts");
}

fn link(plane: &mut Plane, named: &str, certificates: &[&NewCertificate]) -> Result<Outcome, Refusal> {
    let certificates = certificates.iter().map(|new| new.id).collect();
    plane.run(Operation::LinkCertificates {
        tenant: TenantName::default(),
        authority: name(named),
        certificates,
    })
}

/// Registered when its authority was trusted already.
fn register(plane: &mut Plane, device: &str, number: u32, authorities: &[&str]) -> NewCertificate {
    let mut authorities = authorities.iter().map(|named| name(named));
    let new = certificate("default", device, number, None, plane.time);
    let authority = authorities.next();
    let registration = Some(Registration { authorities: authorities.collect(), ..Registration::default() });
    let new = NewCertificate { authority, registration, ..new };
    plane.run(Operation::AddCertificate { certificate: Box::new(new.clone()) }).expect("registers");
    new
}

/// The principal of a session that was admitted before the authority was trusted.
fn admitted_before(new: &NewCertificate) -> Principal {
    principal(&NewCertificate { authority: None, ..new.clone() })
}

#[test]
fn an_authority_that_is_trusted_later_denies_by_fingerprint() {
    for transition in [Transition::Suspend, REVOKE, Transition::Delete] {
        let mut plane = Plane::new();
        let (mine, other) = (plane.add("d1", 1, None), plane.add("d2", 2, None));
        trust(&mut plane, "factory");
        let outcome = link(&mut plane, "factory", &[&mine]).expect("links");
        assert_eq!((outcome.changed, outcome.unchanged), (1, 0));
        assert_eq!(plane.certificate(&mine).expect("is there").authority, Some(name("factory")));
        let again = link(&mut plane, "factory", &[&mine]).expect("passes it over");
        assert_eq!((again.changed, again.unchanged), (0, 1));

        let outcome = plane.transition(authority_selector("factory"), transition).expect("changes");
        assert_eq!(outcome.changed, 1, "it says how many fall with it");
        let verdict = plane.view.verdict(&admitted_before(&mine), plane.time);
        assert!(matches!(verdict, Verdict::Deny(_)), "{transition:?}: {verdict:?}");
        assert!(
            plane.affected.contains(&Affected::Credential(mine.fingerprint)),
            "its sessions are looked for"
        );
        assert_eq!(plane.view.verdict(&admitted_before(&other), plane.time), Verdict::Allow);
    }
}

#[test]
fn a_certificate_that_is_linked_to_a_denied_authority_is_denied_with_that() {
    let mut plane = Plane::new();
    let mine = plane.add("d1", 1, None);
    trust(&mut plane, "factory");
    plane.transition(authority_selector("factory"), REVOKE).expect("revokes");
    assert_eq!(plane.view.verdict(&admitted_before(&mine), plane.time), Verdict::Allow, "nobody knows yet");
    link(&mut plane, "factory", &[&mine]).expect("links");
    let verdict = plane.view.verdict(&admitted_before(&mine), plane.time);
    assert_eq!(verdict, Verdict::Deny(Cause::Certificate(State::Revoked)));
}

#[test]
fn a_reactivated_authority_gives_back_what_was_before() {
    let mut plane = Plane::new();
    let (good, bad) = (plane.add("d1", 1, None), plane.add("d2", 2, None));
    trust(&mut plane, "factory");
    link(&mut plane, "factory", &[&good, &bad]).expect("links");
    plane.transition(Selector::Id(bad.id), Transition::Suspend).expect("suspends one");
    plane.transition(authority_selector("factory"), Transition::Suspend).expect("suspends all");
    plane.transition(authority_selector("factory"), Transition::Reactivate).expect("reactivates");
    assert_eq!(plane.view.verdict(&admitted_before(&good), plane.time), Verdict::Allow);
    let verdict = plane.view.verdict(&admitted_before(&bad), plane.time);
    assert_eq!(verdict, Verdict::Deny(Cause::Certificate(State::Suspended)));
}

#[test]
fn a_certificate_falls_with_every_authority_above_it() {
    let mut plane = Plane::new();
    trust(&mut plane, "root");
    trust(&mut plane, "line");
    let mine = register(&mut plane, "d1", 1, &["line", "root"]);
    assert_eq!(plane.last_entry().action, "register");
    assert_eq!(plane.verdict(&mine), Verdict::Allow);
    for above in ["root", "line"] {
        plane.transition(authority_selector(above), Transition::Suspend).expect("suspends");
        assert!(matches!(plane.verdict(&mine), Verdict::Deny(_)), "{above}");
        plane.transition(authority_selector(above), Transition::Reactivate).expect("reactivates");
        assert_eq!(plane.verdict(&mine), Verdict::Allow);
    }
}

#[test]
fn a_registered_certificate_can_be_deleted_and_registered_anew() {
    let mut plane = Plane::new();
    trust(&mut plane, "factory");
    let mine = register(&mut plane, "d1", 1, &["factory"]);
    plane.transition(Selector::Id(mine.id), Transition::Delete).expect("deletes");
    assert!(plane.certificate(&mine).is_none(), "its rows are gone");
    let again = register(&mut plane, "d1", 1, &["factory"]);
    assert_eq!(plane.verdict(&again), Verdict::Allow);
    let outcome = plane.transition(authority_selector("factory"), REVOKE).expect("revokes");
    assert_eq!(outcome.changed, 1, "it is counted once");
}

#[test]
fn an_authority_that_is_trusted_again_takes_its_devices_back() {
    let mut plane = Plane::new();
    let mine = plane.add("d1", 1, None);
    trust(&mut plane, "factory");
    link(&mut plane, "factory", &[&mine]).expect("links");
    plane.transition(authority_selector("factory"), Transition::Delete).expect("deletes");
    assert!(matches!(plane.view.verdict(&admitted_before(&mine), plane.time), Verdict::Deny(_)));
    let again = Authority { sealed_key: None, ..authority("default", "factory") };
    let again = Authority { name: name("factory-2"), ..again };
    plane.run(Operation::CreateAuthority { authority: again }).expect("trusts again");
    link(&mut plane, "factory-2", &[&mine]).expect("links");
    assert_eq!(plane.view.verdict(&admitted_before(&mine), plane.time), Verdict::Allow);
    assert_eq!(plane.certificate(&mine).expect("is there").authority, Some(name("factory-2")));
}

#[test]
fn only_what_is_new_needs_a_feature() {
    let mut plane = Plane::new();
    let mine = plane.add("d1", 1, None);
    trust(&mut plane, "factory");
    plane.transition(authority_selector("factory"), Transition::Suspend).expect("suspends");
    assert!(query::features(&plane.store).expect("reads").is_empty(), "the first release knows all of that");
    link(&mut plane, "factory", &[&mine]).expect("links");
    assert_eq!(query::features(&plane.store).expect("reads"), ["linked-certificates"]);
}

#[test]
fn too_many_at_once_are_refused() {
    let mut plane = Plane::new();
    trust(&mut plane, "factory");
    let certificates = vec![CertificateId([7; 16]); limits::LINK_MAX + 1];
    let (tenant, authority) = (TenantName::default(), name("factory"));
    let refusal =
        plane.run(Operation::LinkCertificates { tenant, authority, certificates }).expect_err("too many");
    assert!(refusal.to_string().contains("link_max"), "{refusal}");
}
