//! Paginated lists, lookups and effective certificate states.

use std::cell::Cell;

use revoq_credentials::ids::PageToken;
use revoq_credentials::*;
use revoq_rows::{ReadError, Reader, Rows, Write};
use revoq_state::query::{CertificateFilter, Page};
use revoq_state::*;

use crate::support::*;

/// Collects the items from all pages of a list.
pub(crate) fn all<T>(mut page: impl FnMut(Option<&PageToken>) -> Page<T>) -> Vec<T> {
    let mut items = Vec::new();
    let mut token = None;
    loop {
        let Page { items: more, next } = page(token.as_ref());
        items.extend(more);
        let Some(next) = next else { return items };
        token = Some(next.to_string().parse().expect("the token round-trips"));
    }
}

#[test]
fn certificates_are_paginated() {
    let mut plane = TestControlPlane::new();
    let tenant = TenantName::default();
    let new: Vec<_> = (0..25)
        .map(|number| {
            plane.time = START.plus(u64::from(number));
            let authority = (number % 3 != 0).then_some("ca");
            plane.add(if number % 2 == 0 { "even" } else { "odd" }, number, authority)
        })
        .collect();
    plane.transition(Selector::Id(new[4].id), Transition::Suspend).expect("suspends");
    plane.transition(Selector::Id(new[5].id), Transition::Delete).expect("deletes");
    let list = |filter: &CertificateFilter, size: usize| {
        all(|token| query::list_certificates(&plane.store, &tenant, filter, size, token).expect("reads"))
    };
    let everything = CertificateFilter::default();
    for size in [0, 1, 7, 24, 25, 100_000] {
        let found = list(&everything, size);
        let expected: Vec<_> =
            new.iter().filter(|n| n.id != new[5].id).map(|n| (n.id, n.der.clone())).collect();
        assert_eq!(found.into_iter().map(|found| (found.id, found.der)).collect::<Vec<_>>(), expected);
    }
    let odd = CertificateFilter { device: Some(name("odd")), ..everything.clone() };
    assert_eq!(list(&odd, 5).len(), 11);
    let odd_of_ca = CertificateFilter { authority: Some(name("ca")), ..odd };
    assert_eq!(list(&odd_of_ca, 2).len(), 7);
    let suspended = CertificateFilter { state: Some(State::Suspended), ..everything };
    let found = list(&suspended, 1);
    assert_eq!(found.iter().map(|found| found.id).collect::<Vec<_>>(), [new[4].id]);
}

#[test]
fn a_sparse_filter_scans_over_several_pages() {
    let mut plane = TestControlPlane::new();
    let new: Vec<_> = (0..60)
        .map(|number| {
            plane.time = START.plus(u64::from(number));
            let new = certificate("default", "d1", number, None, plane.time);
            let operation = add_certificate(&new);
            plane.run_unchecked(operation).expect("adds");
            new
        })
        .collect();
    plane.transition(Selector::Id(new[59].id), Transition::Suspend).expect("suspends");
    let filter = CertificateFilter { state: Some(State::Suspended), ..CertificateFilter::default() };
    let mut pages = 0;
    let found = all(|token| {
        pages += 1;
        query::list_certificates(&plane.store, &TenantName::default(), &filter, 1, token).expect("reads")
    });
    assert_eq!(found.len(), 1);
    assert!(pages > 1, "a single call must not scan every row");
}

#[test]
fn tenants_devices_and_authorities() {
    let mut plane = TestControlPlane::new();
    for tenant in ["t1", "t2", "t3"] {
        plane.run(Operation::CreateTenant { name: name(tenant) }).expect("creates");
    }
    plane.transition(Selector::Tenant(name("t2")), Transition::Delete).expect("deletes");
    let tenants = all(|token| query::list_tenants(&plane.store, 1, token).expect("reads"));
    assert_eq!(
        tenants.iter().map(|tenant| tenant.name.as_str()).collect::<Vec<_>>(),
        ["default", "t1", "t3"]
    );

    for number in 0..5 {
        let site = if number < 3 { "north" } else { "south" };
        plane.run(create_device("t1", &format!("d{number}"), &[("site", site)])).expect("creates");
    }
    plane.run(create_device("t1", "d", &[("site", "north-2")])).expect("creates");
    let north = Label { key: name("site"), value: name("north") };
    let devices = |label| {
        all(|token| query::list_devices(&plane.store, &name("t1"), label, 2, token).expect("reads")).len()
    };
    assert_eq!((devices(None), devices(Some(&north))), (6, 3));

    for authority in ["a", "b", "c"] {
        plane.run(create_authority("t1", authority)).expect("creates");
    }
    let b = Selector::Authority { tenant: name("t1"), name: name("b") };
    plane.transition(b, Transition::Delete).expect("deletes");
    let authorities = query::list_authorities(&plane.store, &name("t1")).expect("reads");
    assert_eq!(authorities.iter().map(|authority| authority.name.as_str()).collect::<Vec<_>>(), ["a", "c"]);
}

