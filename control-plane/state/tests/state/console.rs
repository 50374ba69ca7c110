//! Browser sign-ins and stored fence results.

use revoq_credentials::limits::SIGN_INS_MAX;
use revoq_credentials::records::IDLE_TIMEOUT_MS;
use revoq_credentials::*;
use revoq_state::*;

use crate::support::{START, TestControlPlane, name};

const LINK: Fingerprint = Fingerprint([11; 32]);
const COOKIE: Fingerprint = Fingerprint([12; 32]);
/// The fingerprint of the administrator `root`.
const ROOT: Fingerprint = Fingerprint([1; 32]);
const MINUTE: u64 = 60_000;

fn sign_in(step: SignInStep) -> Operation {
    Operation::SignIn { step }
}

fn offer(link: Fingerprint, not_after: Millis) -> Operation {
    sign_in(SignInStep::Offer { link, certificate: ROOT, not_after })
}

fn redeem(link: Fingerprint, cookie: Fingerprint, not_after: Millis) -> Operation {
    sign_in(SignInStep::Redeem { link, cookie, not_after })
}

fn is_open(plane: &TestControlPlane, cookie: &Fingerprint) -> bool {
    query::sign_in(&plane.store, cookie).expect("reads").is_some_and(|one| !one.has_ended(plane.time))
}

#[test]
fn a_link_signs_in_one_browser_once() {
    let mut plane = TestControlPlane::new();
    plane.run(offer(LINK, START.plus(MINUTE))).expect("offers");
    plane.run(redeem(LINK, COOKIE, START.plus(8 * 60 * MINUTE))).expect("signs in");
    assert!(is_open(&plane, &COOKIE) && !is_open(&plane, &LINK));
    assert_eq!(plane.last_entry().subject, "administrator root");
    for link in [LINK, COOKIE, Fingerprint([13; 32])] {
        let refusal =
            plane.run(redeem(link, Fingerprint([14; 32]), START.plus(MINUTE))).expect_err("refuses");
        assert!(refusal.to_string().contains("was opened before, or has expired"), "{refusal}");
    }
    plane.run(sign_in(SignInStep::End { cookie: COOKIE })).expect("signs out");
    assert!(!is_open(&plane, &COOKIE));
}

#[test]
fn a_recovery_ends_the_links_and_sign_ins() {
    let mut plane = TestControlPlane::new();
    let end = START.plus(60 * MINUTE);
    plane.run(offer(LINK, end)).expect("offers");
    plane.run(redeem(LINK, COOKIE, end)).expect("signs in");
    plane.run(offer(LINK, end)).expect("offers");
    crate::epochs::force(&mut plane);
    assert!(!is_open(&plane, &COOKIE), "the user may have signed out");
    plane.run(redeem(LINK, COOKIE, end)).expect_err("the link may have been opened");
}

#[test]
fn a_link_expires() {
    let mut plane = TestControlPlane::new();
    plane.run(offer(LINK, START.plus(MINUTE))).expect("offers");
    plane.time = START.plus(MINUTE + 1);
    plane.run(redeem(LINK, COOKIE, plane.time.plus(MINUTE))).expect_err("it has expired");
}

#[test]
fn a_sign_in_ends_at_its_idle_timeout_or_expiry() {
    let mut plane = TestControlPlane::new();
    let end = START.plus(8 * 60 * MINUTE);
    plane.run(offer(LINK, START.plus(MINUTE))).expect("offers");
    plane.run(redeem(LINK, COOKIE, end)).expect("signs in");
    let note = || sign_in(SignInStep::Use { cookie: COOKIE });
    while plane.time < end {
        plane.time = plane.time.plus(IDLE_TIMEOUT_MS);
        assert_eq!(plane.run_unchecked(note()).expect("records").changed, 1);
        assert_eq!(plane.run_unchecked(note()).expect("records").unchanged, 1, "at most once a minute");
    }
    assert!(is_open(&plane, &COOKIE));
    plane.time = end.plus(1);
    assert!(!is_open(&plane, &COOKIE), "expired despite being in use");
    assert_eq!(plane.run_unchecked(note()).expect("records").unchanged, 1);

    plane.run(offer(LINK, plane.time.plus(MINUTE))).expect("offers");
    plane.run(redeem(LINK, COOKIE, plane.time.plus(8 * 60 * MINUTE))).expect("signs in");
    plane.time = plane.time.plus(IDLE_TIMEOUT_MS + 1);
    assert!(!is_open(&plane, &COOKIE), "the idle timeout has passed");
    assert_eq!(plane.run_unchecked(note()).expect("records").unchanged, 1, "use does not revive it");
    assert!(!is_open(&plane, &COOKIE));
}

