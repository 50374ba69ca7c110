//! The published status of issued certificates, and pending authority requests.

use revoq_credentials::limits::AUTHORITY_REQUESTS_PER_TENANT_MAX;
use revoq_credentials::*;
use revoq_state::admission::publication::*;
use revoq_state::authorities::{AuthorityRequest, SubordinateOperation};
use revoq_state::revocation::*;
use revoq_state::*;

use crate::support::*;

/// Returns a control plane with an authority and two of its certificates.
fn plane() -> (TestControlPlane, Authority, [NewCertificate; 2]) {
    let mut plane = TestControlPlane::new();
    let der = rcgen::generate_simple_self_signed([]).expect("a certificate").cert.der().to_vec();
    let issuer = x509::parse(&der).expect("it is valid").subject;
    let authority = Authority { fingerprint: Fingerprint::of(&der), der, ..authority("default", "own") };
    plane.run(Operation::CreateAuthority { authority: authority.clone() }).expect("creates the authority");
    let issued = [1, 2].map(|number| {
        let new = NewCertificate {
            issuer: issuer.clone(),
            ..certificate("default", "pump", number, Some("own"), START)
        };
        plane.run(add_certificate(&new)).expect("adds it");
        new
    });
    (plane, authority, issued)
}

#[test]
fn a_revocation_is_dated_from_the_start_of_its_denial() -> Result<(), Error> {
    let (mut plane, authority, [old, new]) = plane();
    plane.time = START.plus(DAY);
    plane.transition(Selector::Id(old.id), REVOKE)?;
    plane.run_unchecked(Operation::UseFeature { name: Feature::PublishedRevocation.to_string() })?;
    let permanent_hold = Transition::Revoke(RevocationReason::CertificateHold);
    for (day, transition) in
        (2..).zip([Transition::Suspend, Transition::Reactivate, Transition::Suspend, permanent_hold])
    {
        plane.time = START.plus(day * DAY);
        plane.transition(Selector::Id(new.id), transition)?;
    }
    let statuses = StatusReader::new(&plane.store, &authority, plane.time)?;
    let entries = statuses.entries(2)?.expect("within the limit");
    let days: Vec<_> =
        entries.iter().map(|(_, entry)| ((entry.time.0 - START.0) / DAY, entry.reason)).collect();
    assert_eq!(days, [(0, RevocationReason::KeyCompromise), (4, RevocationReason::Unspecified)]);
    assert_eq!(statuses.entries(1)?, None);

    // Adding a certificate prunes the denials of those that expired long ago.
    plane.time = START.plus(400 * DAY);
    plane.add("valve", 3, None);
    let statuses = StatusReader::new(&plane.store, &authority, plane.time)?;
    assert_eq!(
        (statuses.status(&old.serial)?, statuses.entries(2)?),
        (PublishedStatus::Unknown, Some(Vec::new()))
    );
    Ok(())
}

#[test]
fn the_status_of_a_serial_number_reads_no_other_certificates() {
    let [few, many] = [10, 100].map(|count| {
        let (mut plane, authority, [asked, _]) = plane();
        for number in 3..count {
            let other = certificate("default", "pump", number, Some("own"), START);
            plane
                .run_unchecked(add_certificate(&NewCertificate { issuer: asked.issuer.clone(), ..other }))
                .expect("adds");
        }
        crate::costs::rows_read(&plane, |reader| {
            let statuses = StatusReader::new(reader, &authority, START).expect("reads");
            assert_eq!(statuses.status(&asked.serial).expect("reads"), PublishedStatus::Good);
        })
    });
    assert_eq!(few, many);
}

#[test]
fn a_crl_is_reissued_halfway_and_its_number_never_falls() -> Result<(), Error> {
    let first = CrlEdition::for_entries(None, &[], CrlAge::Fresh, START);
    let halfway = first.this_update.plus(CRL_VALIDITY_MS / 2);
    assert_eq!(CrlEdition::for_entries(Some(first), &[], CrlAge::Fresh, halfway.minus(1)), first);
    let end = first.next_update();
    assert_eq!(CrlEdition::for_entries(Some(first), &[], CrlAge::Valid, end.minus(1)), first);
    assert_ne!(CrlEdition::for_entries(Some(first), &[], CrlAge::Valid, end), first);
    for now in [halfway, START.minus(DAY)] {
        let next = CrlEdition::for_entries(Some(first), &[], CrlAge::Fresh, now);
        assert!(next.number > first.number && next.is_within(CrlAge::Fresh, now), "{next:?}");
    }
    let (mut plane, Authority { tenant, name: authority, .. }, _) = plane();
    let publish = Operation::PublishCrl(NewCrlEdition { tenant, authority, previous: None, edition: first });
    assert_eq!(
        (plane.run_unchecked(publish.clone())?.changed, plane.run_unchecked(publish)?.changed),
        (1, 0)
    );
    Ok(())
}

#[test]
fn authority_requests_are_limited_and_deleted_with_their_tenant() -> Result<(), Error> {
    let mut plane = TestControlPlane::new();
    let tenant: TenantName = name("acme");
    plane.run(Operation::CreateTenant { name: tenant.clone() })?;
    let mut request = |number: u64| {
        let tenant = tenant.clone();
        let name = name(&format!("a{number}"));
        let request = AuthorityRequest {
            tenant,
            name,
            csr: vec![1],
            spki: vec![2],
            sealed_key: vec![4],
            created: START,
        };
        plane.run(Operation::Subordinate(SubordinateOperation::Request(request))).map(drop)
    };
    (0..AUTHORITY_REQUESTS_PER_TENANT_MAX).try_for_each(&mut request)?;
    assert!(matches!(request(AUTHORITY_REQUESTS_PER_TENANT_MAX), Err(Refusal::Limit { .. })));
    plane.transition(Selector::Tenant(tenant.clone()), Transition::Delete)?;
    assert_eq!(query::authority_requests(&plane.store, &tenant)?, []);
    Ok(())
}
