//! A reference for several policies with variables: it substitutes a client's values, and tries each statement.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use revoq_credentials::policy::{Action, Effect, QoS, Statement, Value};
use revoq_credentials::{AuthorizationDecision, Labels, Subject, TenantPolicies, TopicMap};
use revoq_mqtt::{ClientMap, TopicMaps};

use super::{policy, rules_of};
use crate::support::name;

const PATTERN_LEVELS: &[&str] = &[
    "a",
    "a",
    "b",
    "",
    "+",
    "+",
    "$a",
    "}",
    "${device}",
    "${client_id}",
    "${client_id.escaped}",
    "${label.x/y}",
    "a${device}",
    "b${device}",
    "$${device}",
    "${client_id}b",
    "${client_id}}",
    "a${device}b",
    "${device}${client_id}",
    "${device}a${username}",
];
const REQUEST_LEVELS: &[&str] =
    &["a", "a", "a", "b", "", "+", "+", "$a", "aa", "ab", "ba", "aab", "aaa", "a}"];
const STARTS: &[&str] = &["", "", "", "", "", "$revoq/events/", "$revoq/"];
const VALUES: &[Value<'static>] = &[
    Value::Known("a"),
    Value::Known("a"),
    Value::Known("a"),
    Value::Known("b"),
    Value::Known("aa"),
    Value::Known("$a"),
    Value::Known("events"),
    Value::Known("a/b"),
    Value::Unset,
];

/// The levels that a filter requires, and whether more may follow.
fn split(filter: &str) -> (Vec<&str>, bool) {
    let (levels, is_open) = match filter {
        "#" => ("+", true),
        "/#" => ("/+", true),
        _ => filter.strip_suffix("/#").map_or((filter, false), |levels| (levels, true)),
    };
    (levels.split('/').collect(), is_open)
}

fn hides(wildcard: &str, reserved: &str) -> bool {
    wildcard.starts_with(['+', '#']) && reserved.starts_with('$')
}

fn contains(outer: &str, inner: &str) -> bool {
    let (wide, is_wide_open) = split(outer);
    let (narrow, is_narrow_open) = split(inner);
    let fits =
        if is_wide_open { wide.len() <= narrow.len() } else { wide.len() == narrow.len() && !is_narrow_open };
    fits && !hides(outer, inner) && wide.iter().zip(narrow).all(|(a, b)| *a == b || *a == "+")
}

fn overlaps(one: &str, other: &str) -> bool {
    let (left, is_left_open) = split(one);
    let (right, is_right_open) = split(other);
    (left.len() >= right.len() || is_left_open)
        && (right.len() >= left.len() || is_right_open)
        && !hides(one, other)
        && !hides(other, one)
        && left.iter().zip(right).all(|(a, b)| *a == b || *a == "+" || b == "+")
}

struct Request<'a> {
    action: Action,
    topics: &'a str,
    qos: QoS,
    retain: bool,
}

fn matches(statement: &Statement, subject: &Subject<'_>, request: &Request<'_>) -> bool {
    let is_allow = statement.effect == Effect::Allow;
    if !statement.actions.contains(&request.action) || !statement.is_for(subject.device == Value::Unset) {
        return false;
    }
    let Some(pattern) = &statement.filter else { return true };
    let Some(filter) = pattern.resolve(subject) else { return !is_allow };
    let has_qos =
        statement.qos.is_none_or(|qos| if is_allow { request.qos <= qos } else { request.qos >= qos });
    let names_events = |filter: &str| contains("$revoq/events/#", filter);
    match request.action {
        Action::Publish => {
            has_qos
                && statement.retain.is_none_or(|own| own == request.retain)
                && contains(&filter, request.topics)
        }
        Action::Subscribe if is_allow => {
            has_qos
                && contains(&filter, request.topics)
                && (names_events(&pattern.to_string()) || !names_events(request.topics))
        }
        Action::Subscribe => has_qos && overlaps(&filter, request.topics),
        _ => true,
    }
}

fn filter(levels: &'static [&'static str]) -> impl Strategy<Value = String> {
    (select(STARTS), prop::collection::vec(select(levels), 0..4), any::<bool>()).prop_map(
        |(start, mut levels, is_open)| {
            levels.extend(is_open.then_some("#"));
            Some(format!("{start}{}", levels.join("/")))
                .filter(|text| !text.is_empty())
                .unwrap_or("/".to_owned())
        },
    )
}

