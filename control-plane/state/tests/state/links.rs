//! Registered certificates are denied with the authorities that signed them, whichever was added first.

use revoq_credentials::*;
use revoq_state::*;

use crate::support::*;

/// Adds an external authority.
fn trust(plane: &mut TestControlPlane, named: &str) {
    let external = Authority { sealed_key: None, ..authority("default", named) };
    plane.run(Operation::CreateAuthority { authority: external }).expect("trusts");
}

fn link(
    plane: &mut TestControlPlane,
    named: &str,
    certificates: &[&NewCertificate],
) -> Result<Outcome, Refusal> {
    let certificates = certificates.iter().map(|new| new.id).collect();
    plane.run(Operation::LinkCertificates {
        tenant: TenantName::default(),
        authority: name(named),
        certificates,
    })
}

/// Registers a certificate under authorities that are already trusted.
fn register(plane: &mut TestControlPlane, device: &str, number: u32, authorities: &[&str]) -> NewCertificate {
    let mut authorities = authorities.iter().map(|named| name(named));
    let new = certificate("default", device, number, None, plane.time);
    let authority = authorities.next();
    let registration = Some(Registration { authorities: authorities.collect(), ..Registration::default() });
    let new = NewCertificate { authority, registration, ..new };
    plane.run(add_certificate(&new)).expect("registers");
    new
}

/// The principal of a session that was admitted before the authority was trusted.
fn admitted_before(new: &NewCertificate) -> Principal {
    principal(&NewCertificate { authority: None, ..new.clone() })
}

#[test]
fn an_authority_that_is_trusted_later_denies_by_fingerprint() {
    for transition in [Transition::Suspend, REVOKE, Transition::Delete] {
        let mut plane = TestControlPlane::new();
        let mine = plane.add("d1", 1, None);
        let other = plane.add("d2", 2, None);
        trust(&mut plane, "factory");
        let outcome = link(&mut plane, "factory", &[&mine]).expect("links");
        assert_eq!((outcome.changed, outcome.unchanged), (1, 0));
        assert_eq!(plane.certificate(&mine).expect("exists").authority, Some(name("factory")));
        let again = link(&mut plane, "factory", &[&mine]).expect("skips it");
        assert_eq!((again.changed, again.unchanged), (0, 1));

        let outcome = plane.transition(authority_selector("factory"), transition).expect("changes");
        assert_eq!(outcome.changed, 1, "linked certificates are counted");
        let verdict = plane.view.verdict(&admitted_before(&mine), plane.time);
        assert!(matches!(verdict, AdmissionVerdict::Deny(_)), "{transition:?}: {verdict:?}");
        assert!(
            plane.affected.contains(&AffectedPrincipals::Credential(mine.fingerprint)),
            "its sessions are re-evaluated"
        );
        assert_eq!(plane.view.verdict(&admitted_before(&other), plane.time), AdmissionVerdict::Allow);
    }
}

#[test]
fn linking_to_a_denied_authority_denies_the_certificate() {
    let mut plane = TestControlPlane::new();
    let mine = plane.add("d1", 1, None);
    trust(&mut plane, "factory");
    plane.transition(authority_selector("factory"), REVOKE).expect("revokes");
    assert_eq!(
        plane.view.verdict(&admitted_before(&mine), plane.time),
        AdmissionVerdict::Allow,
        "not linked yet"
    );
    link(&mut plane, "factory", &[&mine]).expect("links");
    let verdict = plane.view.verdict(&admitted_before(&mine), plane.time);
    assert_eq!(verdict, AdmissionVerdict::Deny(RejectionCause::Certificate(State::Revoked)));
}

