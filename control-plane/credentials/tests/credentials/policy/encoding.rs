//! Policy encoding: unknown variants are errors, and added fields are ignored.

use revoq_credentials::policy::Statement;
use revoq_credentials::{Attachment, Policy};

use super::policy;
use crate::support::name;

#[test]
fn policies_and_attachments_round_trip() {
    let policy = policy("allow connect\ndeny publish,subscribe \"a b/${label.x/y}/#\" qos 1 retain no");
    let bytes = minicbor::to_vec(&policy).expect("encodes");
    assert_eq!(minicbor::decode::<Policy>(&bytes).expect("decodes"), policy);
    for attachment in [
        Attachment::Device(name("d1")),
        Attachment::Label(name("site"), Some(name(""))),
        Attachment::Label(name("site"), None),
        Attachment::Tenant,
    ] {
        let bytes = minicbor::to_vec(&attachment).expect("encodes");
        assert_eq!(minicbor::decode::<Attachment>(&bytes).expect("decodes"), attachment);
    }
}

#[test]
fn unknown_codes_and_invalid_combinations_are_errors() {
    // `allow publish a qos 1 retain yes`, followed by a field from a later release.
    let good = [0x87, 1, 0x81, 2, 0x61, b'a', 1, 0xf5, 0xf6, 7];
    let statement: Statement = minicbor::decode(&good).expect("decodes");
    assert_eq!(statement.to_string(), "allow publish a qos 1 retain yes");
    for (place, byte, what) in [
        (1, 3, "an effect"),
        (3, 4, "an action"),
        (3, 1, "connect with a filter"),
        (3, 3, "subscribe with retain"),
        (5, 0, "a filter with a zero byte"),
        (6, 3, "a QoS"),
    ] {
        let mut bytes = good;
        bytes[place] = byte;
        assert!(minicbor::decode::<Statement>(&bytes).is_err(), "{what}");
    }
    let without = |bytes: &[u8]| minicbor::decode::<Statement>(bytes).is_err();
    assert!(without(&[0x83, 1, 0x80, 0xf6]), "no action");
    assert!(without(&[0x83, 1, 0x81, 2, 0xf6]), "publish without a filter");
}

#[test]
fn a_policy_has_1_to_100_statements() {
    let statement = [0x82, 1, 0x81, 1];
    for (count, is_policy) in [(0, false), (1, true), (100, true), (101, false)] {
        let mut bytes = vec![0x82, 0x61, b'p', 0x98, count];
        (0..count).for_each(|_| bytes.extend(statement));
        assert_eq!(minicbor::decode::<Policy>(&bytes).is_ok(), is_policy, "{count}");
    }
}