fn statement() -> impl Strategy<Value = String> {
    let actions = select(&["publish", "subscribe", "publish,subscribe", "connect,publish,subscribe"][..]);
    let conditions = select(&["", "", "", "qos 0", "qos 1", "qos 2", "anonymous yes", "anonymous no"][..]);
    let retain = select(&["", "", "retain yes", "retain no"][..]);
    (select(&["allow", "allow", "deny"][..]), actions, filter(PATTERN_LEVELS), conditions, retain).prop_map(
        |(effect, actions, filter, conditions, retain)| {
            let retain = if actions == "subscribe" { "" } else { retain };
            format!("{effect} {actions} {filter} {conditions} {retain}\n")
        },
    )
}

fn subject<'a>(values: &[Value<'a>; 3], labels: &'a Labels) -> Subject<'a> {
    Subject { device: values[0], client_id: values[1], username: values[2], labels, ..Subject::default() }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_index_decides_as_substitution_does(
        texts in prop::collection::vec(
            prop_oneof![9 => prop::collection::vec(statement(), 1..8), 1 => prop::collection::vec(statement(), 100)],
            1..4,
        ),
        values in prop::array::uniform3(select(VALUES)),
        label in prop::option::weighted(0.8, select(&["a", "b", ""][..])),
        requests in prop::collection::vec((filter(REQUEST_LEVELS), select(&QoS::ALL[..]), any::<bool>()), 40),
    ) {
        let labels: Labels = label.map(|value| (name("x/y"), name(value))).into_iter().collect();
        let subject = subject(&values, &labels);
        let texts = Vec::from_iter(texts.iter().map(|lines| lines.concat()));
        let rules = rules_of(&texts, &subject);
        let statements = Vec::from_iter(texts.iter().flat_map(|text| policy(text).statements().to_vec()));
        for (topics, qos, retain) in &requests {
            let topic = topics.replace(['+', '#'], "a");
            for (action, topics, found) in [
                (Action::Connect, topics, rules.connect()),
                (Action::Subscribe, topics, rules.subscribe(topics, *qos)),
                (Action::Subscribe, &topic, rules.receive(&topic, *qos)),
                (Action::Publish, &topic, rules.publish(&topic, *qos, *retain)),
            ] {
                let request = Request { action, topics, qos: *qos, retain: *retain };
                let by = statements.iter().position(|statement| matches(statement, &subject, &request));
                let allowed = by.is_some_and(|by| statements[by].effect == Effect::Allow);
                prop_assert_eq!(found, AuthorizationDecision { allowed, by }, "{} {}", action, topics);
                let named = by.and_then(|by| rules.statement(by)).map(|(_, statement)| statement);
                prop_assert_eq!(named, by.map(|by| &statements[by]));
            }
        }
    }

    #[test]
    fn a_topic_map_translates_as_substitution_does(
        levels in prop::collection::vec(select(PATTERN_LEVELS), 1..4),
        values in prop::array::uniform3(select(VALUES)),
    ) {
        let ours = format!("{}/x", levels.join("/").replace('+', "b"));
        let labels = Labels::from([(name("x/y"), name("b"))]);
        let subject = subject(&values, &labels);
        let mut policies = TenantPolicies::default();
        policies.set_map(TopicMap::new("me/#", &format!("{ours}/#")).expect("a map"));
        let resolved = ours.parse::<revoq_credentials::policy::Pattern>().expect("a pattern").resolve(&subject);
        let expected = ClientMap { theirs: "me".into(), ours: resolved.as_deref().map(Into::into) };
        let maps = policies.maps_of(&subject);
        prop_assert_eq!(&maps, &TopicMaps::from_iter([expected]));
        let topic: revoq_mqtt::Topic = "me/a".parse().expect("a topic");
        let meant = maps.meant_topic(&topic).name(topic.clone());
        prop_assert_eq!(meant.as_ref().map(|meant| meant.as_str().to_owned()), resolved.map(|prefix| prefix + "/a"));
        prop_assert!(meant.is_none_or(|meant| maps.called_topic(&meant) == Some(topic)));
    }
}