#[test]
fn reactivating_an_authority_restores_each_certificates_own_state() {
    let mut plane = TestControlPlane::new();
    let good = plane.add("d1", 1, None);
    let bad = plane.add("d2", 2, None);
    trust(&mut plane, "factory");
    link(&mut plane, "factory", &[&good, &bad]).expect("links");
    plane.transition(Selector::Id(bad.id), Transition::Suspend).expect("suspends one");
    plane.transition(authority_selector("factory"), Transition::Suspend).expect("suspends all");
    plane.transition(authority_selector("factory"), Transition::Reactivate).expect("reactivates");
    assert_eq!(plane.view.verdict(&admitted_before(&good), plane.time), AdmissionVerdict::Allow);
    let verdict = plane.view.verdict(&admitted_before(&bad), plane.time);
    assert_eq!(verdict, AdmissionVerdict::Deny(RejectionCause::Certificate(State::Suspended)));
}

#[test]
fn any_authority_in_the_chain_can_deny_a_certificate() {
    let mut plane = TestControlPlane::new();
    trust(&mut plane, "root");
    trust(&mut plane, "line");
    let mine = register(&mut plane, "d1", 1, &["line", "root"]);
    assert_eq!(plane.last_entry().action, "register");
    assert_eq!(plane.verdict(&mine), AdmissionVerdict::Allow);
    for above in ["root", "line"] {
        plane.transition(authority_selector(above), Transition::Suspend).expect("suspends");
        assert!(matches!(plane.verdict(&mine), AdmissionVerdict::Deny(_)), "{above}");
        plane.transition(authority_selector(above), Transition::Reactivate).expect("reactivates");
        assert_eq!(plane.verdict(&mine), AdmissionVerdict::Allow);
    }
}

#[test]
fn a_registered_certificate_can_be_deleted_and_registered_again() {
    let mut plane = TestControlPlane::new();
    trust(&mut plane, "factory");
    let mine = register(&mut plane, "d1", 1, &["factory"]);
    plane.transition(Selector::Id(mine.id), Transition::Delete).expect("deletes");
    assert!(plane.certificate(&mine).is_none(), "its rows are gone");
    let again = register(&mut plane, "d1", 1, &["factory"]);
    assert_eq!(plane.verdict(&again), AdmissionVerdict::Allow);
    let outcome = plane.transition(authority_selector("factory"), REVOKE).expect("revokes");
    assert_eq!(outcome.changed, 1, "it is counted once");
}

#[test]
fn trusting_an_authority_again_allows_its_certificates() {
    let mut plane = TestControlPlane::new();
    let mine = plane.add("d1", 1, None);
    trust(&mut plane, "factory");
    link(&mut plane, "factory", &[&mine]).expect("links");
    plane.transition(authority_selector("factory"), Transition::Delete).expect("deletes");
    assert!(matches!(plane.view.verdict(&admitted_before(&mine), plane.time), AdmissionVerdict::Deny(_)));
    let again = Authority { sealed_key: None, ..authority("default", "factory") };
    let again = Authority { name: name("factory-2"), ..again };
    plane.run(Operation::CreateAuthority { authority: again }).expect("trusts again");
    link(&mut plane, "factory-2", &[&mine]).expect("links");
    assert_eq!(plane.view.verdict(&admitted_before(&mine), plane.time), AdmissionVerdict::Allow);
    assert_eq!(plane.certificate(&mine).expect("exists").authority, Some(name("factory-2")));
}

#[test]
fn only_linking_needs_a_feature() {
    let mut plane = TestControlPlane::new();
    let mine = plane.add("d1", 1, None);
    trust(&mut plane, "factory");
    plane.transition(authority_selector("factory"), Transition::Suspend).expect("suspends");
    assert!(query::features(&plane.store).expect("reads").is_empty(), "no feature is needed yet");
    link(&mut plane, "factory", &[&mine]).expect("links");
    assert_eq!(query::features(&plane.store).expect("reads"), ["linked-certificates"]);
}

#[test]
fn too_many_at_once_are_refused() {
    let mut plane = TestControlPlane::new();
    trust(&mut plane, "factory");
    let certificates = vec![CertificateId([7; 16]); limits::LINK_MAX + 1];
    let tenant = TenantName::default();
    let authority = name("factory");
    let refusal =
        plane.run(Operation::LinkCertificates { tenant, authority, certificates }).expect_err("too many");
    assert!(refusal.to_string().contains("link_max"), "{refusal}");
}
