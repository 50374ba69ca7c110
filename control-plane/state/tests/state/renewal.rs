//! Renewal, successors and enrolment tokens.

use revoq_credentials::limits::{CERTIFICATES_PER_DEVICE_MAX, UNUSED_SUCCESSORS_MAX};
use revoq_credentials::*;
use revoq_state::certificates::renewal::{RenewalCommand, RenewalPolicy, RenewalProof};
use revoq_state::*;

use crate::replay::{copy, replay, restore};
use crate::support::*;

const WITHDRAW: Transition = Transition::Revoke(RevocationReason::PrivilegeWithdrawn);
const TOKEN: Fingerprint = Fingerprint([7; 32]);

/// Returns a control plane with renewal enabled, and the first certificate of the device `pump`.
pub(crate) fn start() -> (TestControlPlane, NewCertificate) {
    let (mut plane, first) = start_in_format_3();
    migrate(&mut plane);
    (plane, first)
}

pub(crate) fn migrate(plane: &mut TestControlPlane) {
    while !query::has_format_4(&plane.store).expect("reads") {
        plane.run_unchecked(Operation::MigrateToFormat4 { has_unknown_brokers: false }).expect("migrates");
    }
}

pub(crate) fn start_in_format_3() -> (TestControlPlane, NewCertificate) {
    let mut plane = TestControlPlane::new();
    plane.run_unchecked(Operation::Repair {}).expect("enables audit records");
    let policy = Some(RenewalPolicy { authority: None, ttl_ms: DAY, accepts_external: true });
    plane.run(RenewalCommand::SetPolicy { tenant: TenantName::default(), policy }.into()).expect("enables");
    plane.run(create_device("default", "pump", &[("hall", "3")])).expect("creates");
    let first = plane.add("pump", 0, Some("ca"));
    (plane, first)
}

fn issue(plane: &mut TestControlPlane, proof: RenewalProof) -> Result<NewCertificate, Refusal> {
    let number = u32::try_from(plane.revision.0 % (1 << 32)).expect("32 bits");
    let new = certificate("default", "pump", number, Some("ca"), plane.time);
    plane.run_unchecked(RenewalCommand::Issue { certificate: Box::new(new.clone()), proof }.into())?;
    Ok(new)
}

pub(crate) fn renew(plane: &mut TestControlPlane, old: &NewCertificate) -> Result<NewCertificate, Refusal> {
    issue(plane, RenewalProof::Certificate(old.fingerprint))
}

pub(crate) fn connect(plane: &mut TestControlPlane, used: &NewCertificate) {
    for operation in plan::supersessions(&plane.store, &used.fingerprint).expect("reads") {
        plane.run_unchecked(operation).expect("supersedes");
    }
}

pub(crate) fn renew_and_connect(plane: &mut TestControlPlane, old: &NewCertificate) -> NewCertificate {
    let new = renew(plane, old).expect("renews");
    connect(plane, &new);
    new
}

fn create_token(plane: &mut TestControlPlane) {
    let tenant = TenantName::default();
    let device = name("pump");
    let not_after = plane.time.plus(DAY);
    plane
        .run(RenewalCommand::CreateToken { tenant, device, fingerprint: TOKEN, not_after }.into())
        .expect("creates");
}

fn is_allowed(plane: &TestControlPlane, certificate: &NewCertificate) -> bool {
    plane.verdict(certificate) == AdmissionVerdict::Allow
}

fn owners() -> Vec<Selector> {
    let label = Selector::Label { tenant: TenantName::default(), key: name("hall"), value: name("3") };
    vec![label, device("pump"), authority_selector("ca"), Selector::Tenant(TenantName::default())]
}

#[test]
fn a_denial_stops_later_renewals_and_reaches_earlier_ones() {
    let (_, first) = start();
    let selectors = owners().into_iter().chain([Selector::Id(first.id)]);
    for (selector, start) in
        selectors.flat_map(|of| [start, start_in_format_3].map(|start| (of.clone(), start)))
    {
        for transition in [Transition::Suspend, WITHDRAW, Transition::Delete] {
            if matches!((&selector, transition), (Selector::Tenant(_), Transition::Delete)) {
                continue;
            }
            let (mut plane, _) = start();
            let second = renew(&mut plane, &first).expect("renews");
            let third = renew(&mut plane, &second).expect("renews");
            let delayed = plan::supersessions(&plane.store, &second.fingerprint).expect("reads").remove(0);
            assert_eq!(plane.transition(selector.clone(), transition).expect("denies").changed, 3);
            plane.run_unchecked(delayed).expect("is never refused");
            for one in [&first, &second, &third] {
                assert!(
                    !is_allowed(&plane, one) && renew(&mut plane, one).is_err(),
                    "{transition} {selector}"
                );
            }
            if transition == Transition::Suspend {
                plane.transition(selector.clone(), Transition::Reactivate).expect("reactivates");
                assert!(is_allowed(&plane, &third), "{selector}");
            }
        }
    }
}

