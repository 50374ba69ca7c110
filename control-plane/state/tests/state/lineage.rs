//! Denials reach successors, and the certificates whose rows a recovery lost.

use revoq_credentials::lineage::{BACKDATED_MS, issued_serial};
use revoq_credentials::*;
use revoq_state::certificates::renewal;
use revoq_state::query::lineages;
use revoq_state::recovery::PENDING_BY_TIME_MAX;
use revoq_state::*;

use crate::epochs::{confirm_time, force};
use crate::renewal::{connect, migrate, renew, renew_and_connect, start, start_in_format_3};
use crate::replay::{copy, replay, restore};
use crate::support::*;

pub(crate) const SUPERSEDE: Transition = Transition::Revoke(RevocationReason::Superseded);
const UNSPECIFIED: Transition = Transition::Revoke(RevocationReason::Unspecified);
const DENIALS: [Transition; 4] = [Transition::Suspend, UNSPECIFIED, REVOKE, Transition::Delete];

/// Issues a certificate from the authority `old`, and renews it twice with `ca`. Returns the first and last.
fn exchange(plane: &mut TestControlPlane) -> (NewCertificate, NewCertificate) {
    plane.run(create_authority("default", "old")).expect("creates");
    let first = plane.add("pump", 1, Some("old"));
    plane.time = plane.time.plus(DAY);
    let second = renew_and_connect(plane, &first);
    (first, renew_and_connect(plane, &second))
}

fn issued_before(authority: Option<&str>, time: Millis) -> Selector {
    Selector::IssuedBefore { tenant: TenantName::default(), authority: authority.map(name), time }
}

fn verdict(plane: &TestControlPlane, certificate: &NewCertificate) -> AdmissionVerdict {
    let mut principal = principal(certificate);
    if let TransportCredential::Certificate { not_before, .. } = &mut principal.credential {
        *not_before = certificate.not_before;
    }
    plane.view.verdict(&principal, plane.time)
}

/// Decides as a broker node does, which has an unknown certificate recorded first.
pub(crate) fn admits(plane: &mut TestControlPlane, certificate: &NewCertificate) -> bool {
    if verdict(plane, certificate) == AdmissionVerdict::Deny(RejectionCause::Unrecorded) {
        plane
            .run(Operation::RecordCertificate { certificate: Box::new(certificate.clone()) })
            .expect("records");
    }
    verdict(plane, certificate) == AdmissionVerdict::Allow
}

#[test]
fn every_denial_of_an_authority_but_superseded_reaches_successors_in_one_change() {
    let (mut base, unrelated) = start();
    let (_, last) = exchange(&mut base);
    for transition in DENIALS {
        let mut plane = copy(&base);
        plane.transition(authority_selector("old"), transition).expect("denies");
        assert_eq!(plane.changes().len(), 1);
        assert!(plane.affected.iter().any(|affected| affected.concerns(&principal(&last))));
        let affected = lineages::affected_by(&base.store, plane.changes()).expect("reads");
        assert_eq!(affected.iter().map(|one| one.certificates).sum::<u64>(), 1);
        assert_eq!(plane.view.ends_session(&principal(&last)), transition != Transition::Suspend);
        assert!(!admits(&mut plane, &last) && renew(&mut plane, &last).is_err(), "{transition}");
        assert!(admits(&mut plane, &unrelated));
    }
}

