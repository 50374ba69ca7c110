//! The search by serial number and abbreviated identifier.

use proptest::prelude::*;
use revoq_credentials::Serial;
use revoq_credentials::ids::IdentifierQuery;
use revoq_state::Operation;
use revoq_state::query::search::credentials;

use crate::support::{TestControlPlane, certificate, name};

#[test]
fn every_serial_number_is_found_among_large_and_small_issuers() {
    let mut plane = TestControlPlane::new();
    for number in 0..900_u32 {
        let mut new = certificate("default", &format!("d{number}"), number, None, plane.time);
        new.issuer = number.min(300).to_be_bytes().to_vec();
        new.serial = Serial::from_bytes(&(0xab00_0000 + number).to_be_bytes().repeat(4)).expect("a serial");
        plane.run_unchecked(Operation::AddCertificate { certificate: Box::new(new) }).expect("added");
    }
    let find = |tenant: &str, text: &str| {
        let query = IdentifierQuery::parse(text).expect(text);
        let found = credentials(&plane.store, Some(&name(tenant)), &query, 5).expect("readable");
        found.iter().map(|one| one.device().to_string()).collect::<Vec<_>>()
    };
    for number in 0..900_u32 {
        let start = format!("AB{number:06X}");
        assert_eq!(find("default", &format!("serial=00{}", start.repeat(4))), [format!("d{number}")]);
        assert_eq!(find("default", &format!("{start}…")), [format!("d{number}")]);
    }
    assert!(find("other", "ab000001").is_empty());
    assert!(find("default", "ab0000").is_empty());
}

proptest! {
    #[test]
    fn no_text_yields_a_prefix_that_matches_much_of_the_fleet(text in "(0x|serial=)?[0-9a-fA-Fä…:= .()]{0,40}") {
        let query = IdentifierQuery::parse(&text);
        prop_assert!(query.as_ref().and_then(IdentifierQuery::prefix).is_none_or(|prefix| prefix.len() >= 4));
    }
}