#[test]
fn reactivating_a_predecessor_keeps_the_suspension_of_its_successor() {
    let (mut plane, first) = start();
    let second = renew(&mut plane, &first).expect("renews");
    let third = renew(&mut plane, &second).expect("renews");
    plane.transition(Selector::Id(first.id), Transition::Suspend).expect("suspends");
    plane.transition(Selector::Id(second.id), Transition::Suspend).expect("suspends");
    plane.transition(Selector::Id(first.id), Transition::Reactivate).expect("reactivates");
    assert_eq!([&first, &second, &third].map(|one| is_allowed(&plane, one)), [true, false, false]);
}

#[test]
fn unused_successors_are_limited_and_superseded_by_the_first_that_connects() {
    let (mut plane, first) = start();
    let unused: Vec<_> =
        (0..UNUSED_SUCCESSORS_MAX).map(|_| renew(&mut plane, &first).expect("renews")).collect();
    let refusal = renew(&mut plane, &first).expect_err("the limit is reached");
    assert!(refusal.to_string().contains("unused_successors_max"), "{refusal}");
    assert!(is_allowed(&plane, &first));
    connect(&mut plane, &unused[0]);
    assert!(is_allowed(&plane, &unused[0]));
    assert!(unused[1..].iter().chain([&first]).all(|one| plane.view.is_superseded(&principal(one))));
}

#[test]
fn revocation_reaches_the_end_of_the_longest_chain_also_after_pruning() {
    let (mut plane, _) = start();
    let manufacturers = plane.add("pump", 1, None);
    let mut last = manufacturers.clone();
    for count in 3..=CERTIFICATES_PER_DEVICE_MAX {
        plane.time = plane.time.plus(if count == CERTIFICATES_PER_DEVICE_MAX { 300 * DAY } else { 0 });
        last = renew_and_connect(&mut plane, &last);
    }
    assert_eq!(renew(&mut plane, &last).expect_err("the device is full").code(), "limit");
    let mut pruned = copy(&plane);
    pruned.time = START.plus(366 * DAY);
    let latest = renew(&mut pruned, &last).expect("expired certificates make room");
    assert_eq!(pruned.counts().certificates, 4);
    for (mut plane, last) in [(plane, last), (pruned, latest)] {
        assert!(is_allowed(&plane, &last));
        plane.transition(Selector::Id(manufacturers.id), WITHDRAW).expect("revokes");
        assert_eq!(plane.verdict(&last), AdmissionVerdict::Deny(RejectionCause::Certificate(State::Revoked)));
        plane.transition(device("pump"), Transition::Delete).expect("deletes");
        // The renewal policy and the list of gaps remain.
        assert_eq!(plane.store.rows().filter(|(key, _)| key.starts_with(b"y")).count(), 2);
    }
}

#[test]
fn a_token_works_once_and_only_while_it_and_its_device_are_valid() {
    let (mut plane, _) = start();
    create_token(&mut plane);
    let enrol = |plane: &mut TestControlPlane| issue(plane, RenewalProof::Token(TOKEN));
    for selector in owners() {
        let mut denied = copy(&plane);
        denied.transition(selector, Transition::Suspend).expect("suspends");
        enrol(&mut denied).expect_err("suspended");
    }
    let mut recreated = copy(&plane);
    recreated.transition(device("pump"), Transition::Delete).expect("deletes");
    recreated.run(create_device("default", "pump", &[])).expect("creates");
    enrol(&mut recreated).expect_err("the token belonged to the deleted device");
    enrol(&mut TestControlPlane { time: START.plus(DAY + 1), ..copy(&plane) }).expect_err("expired");
    enrol(&mut plane).expect("enrols");
    enrol(&mut plane).expect_err("used");
}

#[test]
fn forced_recovery_deletes_the_enrolment_tokens() {
    let (mut survivor, _) = start();
    create_token(&mut survivor);
    issue(&mut copy(&survivor), RenewalProof::Token(TOKEN)).expect("enrols in the lost history");
    crate::epochs::force(&mut survivor);
    issue(&mut survivor, RenewalProof::Token(TOKEN)).expect_err("the token was used");
}

#[test]
fn replay_restores_successors_and_supersession_but_no_token() {
    let (mut lost, first) = start();
    create_token(&mut lost);
    let backup = copy(&lost);
    let enrolled = issue(&mut lost, RenewalProof::Token(TOKEN)).expect("enrols");
    let stolen = renew_and_connect(&mut lost, &enrolled);
    lost.transition(Selector::Id(enrolled.id), WITHDRAW).expect("revokes");
    let second = renew_and_connect(&mut lost, &first);
    // The second round replays the audit log of the restored cluster.
    for _ in 0..2 {
        let mut restored = restore(&backup);
        renew(&mut restored, &first).expect_err("the cluster is closed");
        assert_eq!(replay(&mut restored, &lost), Vec::<String>::new());
        let until = query::audit_head(&lost.store).expect("reads").expect("entries");
        restored.run(Operation::NoteReplay { until, is_complete: true, progress: None }).expect("opens");
        assert!(is_allowed(&restored, &second));
        for denied in [&first, &enrolled, &stolen] {
            assert!(!is_allowed(&restored, denied) && renew(&mut restored, denied).is_err());
        }
        issue(&mut restored, RenewalProof::Token(TOKEN)).expect_err("the token may have been used");
        lost = copy(&restored);
        restored.transition(Selector::Id(first.id), WITHDRAW).expect("revokes");
        assert!(!is_allowed(&restored, &second));
    }
}