#[test]
fn a_retired_predecessor_spares_its_successors_until_it_is_denied_again() {
    let (mut base, _) = start();
    let (first, last) = exchange(&mut base);
    base.transition(authority_selector("old"), SUPERSEDE).expect("retires");
    let mut deleted = copy(&base);
    deleted.transition(Selector::Id(first.id), Transition::Delete).expect("deletes");
    deleted.transition(authority_selector("old"), Transition::Delete).expect("deletes");
    let by_time = [None, Some("old")].map(|authority| issued_before(authority, START.plus(1)));
    for selector in [authority_selector("old"), Selector::Id(first.id)].into_iter().chain(by_time) {
        for mut plane in [copy(&base), copy(&deleted)] {
            assert!(admits(&mut plane, &last));
            for transition in [Transition::Suspend, Transition::Reactivate, UNSPECIFIED] {
                plane.transition(selector.clone(), transition).expect("changes");
                assert_eq!(
                    admits(&mut plane, &last),
                    transition == Transition::Reactivate,
                    "{transition} {selector}"
                );
                assert!(!admits(&mut plane, &first));
            }
            for transition in [SUPERSEDE, Transition::Reactivate, Transition::Delete] {
                let _ = plane.transition(selector.clone(), transition);
                assert!(!admits(&mut plane, &last), "{transition} {selector}");
            }
        }
    }
}

#[test]
fn superseding_or_deleting_a_suspended_predecessor_frees_no_successor() {
    let (mut base, _) = start();
    base.run(create_authority("default", "old")).expect("creates");
    let first = base.add("pump", 1, Some("old"));
    let unused = renew(&mut base, &first).expect("renews");
    for selector in [Selector::Id(first.id), authority_selector("old")] {
        let mut plane = copy(&base);
        for transition in [Transition::Suspend, SUPERSEDE, Transition::Delete, Transition::Reactivate] {
            plane.transition(selector.clone(), transition).expect("changes");
            assert_eq!(
                admits(&mut plane, &unused),
                transition == Transition::Reactivate,
                "{transition} {selector}"
            );
        }
    }
}

#[test]
fn a_predecessor_that_is_registered_again_keeps_its_successors() {
    let (mut plane, _) = start();
    let first = plane.add("pump", 1, None);
    let second = renew_and_connect(&mut plane, &first);
    plane.transition(Selector::Id(first.id), Transition::Delete).expect("deletes");
    let again = NewCertificate { id: CertificateId([1; 16]), ..first };
    plane.run(add_certificate(&again)).expect("registers");
    assert!(admits(&mut plane, &again) && admits(&mut plane, &second));
    let mut released = copy(&plane);
    released.transition(Selector::Id(second.id), Transition::Delete).expect("deletes");
    assert!(admits(&mut released, &again) && released.certificate(&again).is_some());
    plane.transition(Selector::Fingerprint(again.fingerprint), REVOKE).expect("revokes");
    assert!(!admits(&mut plane, &second));
}

#[test]
fn an_upgrade_applies_earlier_compromises_and_reports_other_denials() {
    let (mut base, _) = start_in_format_3();
    let (first, last) = exchange(&mut base);
    let mut forgotten = copy(&base);
    forgotten.transition(Selector::Id(first.id), Transition::Delete).expect("deletes");
    let spared = |plane: &TestControlPlane| lineages::spared_by_upgrade(&plane.store, None).expect("reads");
    for (transition, base) in
        DENIALS.into_iter().chain([SUPERSEDE]).flat_map(|of| [(of, &base), (of, &forgotten)])
    {
        let mut plane = copy(base);
        plane.transition(authority_selector("old"), transition).expect("denies");
        assert!(admits(&mut plane, &last));
        migrate(&mut plane);
        assert_eq!(admits(&mut plane, &last), transition != REVOKE, "{transition:?}");
        if [REVOKE, SUPERSEDE].contains(&transition) {
            assert_eq!(spared(&plane), []);
            continue;
        }
        assert_eq!(spared(&plane), [("authority default/old".to_owned(), 1)]);
        for decision in [SUPERSEDE, UNSPECIFIED] {
            let mut plane = copy(&plane);
            plane.transition(authority_selector("old"), decision).expect("decides");
            assert_eq!((admits(&mut plane, &last), spared(&plane)), (decision == SUPERSEDE, Vec::new()));
        }
    }
}

/// A certificate that the lost cluster issued a day after the backup. It has no tag, as in release 0.3.0.
fn lost(backup: &TestControlPlane, device: &str, number: u32) -> NewCertificate {
    certificate("default", device, number, Some("ca"), backup.time.plus(DAY - BACKDATED_MS))
}

