//! Tokens: ownership, denial, and separation from usernames.

use revoq_credentials::*;
use revoq_state::*;

use crate::support::*;

fn fingerprint(number: u8) -> Fingerprint {
    Fingerprint([number; 32])
}

pub(crate) fn add(number: u8, device: &str, not_after: Option<Millis>) -> Operation {
    let tenant = TenantName::default();
    let device = name(device);
    let token = NewToken { fingerprint: fingerprint(number), tenant, device, not_after };
    Operation::AddToken { token: Box::new(token) }
}

fn token(number: u8) -> Selector {
    Selector::Token(TokenId::of(&fingerprint(number)))
}

fn verdict(plane: &TestControlPlane, number: u8, not_after: Option<Millis>) -> AdmissionVerdict {
    let secret = SecretCredential { kind: SecretKind::Token, fingerprint: fingerprint(number), not_after };
    plane.view.verdict(&Principal { secret: Some(secret), ..anonymous("default") }, plane.time)
}

/// A cluster that does not require client certificates.
fn plane() -> TestControlPlane {
    let mut plane = TestControlPlane::new();
    plane.run(set_setting("client_certificate", Some("off"))).expect("sets");
    plane
}

#[test]
fn a_token_is_denied_directly_or_through_its_device_or_tenant() {
    let mut plane = plane();
    plane.run(add(1, "pump", None)).expect("adds");
    plane.run(add(2, "pump", None)).expect("adds another");
    let device = Selector::Device { tenant: TenantName::default(), name: name("pump") };
    let tenant = Selector::Tenant(TenantName::default());
    for (selector, one, other) in [
        (token(1), AdmissionVerdict::Deny(RejectionCause::Token(State::Suspended)), AdmissionVerdict::Allow),
        (
            device,
            AdmissionVerdict::Deny(RejectionCause::Token(State::Suspended)),
            AdmissionVerdict::Deny(RejectionCause::Token(State::Suspended)),
        ),
        (
            tenant,
            AdmissionVerdict::Deny(RejectionCause::Tenant(State::Suspended)),
            AdmissionVerdict::Deny(RejectionCause::Tenant(State::Suspended)),
        ),
    ] {
        plane.run(change_state(selector.clone(), Transition::Suspend)).expect("suspends");
        assert_eq!((verdict(&plane, 1, None), verdict(&plane, 2, None)), (one, other), "{selector}");
        plane.run(change_state(selector, Transition::Reactivate)).expect("reactivates");
        assert_eq!(
            (verdict(&plane, 1, None), verdict(&plane, 2, None)),
            (AdmissionVerdict::Allow, AdmissionVerdict::Allow)
        );
    }
    plane.run(change_state(token(1), Transition::Delete)).expect("deletes");
    assert_eq!(verdict(&plane, 1, None), AdmissionVerdict::Deny(RejectionCause::Token(State::Deleted)));
    assert_eq!(query::token_by_id(&plane.store, &TokenId::of(&fingerprint(1))), Ok(None));
    plane.run(add(1, "valve", None)).expect("a deleted token can be reused");
    assert_eq!(verdict(&plane, 1, None), AdmissionVerdict::Allow);
}

#[test]
fn a_token_belongs_to_one_device_and_cannot_be_a_username() {
    let mut plane = plane();
    plane.run(add(1, "pump", None)).expect("adds");
    let exists = plane.run(add(1, "valve", None)).expect_err("the pump owns the token");
    assert!(exists.to_string().contains("it is one of device pump;"), "{exists}");
    plane.run(Operation::CreateTenant { name: name("other") }).expect("creates");
    let mut elsewhere = add(1, "valve", None);
    if let Operation::AddToken { token } = &mut elsewhere {
        token.tenant = name("other");
    }
    let exists = plane.run(elsewhere).expect_err("the pump owns the token").to_string();
    assert!(exists.contains("it is one of another tenant;") && !exists.contains("pump"), "{exists}");
    let set = |as_token| Operation::SetPassword {
        password: Box::new(NewPassword {
            tenant: TenantName::default(),
            username: name("same"),
            device: name("pump"),
            verifier: Verifier::new(vec![1; 16], 4_096, [2; 32], [3; 32]).expect("in range"),
            client_id: None,
            as_token,
        }),
    };
    let taken = plane.run(set(Some(fingerprint(1)))).expect_err("the username is a token");
    assert!(taken.to_string().starts_with("username `…` exists already; it is a token"), "{taken}");
    plane.run(set(Some(fingerprint(2)))).expect("sets");
}

