//! Examples of authorization decisions.

use revoq_credentials::policy::{QoS, Value};
use revoq_credentials::{AuthorizationDecision, CompiledPolicyRules, Labels, Subject};

use super::{policy, rules_of};
use crate::support::name;

const QOS: [QoS; 3] = QoS::ALL;

fn rules(text: &str, subject: &Subject<'_>) -> CompiledPolicyRules {
    rules_of(&[text], subject)
}

fn allowed(by: usize) -> AuthorizationDecision {
    AuthorizationDecision { allowed: true, by: Some(by) }
}

fn denied(by: usize) -> AuthorizationDecision {
    AuthorizationDecision { allowed: false, by: Some(by) }
}

const NO_MATCH: AuthorizationDecision = AuthorizationDecision { allowed: false, by: None };

#[test]
fn the_first_statement_that_matches_decides() {
    let subject = Subject { device: Value::Known("d1"), ..Subject::default() };
    let rules = rules(
        "allow connect
         deny publish devices/d1/secret
         allow publish,subscribe devices/${device}/#
         deny subscribe devices/+/log
         allow subscribe devices/#",
        &subject,
    );
    assert_eq!(rules.connect(), allowed(0));
    for (topic, expected) in [
        ("devices/d1/secret", denied(1)),
        ("devices/d1/secret/x", allowed(2)),
        ("devices/d1", allowed(2)),
        ("devices/d10", NO_MATCH),
        ("devices", NO_MATCH),
    ] {
        assert_eq!(rules.publish(topic, QOS[0], false), expected, "{topic}");
    }
    for (filter, expected) in [
        ("devices/d1/+", allowed(2)),
        ("$share/group/devices/d1/#", allowed(2)),
        ("$queue/devices/d1/#", allowed(2)),
        ("devices/d2/#", denied(3)),
        ("devices/d2/state", allowed(4)),
        ("$share/group/devices/d2/+", denied(3)),
        ("#", denied(3)),
        ("other/#", NO_MATCH),
    ] {
        assert_eq!(rules.subscribe(filter, QOS[0]), expected, "{filter}");
    }
}

#[test]
fn requests_are_denied_by_default() {
    let nothing = rules_of(&[""; 0], &Subject::default());
    assert_eq!((nothing.connect(), nothing.publish("a", QOS[0], false)), (NO_MATCH, NO_MATCH));
}

/// Each row says whether the statement applies to a message at each QoS, without and with RETAIN.
#[test]
fn conditions() {
    for (text, expected) in [
        ("allow publish a qos 0", [[true, true], [false, false], [false, false]]),
        ("allow publish a qos 1", [[true, true], [true, true], [false, false]]),
        ("allow publish a retain yes", [[false, true], [false, true], [false, true]]),
        ("allow publish a qos 1 retain no", [[true, false], [true, false], [false, false]]),
        ("deny publish a qos 0", [[true, true], [true, true], [true, true]]),
        ("deny publish a qos 1", [[false, false], [true, true], [true, true]]),
        ("deny publish a qos 2 retain yes", [[false, false], [false, false], [false, true]]),
    ] {
        let rules = rules(text, &Subject::default());
        let found = QOS.map(|qos| [false, true].map(|retain| rules.publish("a", qos, retain).by.is_some()));
        assert_eq!(found, expected, "{text}");
    }
    let allow = rules("allow connect,publish,subscribe a qos 1 retain yes", &Subject::default());
    assert_eq!(QOS.map(|qos| allow.subscribe("a", qos).allowed), [true, true, false]);
    assert_eq!(allow.connect(), allowed(0), "conditions do not apply to CONNECT");
    let deny = rules("deny subscribe a qos 1", &Subject::default());
    assert_eq!(QOS.map(|qos| deny.subscribe("a", qos).by.is_some()), [false, true, true]);
}