/// Gives a certificate the serial number that this cluster would.
fn signed(
    plane: &TestControlPlane,
    new: NewCertificate,
    predecessor: Option<&NewCertificate>,
) -> NewCertificate {
    let position = query::position(&plane.store).expect("reads");
    let serial =
        issued_serial(new.id.0.map(|byte| byte | 0x40), position, predecessor.map(|old| &old.fingerprint));
    NewCertificate { serial: Serial::from_bytes(&serial).expect("a serial"), ..new }
}

/// Restores a backup after two days, and opens the cluster after replaying the audit log of `log`.
fn recover(backup: &TestControlPlane, log: &TestControlPlane) -> TestControlPlane {
    let mut plane = restore(&TestControlPlane { time: backup.time.plus(2 * DAY), ..copy(backup) });
    assert_eq!(replay(&mut plane, log), Vec::<String>::new());
    open(&mut plane, log);
    plane
}

pub(crate) fn open(plane: &mut TestControlPlane, log: &TestControlPlane) {
    let until = query::audit_head(&log.store).expect("reads").expect("entries");
    plane.run(Operation::NoteReplay { until, is_complete: true, progress: None }).expect("opens");
}

#[test]
fn every_denial_reaches_a_lost_certificate_before_and_after_it_is_recorded() {
    let (mut backup, _) = start();
    let (first, last) = exchange(&mut backup);
    let label = Selector::Label { tenant: TenantName::default(), key: name("hall"), value: name("3") };
    let by_time = issued_before(Some("ca"), backup.time.plus(2 * DAY));
    let policy = Some(renewal::RenewalPolicy { authority: None, ttl_ms: DAY, accepts_external: false });
    backup
        .run(renewal::RenewalCommand::SetPolicy { tenant: TenantName::default(), policy }.into())
        .expect("sets");
    let untagged = lost(&backup, "pump", 100);
    for selector in [
        device("pump"),
        label,
        by_time,
        Selector::Id(last.id),
        authority_selector("old"),
        Selector::Id(first.id),
    ] {
        for transition in
            DENIALS.into_iter().filter(|of| (*of, &selector) != (Transition::Delete, &Selector::Id(first.id)))
        {
            for (new, is_recorded) in [&untagged, &signed(&backup, untagged.clone(), Some(&last))]
                .into_iter()
                .flat_map(|new| [(new, false), (new, true)])
            {
                let mut plane = recover(&backup, &backup);
                assert!(!is_recorded || admits(&mut plane, new));
                plane.transition(selector.clone(), transition).expect("denies");
                if (&selector, transition) == (&device("pump"), Transition::Delete) {
                    plane.run(create_device("default", "pump", &[])).expect("creates it again");
                }
                assert!(!admits(&mut plane, new), "{transition} {selector} {is_recorded}");
                if transition == Transition::Suspend {
                    plane.transition(selector.clone(), Transition::Reactivate).expect("reactivates");
                    assert!(admits(&mut plane, new), "{selector} {is_recorded}");
                }
            }
        }
    }
}

#[test]
fn a_lost_certificate_renews_and_its_tag_keeps_it_apart_from_other_certificates() {
    let (mut backup, first) = start();
    let (_, other) = exchange(&mut backup);
    let mut plane = recover(&backup, &backup);
    assert_eq!(verdict(&plane, &other), AdmissionVerdict::Allow, "a recorded certificate needs no lookup");
    let [renewed, direct] = [
        signed(&backup, lost(&backup, "pump", 100), Some(&first)),
        signed(&backup, lost(&backup, "new", 101), None),
    ];
    plane.transition(authority_selector("old"), REVOKE).expect("revokes");
    assert!(admits(&mut plane, &renewed) && admits(&mut plane, &direct));
    connect(&mut plane, &renewed);
    assert!(plane.view.is_superseded(&principal(&first)));
    plane.transition(Selector::Id(direct.id), REVOKE).expect("revokes");
    let mut again = recover(&backup, &plane);
    assert!(admits(&mut again, &renewed) && !admits(&mut again, &direct));
    let next = renew(&mut again, &renewed).expect("renews");
    assert_eq!(verdict(&again, &next), AdmissionVerdict::Allow);
}