#[test]
fn a_token_expires_at_not_after() {
    let mut plane = plane();
    let end = plane.time.plus(DAY);
    let passed = plane.run(add(1, "pump", Some(plane.time.minus(1)))).expect_err("expired");
    assert!(matches!(passed, Refusal::Invalid { .. }), "{passed}");
    plane.run(add(1, "pump", Some(end))).expect("adds");
    assert_eq!(verdict(&plane, 1, Some(end)), AdmissionVerdict::Allow);
    plane.time = end.plus(1);
    assert_eq!(verdict(&plane, 1, Some(end)), AdmissionVerdict::Deny(RejectionCause::TokenExpired));
}

#[test]
fn tokens_are_counted_and_listed() {
    let mut plane = plane();
    for number in 1..=3 {
        plane.run(add(number, if number < 3 { "pump" } else { "valve" }, None)).expect("adds");
    }
    let filter = |device: Option<&str>| query::TokenFilter { device: device.map(name), state: None };
    let listed = |device| {
        let page = query::list_tokens(&plane.store, &TenantName::default(), &filter(device), 10, None);
        page.expect("reads").items.len()
    };
    assert_eq!([listed(None), listed(Some("pump")), listed(Some("nobody"))], [3, 2, 0]);
    let used = vec![fingerprint(1), fingerprint(9)];
    plane.run(Operation::RecordUsage { used, time: plane.time }).expect("records");
    let used = query::token(&plane.store, &fingerprint(1)).expect("reads").expect("exists");
    assert_eq!((used.status.state, used.first_used), (State::Active, Some(plane.time)));
    for number in 10..10 + u8::try_from(limits::TOKENS_PER_DEVICE_MAX).expect("a small number") - 2 {
        plane.run(add(number, "pump", None)).expect("adds");
    }
    let full = plane.run(add(200, "pump", None)).expect_err("one too many");
    assert!(matches!(&full, Refusal::Limit { name, .. } if name == "tokens_per_device_max"), "{full}");
}

#[test]
fn token_text_is_validated_and_redacted() {
    for good in ["A1_B2-", "q2w3e4r5t6y7u8i9o0pa", &"x".repeat(128), "$special!"] {
        good.parse::<TokenText>().expect(good);
    }
    for bad in
        ["", "short", "with space", "a/b/c/d", "wild+card", "wild#card", "\u{fc}mlaut-x", &"x".repeat(129)]
    {
        let error = bad.parse::<TokenText>().expect_err(bad).to_string();
        assert!(bad.is_empty() || !error.contains(bad), "the error leaks the token: {error}");
    }
    let text: TokenText = "secret-token".parse().expect("good");
    assert_eq!(format!("{text:?}"), "TokenText(…)");
}

#[test]
fn mosquitto_and_scram_verifiers_round_trip() {
    let of = |code| MosquittoAlgorithm::from_code(code).expect("known");
    let hash = MosquittoHash::new(of(7), 101, vec![1; 12], [5; 64]).expect("in range");
    for verifier in
        [Verifier::Mosquitto(hash), Verifier::new(vec![1; 16], 4_096, [2; 32], [3; 32]).expect("in range")]
    {
        let bytes = minicbor::to_vec(&verifier).expect("encodes");
        assert_eq!(minicbor::decode::<Verifier>(&bytes).expect("decodes"), verifier);
        assert!(!format!("{verifier:?} {verifier}").contains("[5"), "the hash is leaked");
    }
    MosquittoHash::new(of(6), 0, vec![1; 12], [5; 64]).expect_err("no iterations");
    MosquittoHash::new(of(6), 1, Vec::new(), [5; 64]).expect_err("no salt");
    assert_eq!(MosquittoAlgorithm::from_code(5), None);
}
