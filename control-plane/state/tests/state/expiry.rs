//! The index by expiry time, the certificates that need renewal, and replaced cluster certificates.

use std::cell::Cell;

use revoq_credentials::expiry::Validity;
use revoq_credentials::*;
use revoq_rows::Reader;
use revoq_state::certificates::ExpiryCommand;
use revoq_state::query::CertificateFilter;
use revoq_state::query::expiry::{DeviceExpiryScan, ExpirySummary, is_indexed};
use revoq_state::recovery::replay;
use revoq_state::*;

use crate::apply_admin::{join, token};
use crate::queries::{CountingReader, all};
use crate::support::*;

/// Adds a certificate that is a year old, and expires `days` after the start.
fn add(plane: &mut TestControlPlane, device: &str, days: u64) -> NewCertificate {
    let number = u32::try_from(plane.revision.0).expect("few commands");
    let (tenant, device) = device.split_once('/').unwrap_or(("default", device));
    let new = certificate(tenant, device, number, Some("ca"), START.minus(365 * DAY));
    let new = NewCertificate { not_after: START.plus(days * DAY), ..new };
    plane.run_unchecked(add_certificate(&new)).expect("adds");
    new
}

fn build_index(plane: &mut TestControlPlane) {
    plane.run_unchecked(Operation::Expiry(ExpiryCommand::BuildIndex)).expect("indexes");
}

fn scan(reader: &dyn Reader, now: Millis) -> ExpirySummary {
    let mut scan = DeviceExpiryScan::new(now);
    while scan.step(reader).expect("reads").is_some() {}
    scan.summary
}

fn count_within(reader: &dyn Reader, days: u64) -> usize {
    let filter = CertificateFilter { expires: Some(START..=START.plus(days * DAY)), ..Default::default() };
    all(|token| query::list_certificates(reader, &name("default"), &filter, 70, token).expect("reads")).len()
}

#[test]
fn old_certificates_are_indexed_while_others_are_added_and_deleted() {
    let mut plane = TestControlPlane::new();
    let mut all: Vec<_> = (0..2_500).map(|n| add(&mut plane, &format!("d{n}"), 100)).collect();
    assert!(plane.store.rows().all(|(key, _)| !key.starts_with(b"ex")), "earlier releases write no index");
    while !is_indexed(&plane.store).expect("reads") {
        build_index(&mut plane);
        for deleted in all.drain(..10) {
            plane.transition(Selector::Id(deleted.id), Transition::Delete).expect("deletes");
            add(&mut plane, "new", 100);
        }
        assert_eq!([count_within(&plane.store, 99), count_within(&plane.store, 100)], [0, 2_500]);
    }
    assert_eq!(scan(&plane.store, START.plus(99 * DAY)).expiring, 2_500);

    add(&mut plane, "soon", 5);
    let reader = CountingReader(&plane.store, Cell::new(0));
    assert_eq!((count_within(&reader, 30), scan(&reader, START).expiring), (1, 1));
    assert!(reader.1.get() < 100, "{} rows were read", reader.1.get());
}

#[test]
fn only_certificates_that_a_device_depends_on_need_renewal() {
    let mut plane = TestControlPlane::new();
    build_index(&mut plane);
    plane.run(Operation::CreateTenant { name: name("other") }).expect("creates");
    plane.run(create_authority("other", "ca")).expect("creates");
    add(&mut plane, "other/valve", 20);
    let old = add(&mut plane, "pump", 10);
    let new = add(&mut plane, "pump", 300);
    let expiring = |plane: &TestControlPlane| scan(&plane.store, START).expiring;
    assert_eq!(scan(&plane.store, START).first, Some((old.not_after, "default/pump".to_owned())));
    assert_eq!(expiring(&plane), 2, "the device may not have its new certificate");
    assert_eq!([10, 11, 18].map(|day| scan(&plane.store, START.plus(day * DAY)).expired), [0, 1, 0]);
    plane.run(Operation::RecordUsage { used: vec![new.fingerprint], time: START }).expect("records");
    assert_eq!(expiring(&plane), 1);
    plane.transition(Selector::Id(new.id), Transition::Suspend).expect("suspends");
    for selector in [device("pump"), authority_selector("ca"), Selector::Tenant(name("other"))] {
        assert_eq!(expiring(&plane), 2);
        plane.transition(selector.clone(), Transition::Suspend).expect("suspends");
        assert_eq!(expiring(&plane), 1, "{selector}");
        plane.transition(selector, Transition::Reactivate).expect("reactivates");
    }
    plane
        .transition(Selector::Id(old.id), Transition::Revoke(RevocationReason::Superseded))
        .expect("revokes");
    assert_eq!(expiring(&plane), 1);
}

#[test]
fn a_certificate_is_overdue_only_after_its_renewal_time() {
    for (lifetime, warning) in [(DAY, DAY / 4), (100 * DAY, 25 * DAY), (3_650 * DAY, 30 * DAY)] {
        let validity = Validity { not_before: START, not_after: START.plus(lifetime) };
        let start = validity.not_after.minus(warning);
        assert!(validity.is_overdue(start) && !validity.is_overdue(start.minus(1)));
        assert!(validity.renewal_time() < start);
    }
}

#[test]
fn all_certificates_of_a_replica_identify_it_until_it_is_removed() {
    let mut plane = TestControlPlane::new();
    plane.run(Operation::CreateJoinToken { token: token(7, NodeKind::Replica, Some(1)) }).expect("creates");
    let fingerprints = [70, 71, 72].map(|byte| Fingerprint([byte; 32]));
    let node = plane.run(join(7, "second", NodeKind::Replica, 70)).expect("joins").node.expect("an id");
    let renew =
        |fingerprint| Operation::Expiry(ExpiryCommand::RenewReplica { node, fingerprint, not_after: START });
    let owners = |plane: &TestControlPlane| {
        fingerprints
            .map(|one| query::node_by_fingerprint(&plane.store, &one).expect("reads").map(|node| node.id))
    };
    plane.run(renew(fingerprints[1])).expect("renews");
    assert!(!replay::action_for(&plane.last_entry()).expect("intact").is_lost);
    assert_eq!(owners(&plane), [Some(node), Some(node), None]);
    plane.run(Operation::RemoveNode { node }).expect("removes");
    plane.run(renew(fingerprints[2])).expect_err("it was removed");
    assert_eq!(owners(&plane), [None; 3]);
}

#[test]
fn reissuing_changes_only_the_certificate_of_one_administrator() {
    let mut plane = TestControlPlane::new();
    let global = administrator("olga", Role::Auditor, 70);
    let bound =
        |role, number| Administrator { tenant: Some(name("default")), ..administrator("olga", role, number) };
    let token = Administrator { shows: Some(Shown::Token), ..administrator("ci", Role::Auditor, 71) };
    for administrator in [global.clone(), bound(Role::Operator, 72), token] {
        plane.run(Operation::AddAdministratorWithin { administrator }).expect("adds");
    }
    let mut reissue = |new| plane.run(Operation::Expiry(ExpiryCommand::ReissueAdministrator(new)));
    reissue(administrator("ci", Role::Auditor, 73)).expect_err("an API token");
    reissue(bound(Role::Administrator, 73)).expect_err("another role");
    reissue(bound(Role::Operator, 73)).expect("reissues");
    let owner =
        |byte| query::administrator_by_fingerprint(&plane.store, &Fingerprint([byte; 32])).expect("reads");
    assert_eq!([70, 72, 73].map(owner), [Some(global), None, Some(bound(Role::Operator, 73))]);
}