#[test]
fn a_certificate_whose_predecessor_is_lost_too_needs_approval_and_is_linked_later() {
    let (backup, _) = start();
    let mut plane = recover(&backup, &backup);
    let first = signed(&backup, lost(&backup, "new", 100), None);
    let second = signed(&backup, lost(&backup, "new", 101), Some(&first));
    assert!(!admits(&mut plane, &second));
    plane.transition(Selector::Id(second.id), Transition::Reactivate).expect("approves");
    assert!(admits(&mut plane, &second) && admits(&mut plane, &first));
    plane.transition(Selector::Id(first.id), REVOKE).expect("revokes");
    assert!(!admits(&mut plane, &second));
}

#[test]
fn another_certificate_of_the_device_does_not_replace_the_approval() {
    let (backup, _) = start();
    let mut plane = recover(&backup, &backup);
    assert!(!admits(
        &mut plane,
        &signed(&backup, lost(&backup, "pump", 101), Some(&lost(&backup, "pump", 100)))
    ));
    assert!(!admits(&mut recover(&backup, &backup), &lost(&backup, "pump", 101)));

    plane.time = plane.time.plus(DAY);
    let unrelated = Box::new(certificate("default", "new", 102, None, START));
    plane.run(Operation::AddCertificate { certificate: unrelated }).expect("registers");
    assert!(!admits(&mut plane, &lost(&backup, "new", 103)));
}

#[test]
fn superseding_a_lost_certificate_that_was_suspended_frees_no_successor() {
    let (backup, _) = start();
    let mut plane = recover(&backup, &backup);
    let first = signed(&backup, lost(&backup, "new", 100), None);
    let second =
        signed(&backup, certificate("default", "new", 101, Some("ca"), backup.time.plus(DAY)), Some(&first));
    for transition in [Transition::Suspend, SUPERSEDE] {
        plane.transition(issued_before(None, backup.time.plus(DAY + 1)), transition).expect("denies");
    }
    assert!(!admits(&mut plane, &first) && !admits(&mut plane, &second));
    plane.transition(Selector::Id(first.id), Transition::Reactivate).expect("reactivates");
    assert!(admits(&mut plane, &second));
}

#[test]
fn denying_a_device_reaches_a_certificate_that_a_wrong_clock_placed_outside_the_gap() {
    let (backup, _) = start();
    let stray = certificate("default", "pump", 100, Some("ca"), START.minus(DAY));
    for transition in DENIALS {
        let mut plane = recover(&backup, &backup);
        plane.transition(device("pump"), transition).expect("denies");
        assert!(plane.affected.iter().any(|affected| affected.concerns(&principal(&stray))));
        if transition == Transition::Delete {
            plane.time = plane.time.plus(DAY);
            let new = plane.add("pump", 101, Some("ca"));
            assert_eq!(verdict(&plane, &new), AdmissionVerdict::Allow);
        }
        assert!(!admits(&mut plane, &stray), "{transition}");
    }
}

