//! The `limit` lines of policies.

use revoq_credentials::policy::ClientLimits;
use revoq_credentials::{Attachment, Policy, TenantPolicies};

use super::policy;
use crate::support::name;

#[test]
fn limits_are_normalized_and_round_trip() {
    for (typed, normal) in [
        ("Messages 10", "messages 10/s"),
        ("messages\t10 / S # slow", "messages 10/s"),
        ("messages 10 per second", "messages 10/s"),
        ("messages NONE", "messages none"),
        ("bytes 64 kiB /s", "bytes 64KiB/s"),
        ("bytes 2000kB", "bytes 2MB/s"),
        ("bytes 4294967295", "bytes 4294967295B/s"),
        ("connections 1000", "connections 1000"),
        ("addresses none", "addresses none"),
        ("addresses 10.0.0.0/8,2001:DB8::/32 ::1/128", "addresses 10.0.0.0/8, 2001:db8::/32, ::1"),
        ("addresses 10.0.0.0/8, EXCEPT 10.0.0.1", "addresses 10.0.0.0/8 except 10.0.0.1"),
        ("addresses except ::ffff:10.0.0.0/104", "addresses except 10.0.0.0/8"),
    ] {
        let parsed = policy(&format!("LIMIT {typed}\r\n"));
        let normal = format!("limit {normal}\n");
        assert_eq!(parsed.to_string(), normal);
        assert_eq!(parsed, policy(&normal));
        assert_eq!(parsed.size(), 128 + normal.trim_end().len() as u64);
        let bytes = minicbor::to_vec(&parsed).expect("encodes");
        assert_eq!(minicbor::decode::<Policy>(&bytes).expect("decodes"), parsed);
    }
}

#[test]
fn a_bad_limit_is_refused_with_its_line_and_a_remedy() {
    let most = format!("addresses {}", "::1 ".repeat(100));
    assert!(policy(&format!("limit {most}")).has_limits());
    let too_many = format!("{most} except ::2");
    let cases: [(&str, &[&str], &str); 10] = [
        ("", &["", "speed 1"], "give messages, bytes"),
        ("messages", &["", "0", "-1", "1.5", "1,5", "1 0", "1kB", "10/min", "4294967296"], "such as 10/s"),
        ("bytes", &["0kB", "4096MiB", "0.5MB", "1Mbit/s", "1Mb/s", "KiB"], "such as 64KiB/s"),
        ("connections", &["0", "1001", "2/s"], "from 1 to 1000"),
        ("connections", &["2", "none"], "one limit of each kind"),
        ("addresses", &["", ",", "::1 except", "10.0.0", "010.0.0.1", "none ::1"], "give an IP address"),
        ("addresses", &["10.0.0.0/33", "10.0.0.0/", "10.0.0.0/104"], "from 0 to 32"),
        ("addresses", &["10.1.2.3/8"], "write 10.0.0.0/8 for the range, or 10.1.2.3"),
        ("addresses", &["10.0.0.0/16 except 10.0.0.0/8"], "excludes this whole range"),
        (too_many.as_str(), &[""], "at most 100 ranges"),
    ];
    for (kind, values, remedy) in cases {
        for value in values {
            let text = format!("limit connections 1\nlimit {kind} {value}");
            let error = Policy::parse(name("p"), &text).expect_err(&text);
            assert!(error.line == 2 && error.remedy.contains(remedy), "{text}: {error}");
        }
    }
}

#[test]
fn a_policy_without_limits_keeps_its_released_encoding() {
    let bytes = minicbor::to_vec(policy("allow connect")).expect("encodes");
    assert_eq!(bytes, [0x82, 0x61, b'p', 0x81, 0x82, 1, 0x81, 1]);
}

#[test]
fn the_first_line_of_each_kind_decides() {
    let first = policy("limit bytes none\nallow connect\nlimit messages 50");
    let second = policy("limit connections 2\nlimit messages 1\nlimit bytes 1kB");
    assert_eq!(ClientLimits::of([&first, &second]).lines(), ["limit messages 50/s", "limit connections 2"]);
    let lifted = ["limit addresses none", "limit addresses ::1"].map(policy);
    assert_eq!(ClientLimits::of(&lifted), ClientLimits::default());
}

#[test]
fn an_address_must_be_in_a_range_and_in_no_exception() {
    let addresses = ["10.1.0.1", "::ffff:10.1.0.1", "::ffff:10.9.0.1", "192.0.2.1", "2001:db8::1"];
    for (ranges, expected) in [
        ("none", [true; 5]),
        ("10.0.0.0/8 except 10.9.0.0/16", [true, true, false, false, false]),
        ("except 10.9.0.1", [true, true, false, true, true]),
        ("::/0", [false, false, false, false, true]),
    ] {
        let limits = ClientLimits::of([&policy(&format!("limit addresses {ranges}"))]);
        let allowed = addresses.map(|address| limits.allows_address(address.parse().expect("an address")));
        assert_eq!(allowed, expected, "{ranges}");
    }
}

#[test]
fn only_attached_statements_put_policies_in_force() {
    let mut policies = TenantPolicies::default();
    let device = Attachment::Device(name("d1"));
    policies.set(policy("limit messages 1"));
    for attachment in [Attachment::Tenant, device.clone(), device.clone()] {
        policies.attach(name("p"), attachment);
    }
    assert!(!policies.are_in_force());
    for (text, expected) in [("deny connect", true), ("limit bytes 1", false), ("allow connect", true)] {
        policies.set(policy(text));
        assert_eq!(policies.are_in_force(), expected, "{text}");
    }
    policies.detach(&name("p"), &Attachment::Tenant);
    policies.detach(&name("p"), &Attachment::Tenant);
    assert!(policies.are_in_force());
    policies.detach(&name("p"), &device);
    assert!(!policies.are_in_force());
    policies.remove(&name("p"));
    assert_eq!(policies, TenantPolicies::default());
}