#[test]
fn variables() {
    let labels: Labels = [(name("example.com/site"), name("north")), (name("empty"), name(""))].into();
    let subject = Subject {
        device: Value::Known("d"),
        client_id: Value::Known("c+"),
        username: Value::Secret,
        tenant: Value::Known("t"),
        labels: &labels,
        certificate_name: Value::Known("n"),
        certificate_uri: Value::Known("urn:u"),
    };
    let topic = "x-d-t/north/n/urn:u";
    let filter = "x-${device}-${tenant}/${label.example.com/site}/${cert.cn}/${cert.san.uri}";
    assert_eq!(rules(&format!("allow publish {filter}"), &subject).publish(topic, QOS[0], false), allowed(0));
    for variable in ["${client_id}", "${username}", "${label.empty}", "${label.other}"] {
        let allow = rules(&format!("allow connect,publish,subscribe a/{variable}/#"), &subject);
        assert_eq!(allow.connect(), NO_MATCH);
        assert_eq!(allow.publish("a/c+/b", QOS[0], false), NO_MATCH);
        assert_eq!(allow.subscribe("a/b", QOS[0]), NO_MATCH);
        let deny = rules(&format!("deny publish,subscribe a/{variable}/# qos 2 retain yes"), &subject);
        assert_eq!(deny.connect(), NO_MATCH, "the statement does not cover CONNECT");
        for topic in ["b", "$SYS/b"] {
            assert_eq!(deny.publish(topic, QOS[0], false), denied(0), "{variable} {topic}");
            assert_eq!(deny.subscribe(topic, QOS[0]), denied(0), "{variable} {topic}");
        }
    }
}

#[test]
fn values_that_are_not_one_literal_level_are_not_substituted() {
    for value in
        ["", "/", "a/b", "+", "a#", "a\0"].map(Value::Known).into_iter().chain([Value::Unset, Value::Secret])
    {
        let subject = Subject { username: value, ..Subject::default() };
        let rules = rules("allow publish ${username}\ndeny publish ${username}", &subject);
        assert_eq!(rules.publish("b", QOS[0], false), denied(1), "{value:?}");
    }
}

#[test]
fn filtered_subscriptions_grant_no_messages() {
    let of = |text| rules(text, &Subject::default());
    let filtered = of("allow connect,filtered-subscriptions\ndeny subscribe a/b\nallow subscribe a/# qos 1");
    assert!(["#", "a/b", "$SYS/#", "$share/g/#"].iter().all(|filter| filtered.accepts_filtered(filter)));
    assert!(!filtered.accepts_filtered("$revoq/+/#") && !filtered.accepts_filtered("$queue/$revoq/#"));
    assert_eq!(filtered.receive("a/b", QoS::AtMostOnce), denied(1));
    assert_eq!(QOS.map(|qos| filtered.receive("a/c", qos)), [allowed(2), allowed(2), NO_MATCH]);
    assert_eq!(filtered.receive("$queue/a/c", QoS::AtMostOnce), NO_MATCH);
    assert!(!of("deny filtered-subscriptions\nallow filtered-subscriptions").accepts_filtered("#"));
    assert!(!of("allow connect,publish,subscribe #").filters_deliveries());
    for text in ["allow filtered-subscriptions a/#", "allow subscribe,filtered-subscriptions #"] {
        revoq_credentials::Policy::parse(name("p"), text).expect_err(text);
    }
}

#[test]
fn the_anonymous_condition_selects_the_clients_of_a_statement() {
    let text = "deny connect anonymous no\nallow connect,filtered-subscriptions anonymous yes\n\
                deny publish ${device} anonymous no\nallow publish # qos 1 anonymous yes\n";
    let parsed = policy(text);
    assert_eq!(parsed.to_string(), text);
    assert!(parsed.allows_connect() && parsed.has_anonymous_condition());
    for (device, expected) in
        [(Value::Unset, (allowed(1), true, allowed(3))), (Value::Known("pump"), (denied(0), false, NO_MATCH))]
    {
        let rules = rules(text, &Subject { device, ..Subject::default() });
        assert_eq!(
            (rules.connect(), rules.filters_deliveries(), rules.publish("a", QOS[0], false)),
            expected
        );
    }
}