#[test]
fn denials_reach_lost_certificates_although_the_recovering_replica_has_a_slow_clock() {
    let label = Selector::Label { tenant: TenantName::default(), key: name("hall"), value: name("3") };
    for (backup, old) in [start(), start_in_format_3()] {
        let new = signed(&backup, lost(&backup, "pump", 100), Some(&old));
        let now = backup.time.plus(2 * DAY);
        let unrelated = signed(&backup, lost(&backup, "valve", 101), None);
        for selector in [Selector::Id(old.id), label.clone(), issued_before(None, now)] {
            for slow in [backup.time.minus(DAY), backup.time.plus(DAY / 2)] {
                let variants = [(false, false), (false, true), (true, false), (true, true)];
                let cases = DENIALS.into_iter().flat_map(|of| variants.map(|variant| (of, variant)));
                for (transition, (is_forced, is_early)) in cases {
                    let case = format!("{transition} {selector} {slow} {is_forced} {is_early}");
                    let mut plane = TestControlPlane { time: slow, ..copy(&backup) };
                    if is_forced {
                        force(&mut plane);
                    } else {
                        plane = restore(&plane);
                    }
                    if is_early {
                        plane.transition(selector.clone(), transition).expect("denies");
                    }
                    if !is_forced {
                        open(&mut plane, &backup);
                    }
                    let mut unconfirmed = copy(&plane);
                    if !is_early {
                        unconfirmed.transition(selector.clone(), transition).expect("denies");
                    }
                    migrate(&mut unconfirmed);
                    unconfirmed.time = now;
                    assert!(!admits(&mut unconfirmed, &new), "before the confirmation: {case}");
                    migrate(&mut plane);
                    plane.time = now;
                    confirm_time(&mut plane);
                    if !is_early {
                        plane.transition(selector.clone(), transition).expect("denies");
                    }
                    assert!(!admits(&mut plane, &new), "{case}");
                    let is_selected = matches!(selector, Selector::IssuedBefore { .. });
                    assert_eq!(admits(&mut plane, &unrelated), !is_selected, "{case}");
                    let later =
                        signed(&plane, certificate("default", "fan", 102, Some("ca"), now.plus(DAY)), None);
                    plane.time = now.plus(DAY);
                    assert_eq!(verdict(&plane, &later), AdmissionVerdict::Allow, "the gap has ended: {case}");
                }
            }
        }
    }
}

#[test]
fn denials_reach_lost_certificates_although_cluster_time_was_wrong() {
    let (mut backup, old) = start();
    let policy = Some(renewal::RenewalPolicy { authority: None, ttl_ms: DAY, accepts_external: false });
    backup.time = backup.time.plus(10 * DAY);
    backup
        .run(renewal::RenewalCommand::SetPolicy { tenant: TenantName::default(), policy }.into())
        .expect("sets");
    let label = Selector::Label { tenant: TenantName::default(), key: name("hall"), value: name("3") };
    let early = backup.time.minus(5 * DAY);
    let late = backup.time.plus(5 * DAY);
    let issued = |time| certificate("default", "pump", 100, Some("ca"), time);
    // An earlier restore from the same backup began an epoch, which is lost too.
    let other = restore(&TestControlPlane { time: late, ..copy(&backup) });
    let signers = [(&backup, early), (&backup, late), (&other, early), (&other, late)];
    let all = signers.map(|(plane, time)| signed(plane, issued(time), Some(&old)));
    for new in all.into_iter().chain([issued(late)]) {
        let by_time = issued_before(None, new.not_before.plus(DAY));
        for selector in [Selector::Id(old.id), label.clone(), by_time] {
            for (transition, time) in DENIALS.into_iter().flat_map(|of| [(of, early), (of, late)]) {
                let mut plane = recover(&backup, &backup);
                confirm_time(&mut plane);
                assert!(admits(&mut TestControlPlane { time: late, ..copy(&plane) }, &new));
                plane.time = time;
                plane.transition(selector.clone(), transition).expect("denies");
                plane.time = late;
                assert!(!admits(&mut plane, &new), "{} {transition} {selector} at {time}", new.serial);
            }
        }
    }
}

#[test]
fn a_cutoff_after_the_recovery_selects_a_lost_certificate_with_a_later_date() {
    let (backup, _) = start();
    let late = backup.time.plus(5 * DAY);
    let new = signed(&backup, certificate("default", "new", 100, Some("ca"), late), None);
    for is_recorded in [false, true] {
        let mut plane = recover(&backup, &backup);
        let by_time = issued_before(None, plane.time.plus(1));
        if is_recorded {
            confirm_time(&mut plane);
        }
        plane.time = late;
        assert!(!is_recorded || admits(&mut plane, &new));
        plane.transition(by_time, REVOKE).expect("revokes");
        assert!(!admits(&mut plane, &new), "{is_recorded}");
    }
}