#[test]
fn a_page_token_from_another_list_is_harmless() {
    let plane = TestControlPlane::new();
    for text in ["ff", "00", "6365"] {
        let token: PageToken = text.parse().expect("hexadecimal");
        query::list_tenants(&plane.store, 5, Some(&token)).expect("reads");
    }
    for text in ["", "x", &"00".repeat(2_000)] {
        let error = text.parse::<PageToken>().expect_err("not a token").to_string();
        assert!(error.contains("next_page_token"), "{error}");
    }
}

#[test]
fn the_effective_state_is_the_worst_of_certificate_and_owners() {
    let mut plane = TestControlPlane::new();
    let new = plane.add("d1", 1, Some("ca"));
    let worst = |plane: &TestControlPlane| {
        let certificate = plane.certificate(&new).expect("exists");
        query::certificate_statuses(&plane.store, &certificate).expect("reads").worst()
    };
    assert_eq!(worst(&plane), State::Inactive);
    plane.transition(device("d1"), Transition::Suspend).expect("suspends");
    assert_eq!(worst(&plane), State::Suspended);
    plane.transition(Selector::Tenant(new.tenant.clone()), REVOKE).expect("revokes");
    assert_eq!(worst(&plane), State::Revoked);
    plane.transition(device("d1"), Transition::Delete).expect("deletes");
    assert_eq!(worst(&plane), State::Deleted);
    plane.transition(authority_selector("ca"), REVOKE).expect("revokes");
    let certificate = plane.certificate(&new).expect("exists");
    let authority = query::certificate_statuses(&plane.store, &certificate).expect("reads").authority;
    assert_eq!(authority.expect("exists").status.state, State::Revoked);
}

#[test]
fn a_damaged_row_is_a_read_error_that_names_it() {
    let mut plane = TestControlPlane::new();
    let (key, _) = plane.store.rows().find(|(key, _)| key.starts_with(b"te")).expect("a tenant");
    let damaged = Write::Put(key.to_vec(), vec![0xff]);
    plane.store.commit(&[damaged]);
    let error = query::tenant(&plane.store, &TenantName::default()).expect_err("damaged").to_string();
    assert!(error.contains("row tedefault\\x00 cannot be decoded"), "{error}");
    let command = Command::new("a", START, Operation::CreateTenant { name: TenantName::default() });
    assert!(apply(&plane.store, Revision(9), &command).is_err(), "nothing is applied");
}

/// Counts the rows that are read.
pub(crate) struct CountingReader<'a>(pub(crate) &'a dyn Reader, pub(crate) Cell<usize>);

impl Reader for CountingReader<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.1.set(self.1.get() + 1);
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Rows, ReadError> {
        self.0.scan(from, to, limit).inspect(|rows| self.1.set(self.1.get() + rows.len()))
    }
}

#[test]
fn the_rows_read_for_a_page_do_not_depend_on_the_fleet() {
    let mut plane = TestControlPlane::new();
    let tenant = TenantName::default();
    for number in 0..3_000 {
        let new = certificate("default", &format!("d{number}"), number, Some("ca"), START);
        plane.run_unchecked(Operation::AddCertificate { certificate: Box::new(new) }).expect("adds");
    }
    let reader = CountingReader(&plane.store, Cell::new(0));
    let any = CertificateFilter::default;
    for (filter, size, expected) in [
        (any(), 1_000, (1_000, true, 3_000)),
        (CertificateFilter { state: Some(State::Revoked), ..any() }, 100, (0, true, 4_000)),
        (CertificateFilter { state: Some(State::Revoked), ..any() }, 1_000, (0, true, 4_000)),
        (CertificateFilter { device: Some(name("d7")), ..any() }, 1_000, (1, false, 3)),
        (CertificateFilter { authority: Some(name("other")), ..any() }, 1_000, (0, false, 0)),
    ] {
        let page = query::list_certificates(&reader, &tenant, &filter, size, None).expect("reads");
        assert_eq!((page.items.len(), page.next.is_some(), reader.1.take()), expected, "{filter:?}");
    }
    query::list_devices(&reader, &tenant, None, 100, None).expect("reads");
    assert_eq!(reader.1.take(), 100);
    query::devices_named(&reader, &tenant, "d", 50).expect("reads");
    assert_eq!(reader.1.take(), 50);
    query::list_devices(
        &reader,
        &tenant,
        Some(&Label { key: name("site"), value: name("north") }),
        100,
        None,
    )
    .expect("reads");
    query::devices_named(&reader, &tenant, "absent", 50).expect("reads");
    assert_eq!(reader.1.take(), 0);

    let order = query::DeviceOrder::NameDescending;
    let search = query::DeviceSearch { text: "D299", label: None, state: None, among: None, order };
    let first = query::search_devices(&reader, &tenant, search, 9, None).expect("reads");
    let second = query::search_devices(&reader, &tenant, search, 9, first.next.as_ref()).expect("reads");
    let names: Vec<_> = second.items.iter().map(|device| device.name.as_str()).collect();
    assert_eq!((names, second.next), (vec!["d2990", "d299"], None));
}
