//! The view in isolation: precedence of rejection causes, settings, and stale events.

use revoq_credentials::*;
use revoq_state::*;

use crate::support::*;

#[test]
fn rejection_causes_have_a_fixed_precedence() {
    let mut plane = TestControlPlane::new();
    let new = plane.add("d1", 1, Some("ca"));
    let late = new.not_after.plus(1);
    let verdict = |plane: &TestControlPlane, now| plane.view.verdict(&principal(&new), now);
    assert_eq!(verdict(&plane, new.not_after), AdmissionVerdict::Allow, "notAfter is inclusive");
    assert_eq!(verdict(&plane, late), AdmissionVerdict::Deny(RejectionCause::Expired));
    plane.transition(Selector::Id(new.id), Transition::Suspend).expect("suspends");
    assert_eq!(verdict(&plane, late), AdmissionVerdict::Deny(RejectionCause::Certificate(State::Suspended)));
    plane.transition(authority_selector("ca"), Transition::Suspend).expect("suspends");
    assert_eq!(verdict(&plane, late), AdmissionVerdict::Deny(RejectionCause::Authority(State::Suspended)));
    plane.transition(Selector::Tenant(TenantName::default()), REVOKE).expect("revokes");
    assert_eq!(verdict(&plane, late), AdmissionVerdict::Deny(RejectionCause::Tenant(State::Revoked)));
    let stranger = Principal { tenant: name("t9"), ..principal(&new) };
    assert_eq!(
        plane.view.verdict(&stranger, START),
        AdmissionVerdict::Deny(RejectionCause::Tenant(State::Deleted))
    );
}

#[test]
fn an_expired_authority_denies_its_certificates() {
    let mut plane = TestControlPlane::new();
    let short = Authority { not_after: START.plus(DAY), ..authority("default", "short") };
    plane.run(Operation::CreateAuthority { authority: short }).expect("creates");
    let new = plane.add("d1", 1, Some("short"));
    assert_eq!(plane.view.verdict(&principal(&new), START.plus(DAY)), AdmissionVerdict::Allow);
    assert_eq!(
        plane.view.verdict(&principal(&new), START.plus(DAY + 1)),
        AdmissionVerdict::Deny(RejectionCause::Expired)
    );
    let unknown = NewCertificate { authority: Some(name("x")), ..new };
    assert_eq!(plane.verdict(&unknown), AdmissionVerdict::Deny(RejectionCause::AuthorityUnknown));
}

#[test]
fn clients_without_a_certificate() {
    let mut plane = TestControlPlane::new();
    let new = plane.add("d1", 1, Some("ca"));
    let anonymous = anonymous("default");
    assert_eq!(
        plane.view.verdict(&anonymous, START),
        AdmissionVerdict::Deny(RejectionCause::CertificateRequired),
        "the default"
    );
    for (value, expected) in [
        ("off", AdmissionVerdict::Allow),
        ("optional", AdmissionVerdict::Allow),
        ("required", AdmissionVerdict::Deny(RejectionCause::CertificateRequired)),
    ] {
        plane.run(set_setting("client_certificate", Some(value))).expect("sets");
        assert_eq!(plane.affected, [AffectedPrincipals::Settings]);
        assert_eq!(plane.view.verdict(&anonymous, START), expected);
        assert_eq!(plane.verdict(&new), AdmissionVerdict::Allow);
    }
    plane.transition(Selector::Tenant(TenantName::default()), Transition::Suspend).expect("suspends");
    assert_eq!(
        plane.view.verdict(&anonymous, START),
        AdmissionVerdict::Deny(RejectionCause::Tenant(State::Suspended))
    );
}

fn event(revision: u64, changes: Vec<Change>) -> Event {
    Event {
        revision: Revision(revision),
        time: START,
        actor: "a".to_owned(),
        action: "x".to_owned(),
        changes,
    }
}

fn denied(number: u8) -> Change {
    let fingerprint = Fingerprint([number; 32]);
    Change::Denied(Denial { fingerprint, state: State::Suspended, reason: None, not_after: START })
}

#[test]
fn stale_events_are_ignored() {
    let mut view = View::new();
    let one = AffectedPrincipals::Credential(Fingerprint([1; 32]));
    assert_eq!(view.apply(&event(5, vec![denied(1)])), [one]);
    assert_eq!(view.apply(&event(4, vec![Change::Allowed(Fingerprint([1; 32]))])), []);
    assert_eq!((view.revision(), view.denied_len()), (Revision(5), 1));
    // An event can arrive in several parts with the same revision.
    assert_eq!(
        view.apply(&event(5, vec![denied(2)])),
        [AffectedPrincipals::Credential(Fingerprint([2; 32]))]
    );
    view.advance(Revision(9));
    view.advance(Revision(3));
    assert_eq!((view.revision(), view.denied_len()), (Revision(9), 2));
    assert_eq!(view.affected_by_snapshot(), [AffectedPrincipals::All]);
}

#[test]
fn unknown_settings_and_values_are_ignored() {
    let mut view = View::new();
    let setting = |key: &str, value: &str| Change::Setting { key: key.to_owned(), value: value.to_owned() };
    let changes =
        vec![setting("from_the_future", "1"), setting("stale_new", "maybe"), setting("lease", "5s")];
    assert_eq!(view.apply(&event(1, changes)), [], "an unchanged value affects no client either");
    assert_eq!(view.settings(), &Settings::default());
}

#[test]
fn clones_are_independent() {
    let mut view = View::new();
    view.apply(&event(1, vec![denied(1)]));
    let clone = view.clone();
    view.apply(&event(2, vec![Change::Allowed(Fingerprint([1; 32]))]));
    assert_eq!((clone.denied_len(), view.denied_len()), (1, 0));
    assert_eq!(clone.denied(&Fingerprint([1; 32])).expect("is denied").state, State::Suspended);
}

#[test]
fn rejection_causes_have_readable_text() {
    for (cause, text) in [
        (RejectionCause::Certificate(State::Revoked), "certificate revoked"),
        (RejectionCause::Authority(State::Suspended), "authority suspended"),
        (RejectionCause::Tenant(State::Deleted), "tenant deleted"),
        (RejectionCause::AuthorityUnknown, "authority unknown"),
        (RejectionCause::Expired, "certificate expired"),
        (RejectionCause::CertificateRequired, "certificate required"),
    ] {
        assert_eq!(cause.to_string(), text);
    }
}