/// Whether the denial at `revision` is the last one that format 4 has recorded as missing a date.
fn has_missed_a_date(plane: &TestControlPlane, revision: Revision) -> bool {
    let rows = revoq_rows::Reader::scan_prefix(&plane.store, b"dm".to_vec(), 1).expect("reads");
    let decode = |row: &[u8]| {
        minicbor::decode::<(Revision, Revision, query::future_dates::FutureDate)>(row).expect("decodes")
    };
    rows.first().is_some_and(|(_, row)| decode(row).1 == revision)
}

fn suspend_by_time(plane: &mut TestControlPlane, cutoff: Millis, now: Millis) -> Revision {
    plane.time = now;
    plane.transition(issued_before(None, cutoff), Transition::Suspend).expect("suspends").revision
}

#[test]
fn a_date_beyond_the_clock_tolerance_needs_a_repeat_only_of_denials_before_format_5() {
    let (mut plane, _) = start();
    let early = START.plus(1);
    let date = START.plus(DAY);
    plane.time = date;
    let misdated = plane.add("valve", 100, Some("ca"));
    let tolerated = date.minus(2 * limits::SKEW_TOLERANCE_MS);
    let cases = [(early, tolerated), (early, tolerated.minus(1)), (date.plus(1), START), (date, START)];
    let revisions = cases.map(|(cutoff, now)| suspend_by_time(&mut plane, cutoff, now));
    plane.transition(Selector::Id(misdated.id), REVOKE).expect("revokes");
    let repeat = suspend_by_time(&mut plane, early, START);
    assert!(
        !formats::format_4::needs_repeat(&plane.store, None, revisions[1]).expect("reads"),
        "during a hold"
    );
    crate::epochs::finalize(&mut plane);
    plane.time = date;
    plane.add("valve", 101, Some("ca"));
    let later = suspend_by_time(&mut plane, early, START);
    let needs_repeat = |scope: Option<&str>, revision| {
        formats::format_4::needs_repeat(&plane.store, scope.map(name).as_ref(), revision).expect("reads")
    };
    assert_eq!(revisions.map(|revision| needs_repeat(None, revision)), [false, true, true, true]);
    assert_eq!([repeat, later].map(|revision| needs_repeat(None, revision)), [false; 2]);
    assert_eq!(["default", "acme"].map(|scope| needs_repeat(Some(scope), revisions[1])), [true, false]);
}

#[test]
fn a_replayed_denial_by_time_is_in_doubt_only_if_the_original_was() {
    let (mut backup, _) = start();
    backup.time = START.plus(DAY);
    backup.add("valve", 100, Some("ca"));
    for (time, is_missed) in [(START, true), (backup.time, false)] {
        let mut plane = recover(&backup, &backup);
        replay_as_of(&mut plane, time, issued_before(None, START.plus(1)), REVOKE);
        assert_eq!(has_missed_a_date(&plane, plane.revision), is_missed);
    }
}

#[test]
fn the_future_date_of_a_superseded_certificate_casts_doubt_until_its_successors_are_revoked() {
    for is_deleted in [false, true] {
        let (mut plane, _) = start();
        plane.time = START.plus(DAY);
        let misdated = certificate("default", "pump", 100, None, START);
        plane.run(add_certificate(&misdated)).expect("registers");
        plane.time = START.plus(2);
        let successor = renew_and_connect(&mut plane, &misdated);
        if is_deleted {
            plane.transition(Selector::Id(misdated.id), Transition::Delete).expect("deletes");
        }
        let missed = suspend_by_time(&mut plane, START.plus(1), START.plus(3));
        assert!(admits(&mut plane, &successor));
        assert!(has_missed_a_date(&plane, missed), "{is_deleted}");
        plane.transition(Selector::Id(misdated.id), REVOKE).expect("revokes");
        let repeat = suspend_by_time(&mut plane, START.plus(1), START.plus(3));
        assert!(!admits(&mut plane, &successor) && !has_missed_a_date(&plane, repeat), "{is_deleted}");
    }
}

