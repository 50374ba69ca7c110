//! Parsing and printing of policy text.

use proptest::prelude::*;
use revoq_credentials::limits::{PATTERN_BYTES_MAX, STATEMENTS_PER_POLICY_MAX};
use revoq_credentials::{Policy, PolicyError};

use super::policy;

fn parse(text: &str) -> Result<Policy, PolicyError> {
    Policy::parse("p".parse().expect("a name"), text)
}

#[test]
fn accepted_syntax_is_normalized() {
    for (typed, normal) in [
        ("allow connect", "allow connect"),
        ("\u{feff}# Title\r\n\r\n\tALLOW  Connect\t# all of them\r\n", "allow connect"),
        ("allow subscribe,publish devices/${device}/#", "allow publish,subscribe devices/${device}/#"),
        ("allow publish, subscribe,connect a", "allow connect,publish,subscribe a"),
        ("allow publish,publish a", "allow publish a"),
        ("deny publish a RETAIN True QoS 2", "deny publish a qos 2 retain yes"),
        ("deny publish a retain no #qos 2", "deny publish a retain no"),
        // A `#` in the filter's position is a filter, not a comment.
        ("allow publish #", "allow publish #"),
        ("allow publish # # everything", "allow publish #"),
        ("allow publish # qos 1", "allow publish # qos 1"),
        ("allow publish qos qos 1", "allow publish qos qos 1"),
        ("allow publish \"a\"", "allow publish a"),
        ("allow publish \"a topic/#\" # with a space", "allow publish \"a topic/#\""),
        ("allow publish \"\"\"a\"\" b\"", "allow publish \"\"\"a\"\" b\" # literal"),
        ("allow publish a\"b\\c", "allow publish a\"b\\c"),
        ("allow publish \"#\"", "allow publish #"),
        ("allow publish x-${label.example.com/site}-${cert.cn}/+/${cert.san.uri}/$/${username}${tenant}", ""),
        ("allow publish $SYS/${client_id}", ""),
    ] {
        let normal = if normal.is_empty() { typed } else { normal };
        assert_eq!(policy(typed).to_string(), format!("{normal}\n"), "{typed:?}");
    }
}

#[test]
fn errors_name_the_line_the_token_and_a_remedy() {
    for (text, message) in [
        ("", "line 1, at end of line: give at least one statement, such as allow connect"),
        ("# nothing\n\n", "line 2, at end of line: give at least one"),
        ("allow connect\n\npermit connect", "line 3, at `permit`: begin with allow or deny"),
        ("allow", "line 1, at end of line: give connect, publish or subscribe"),
        ("allow pub a", "line 1, at `pub`: give connect, publish or subscribe"),
        ("allow publish,,subscribe a", "at `publish,,subscribe`: give connect"),
        ("allow publish, a/b", "at `a/b`: give connect"),
        ("allow connect a/b", "at `a/b`: end the line after connect"),
        ("allow publish", "at end of line: give a topic filter, such as devices/${device}/#"),
        ("allow publish a b/#", "at `b/#`: after the topic filter, only qos"),
        ("allow publish # all", "at `all`: after the topic filter"),
        ("allow publish a qos 1 qos 1", "at `qos`: after the topic filter"),
        ("allow subscribe a retain yes", "at `retain`: after the topic filter, only qos, anonymous and"),
        ("allow publish a qos", "at end of line: give 0, 1 or 2 after qos"),
        ("allow publish a qos 3", "at `3`: give 0, 1 or 2 after qos"),
        ("allow publish a retain 1", "at `1`: give yes or no after retain"),
        ("allow publish \"a b", "at end of line: a quotation mark is missing"),
        ("allow publish \"a \"b\" c\"", "at `b\" c\"`: leave a space"),
        ("allow publish \"\"", "at ``: not a valid topic filter: at least one character"),
        (
            "allow publish a/#/b",
            "at `a/#/b`: not a valid topic filter: `+` and `#` must each fill a whole level",
        ),
        ("allow publish a+", "must each fill a whole level"),
        ("allow publish #comment", "must each fill a whole level"),
        ("allow publish +${device}", "must each fill a whole level"),
        ("allow publish \"a\tb\"", "no control characters"),
        ("allow subscribe $share/g/a", "omit the share name"),
        ("allow subscribe $queue/a", "omit the share name"),
        (
            "allow publish a/${device/b",
            "at `a/${device/b`: not a valid topic filter: `${` has no closing `}`",
        ),
        ("allow publish ${devcie}", "at `${devcie}`: not a valid variable: one of ${device}, ${client_id}"),
        ("allow publish ${label.a:b}", "at `a:b`: not a valid label key: 1 to 63 characters from"),
    ] {
        let error = parse(text).expect_err(text).to_string();
        assert!(error.contains(message), "{text:?}: {error}");
    }
}

#[test]
fn limits() {
    let longest = "a".repeat(PATTERN_BYTES_MAX);
    assert!(parse(&format!("allow publish {longest}")).is_ok());
    let error = parse(&format!("allow publish {longest}a")).expect_err("too long").to_string();
    assert!(error.ends_with("a…`: not a valid topic filter: at most 1024 bytes"), "{error}");

    let most = "allow connect\n".repeat(STATEMENTS_PER_POLICY_MAX);
    assert_eq!(policy(&format!("{most}# The end.")).statements().len(), STATEMENTS_PER_POLICY_MAX);
    let error = parse(&format!("{most}\ndeny connect")).expect_err("one more").to_string();
    assert!(error.starts_with("line 102, at `deny`: a policy has at most 100 statements"), "{error}");
}

/// Policy fragments, so that some random combinations are valid.
const PIECES: &[&str] = &[
    "allow ",
    "deny ",
    "connect",
    "publish",
    "subscribe",
    ",",
    " ",
    "\n",
    "\r\n",
    "#",
    "+",
    "/",
    "a",
    "\"",
    "\"\"",
    "$",
    "${",
    "}",
    "${device}",
    "${label.a/b}",
    " qos ",
    " retain ",
    "0",
    "1",
    "yes",
    "no",
    "\u{2003}",
    "\\",
    "allow publish ",
    "\ndeny publish,subscribe ",
];

fn piece() -> impl Strategy<Value = String> {
    prop_oneof![9 => prop::sample::select(PIECES).prop_map(str::to_owned), 1 => any::<String>()]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_text_is_a_policy_or_an_error(text in any::<String>()) {
        let _ = parse(&text);
    }

    #[test]
    fn parsed_policies_round_trip_through_text_and_cbor(pieces in prop::collection::vec(piece(), 0..12)) {
        let text = format!("allow publish {}", pieces.concat());
        match parse(&text) {
            Ok(policy) => {
                prop_assert_eq!(parse(&policy.to_string()), Ok(policy.clone()));
                let bytes = minicbor::to_vec(&policy).expect("encodes");
                prop_assert_eq!(minicbor::decode::<Policy>(&bytes).expect("decodes"), policy);
            }
            Err(error) => prop_assert!((1..=text.lines().count()).contains(&error.line), "{}", error),
        }
    }
}