#[test]
fn only_administrators_get_a_link() {
    let mut plane = TestControlPlane::new();
    let certificate = Fingerprint([9; 32]);
    let offer = SignInStep::Offer { link: LINK, certificate, not_after: START.plus(MINUTE) };
    plane.run(sign_in(offer)).expect_err("nobody has that certificate");
    plane.run(offer_of_olga()).expect_err("not an administrator yet");
    plane.run(Operation::AddAdministrator { administrator: olga() }).expect("adds");
    plane.run(offer_of_olga()).expect("offers");
    plane.run(Operation::RemoveAdministrator { name: name("olga") }).expect("removes");
    plane.run(redeem(LINK, COOKIE, START.plus(MINUTE))).expect_err("the administrator was removed");
}

fn olga() -> Administrator {
    crate::support::administrator("olga", Role::Operator, 21)
}

fn offer_of_olga() -> Operation {
    let certificate = olga().fingerprint;
    sign_in(SignInStep::Offer { link: LINK, certificate, not_after: START.plus(MINUTE) })
}

#[test]
fn links_are_limited_and_expired_ones_are_pruned() {
    let mut plane = TestControlPlane::new();
    let numbered = |number: u64| {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&number.to_be_bytes());
        Fingerprint(bytes)
    };
    for number in 0..SIGN_INS_MAX {
        plane.run_unchecked(offer(numbered(number), START.plus(MINUTE))).expect("offers");
    }
    let refusal = plane.run(offer(LINK, START.plus(MINUTE))).expect_err("too many");
    assert!(refusal.to_string().contains("sign_ins_max"), "{refusal}");
    plane.time = START.plus(MINUTE + 1);
    plane.run(offer(LINK, plane.time.plus(MINUTE))).expect("offers");
    assert_eq!(query::sign_ins(&plane.store).expect("reads").len(), 1);
}

fn fence(revision: u64, end: FenceEnd) -> KeptFence {
    let node = KeptFenceNode {
        declared_dead_by: None,
        node: NodeId(2),
        name: "b1".to_owned(),
        end,
        sessions_cut: 3,
        gate_micros: 40,
        confirmed_micros: 500,
        until: None,
    };
    KeptFence { revision: Revision(revision), nodes: vec![node] }
}

#[test]
fn fence_results_are_stored_once_and_only_after_the_feature_is_enabled() {
    let mut plane = TestControlPlane::new();
    assert_eq!(query::kept_fences(&plane.store).expect("reads"), StoredFenceRange::default());
    plane.run(offer(LINK, START.plus(MINUTE))).expect("offers");
    let since = plane.revision;
    assert_eq!(query::kept_fences(&plane.store).expect("reads").until, since);

    let keep = |fences: &[KeptFence], until| Operation::KeepFences {
        fences: fences.to_vec(),
        until: Revision(until),
    };
    let first = fence(since.0 + 1, FenceEnd::Fenced);
    let second = fence(since.0 + 2, FenceEnd::Confirmed);
    let before = fence(since.0, FenceEnd::Confirmed);
    plane.run_unchecked(keep(&[before.clone(), first.clone()], since.0 + 1)).expect("stores");
    // Another leader reports a different result for the first fence.
    let other = fence(since.0 + 1, FenceEnd::Confirmed);
    plane.run_unchecked(keep(&[other, second.clone()], since.0 + 2)).expect("stores");
    let kept = |fence: &KeptFence| query::kept_fence(&plane.store, fence.revision).expect("reads");
    assert_eq!(kept(&before), None);
    assert_eq!(kept(&first), Some(first.clone()));
    assert_eq!(kept(&second), Some(second.clone()));
    let expected = StoredFenceRange { until: Revision(since.0 + 2), nodes: 2 };
    assert_eq!(query::kept_fences(&plane.store).expect("reads"), expected);
}

#[test]
fn the_oldest_fences_are_deleted_at_the_limit_and_a_query_shows_it() {
    let mut plane = TestControlPlane::new();
    plane.run(offer(LINK, START.plus(MINUTE))).expect("offers");
    let first = plane.revision.0 + 1;
    let room = limits::KEPT_FENCE_NODES_MAX / limits::NODES_MAX;
    for revision in first..=first + room {
        let mut fence = fence(revision, FenceEnd::Confirmed);
        fence.nodes = (0..limits::NODES_MAX).map(|_| fence.nodes[0].clone()).collect();
        let keep = Operation::KeepFences { fences: vec![fence], until: Revision(revision) };
        plane.run_unchecked(keep).expect("stores");
        let expected = match revision + 1 - first {
            stored if stored < room => None,
            stored => Some(Revision(first + stored - room)),
        };
        assert_eq!(query::deleted_fences_before(&plane.store).expect("reads"), expected);
    }
    assert_eq!(query::kept_fence(&plane.store, Revision(first)).expect("reads"), None);
}