#[test]
fn a_full_page_of_revoked_certificates_may_hide_another_future_date() {
    let (mut plane, _) = start();
    let page = u32::try_from(limits::PAGE_SIZE_MAX).expect("fits");
    for number in 1..=page {
        plane.time = START.plus(DAY);
        let misdated = plane.add("valve", 100 + number, Some("ca"));
        plane.transition(Selector::Id(misdated.id), REVOKE).expect("revokes");
        if number >= page - 1 {
            let revision = suspend_by_time(&mut plane, START.plus(1), START);
            assert_eq!(has_missed_a_date(&plane, revision), number == page);
        }
    }
}

#[test]
fn a_cutoff_is_in_doubt_if_it_misses_a_lost_certificate_because_the_recovery_has_a_future_date() {
    let (backup, _) = start();
    let now = backup.time.plus(1);
    let late = backup.time.plus(5 * DAY);
    let new = signed(&backup, certificate("default", "new", 100, Some("ca"), late), None);
    let recovered = recover(&backup, &backup);
    for (cutoff, is_missed) in [(now, true), (recovered.time, true), (recovered.time.plus(1), false)] {
        let mut plane = TestControlPlane { time: now, ..copy(&recovered) };
        let by_time = issued_before(None, cutoff);
        let revision = plane.transition(by_time, REVOKE).expect("revokes").revision;
        plane.time = late;
        assert_eq!(
            [admits(&mut plane, &new), has_missed_a_date(&plane, revision)],
            [is_missed; 2],
            "{cutoff}"
        );
    }
}

#[test]
fn a_certificate_that_an_earlier_release_lost_is_recognized_at_any_time() {
    let (mut backup, old) = start_in_format_3();
    backup.time = backup.time.plus(10 * DAY);
    backup.run(create_device("default", "valve", &[])).expect("creates");
    let mut plane = recover(&backup, &backup);
    migrate(&mut plane);
    confirm_time(&mut plane);
    plane.time = backup.time.plus(5 * DAY);
    for time in [backup.time.minus(5 * DAY), plane.time] {
        let new = certificate("default", "pump", 100, Some("ca"), time);
        assert_eq!(verdict(&plane, &new), AdmissionVerdict::Deny(RejectionCause::Unrecorded));
    }
    assert_eq!(verdict(&plane, &old), AdmissionVerdict::Allow);
}

#[test]
fn certificates_that_follow_a_recovery_add_nothing_to_views() {
    let (backup, _) = start();
    let mut plane = recover(&backup, &backup);
    let new = signed(&plane, certificate("default", "pump", 100, Some("ca"), plane.time), None);
    plane.run(Operation::AddCertificate { certificate: Box::new(new.clone()) }).expect("issues");
    assert_eq!(plane.changes(), [Change::Registered(new.fingerprint)], "this only invalidates caches");
    assert_eq!(verdict(&plane, &new), AdmissionVerdict::Allow);
}

#[test]
fn a_denial_by_time_replaces_only_those_that_it_includes() {
    let (backup, _) = start();
    let mut plane = recover(&backup, &backup);
    for days in [3, 4, 5, 1] {
        plane.transition(issued_before(None, backup.time.plus(days * DAY)), REVOKE).expect("revokes");
    }
    assert_eq!(pending_rows(&plane), 2);
    assert!(!admits(&mut plane, &signed(&backup, lost(&backup, "new", 100), None)));
}

fn pending_rows(plane: &TestControlPlane) -> usize {
    let rows = revoq_rows::Reader::scan(&plane.store, b"gj", b"gm", usize::MAX).expect("reads").len();
    assert_eq!(query::pending_transition_count(&plane.store).expect("reads"), rows as u64);
    rows
}

/// Makes a transition as the replay of one from `time`.
fn replay_as_of(plane: &mut TestControlPlane, time: Millis, selector: Selector, transition: Transition) {
    let command = Command::new("alice", plane.time, change_state(selector, transition));
    plane.run_command(&Command { original_time: Some(time), ..command }).expect("replays");
}

#[test]
fn transitions_by_time_are_exact_up_to_their_limit_and_lose_no_denial_beyond_it() {
    let (backup, _) = start();
    let cutoff = |step: usize| backup.time.plus(DAY - 1_000 * step as u64);
    let transition = |step: usize| [Transition::Suspend, Transition::Reactivate][step % 2];
    for is_replayed in [false, true] {
        let mut plane = recover(&backup, &backup);
        let time = if is_replayed { cutoff(0) } else { plane.time };
        for count in 1..=PENDING_BY_TIME_MAX + 10 {
            replay_as_of(&mut plane, time, issued_before(None, cutoff(count)), transition(count));
            assert_eq!(pending_rows(&plane), count.min(PENDING_BY_TIME_MAX));
            for step in (PENDING_BY_TIME_MAX - 5..=count).chain([1]) {
                let new =
                    certificate("default", "new", 100, Some("ca"), cutoff(step).minus(BACKDATED_MS + 1));
                let is_admitted = admits(&mut copy(&plane), &signed(&backup, new, None));
                let is_merged = count > PENDING_BY_TIME_MAX && step >= PENDING_BY_TIME_MAX - 1;
                match transition(step) {
                    Transition::Suspend => assert!(!is_admitted, "{step} of {count}"),
                    _ => assert!(is_admitted || is_merged, "{step} of {count}"),
                }
            }
        }
        for step in [0, 1_000] {
            plane.transition(issued_before(None, cutoff(step)), REVOKE).expect("revokes");
            assert_eq!(pending_rows(&plane), PENDING_BY_TIME_MAX + 1, "a new kind gets one row");
        }
        let new = certificate("default", "new", 100, Some("ca"), cutoff(1).minus(BACKDATED_MS));
        assert!(!admits(&mut plane, &signed(&backup, new, None)));
    }
}

#[test]
fn a_replayed_denial_reaches_the_certificates_of_an_earlier_recovery_at_any_time() {
    let (backup, _) = start();
    let new = signed(&backup, lost(&backup, "pump", 100), None);
    let first = recover(&backup, &backup);
    let label = Selector::Label { tenant: TenantName::default(), key: name("hall"), value: name("3") };
    for selector in [label, issued_before(None, first.time)] {
        let mut plane = recover(&first, &first);
        assert!(admits(&mut copy(&plane), &new));
        replay_as_of(&mut plane, backup.time, selector.clone(), Transition::Suspend);
        assert!(pending_rows(&plane) > 0 && !admits(&mut plane, &new), "{selector}");
    }
}

#[test]
fn an_upgrade_applies_the_denials_since_an_earlier_restore_to_lost_certificates() {
    let (mut backup, _) = start_in_format_3();
    backup.run(create_device("default", "valve", &[])).expect("creates");
    let new = signed(&backup, lost(&backup, "valve", 100), None);
    for selector in [device("valve"), issued_before(None, START.plus(2 * DAY))] {
        for transition in DENIALS {
            let mut plane = recover(&backup, &backup);
            plane.transition(selector.clone(), transition).expect("denies");
            assert!(admits(&mut plane, &new));
            migrate(&mut plane);
            assert!(!admits(&mut plane, &new), "{transition} {selector}");
        }
    }
}

#[test]
fn an_exchange_in_format_3_needs_approval_although_its_policy_and_authority_are_lost() {
    let (mut backup, _) = start_in_format_3();
    let disable = renewal::RenewalCommand::SetPolicy { tenant: TenantName::default(), policy: None };
    backup.run(disable.into()).expect("disables");
    let mut plane = recover(&backup, &backup);
    migrate(&mut plane);
    let new = lost(&backup, "new", 100);
    assert!(!admits(&mut plane, &new));
    plane.transition(Selector::Id(new.id), Transition::Reactivate).expect("approves");
    assert!(admits(&mut plane, &new));

    // In format 4, the serial number would show the exchange.
    migrate(&mut backup);
    assert!(admits(&mut recover(&backup, &backup), &new));
}
