//! A naive reference for decisions, which tries every topic of a small set.

use std::sync::LazyLock;

use proptest::prelude::*;
use revoq_credentials::policy::{QoS, Value};
use revoq_credentials::{AuthorizationDecision, Subject};

use super::rules_of;

/// Every topic of up to four of these levels.
static TOPICS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut topics = lists(&["a", "ab", "$x", ""], 4);
    topics.retain(|topic| !topic.is_empty());
    topics
});

/// Every filter of up to three levels.
static FILTERS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let names = lists(&["a", "ab", "$x", "", "+"], 3);
    let open = lists(&["a", "ab", "$x", "", "+"], 2).into_iter().map(|filter| format!("{filter}/#"));
    let mut filters: Vec<String> = names.into_iter().chain(open).chain(["#".to_owned()]).collect();
    filters.retain(|filter| !filter.is_empty());
    filters
});

/// Every list of 1 to `count` of these levels, with `/` between them.
fn lists(levels: &[&str], count: usize) -> Vec<String> {
    let mut longest: Vec<String> = levels.iter().map(ToString::to_string).collect();
    let mut all = longest.clone();
    for _ in 1..count {
        longest = longest
            .iter()
            .flat_map(|list| levels.iter().map(move |level| format!("{list}/{level}")))
            .collect();
        all.extend_from_slice(&longest);
    }
    all
}

fn matches(filter: &str, topic: &str) -> bool {
    fn levels(filter: &[&str], topic: &[&str]) -> bool {
        match (filter, topic) {
            (["#"], _) | ([], []) => true,
            (["+", filter @ ..], [_, topic @ ..]) => levels(filter, topic),
            ([name, filter @ ..], [level, topic @ ..]) => name == level && levels(filter, topic),
            _ => false,
        }
    }
    let is_hidden = topic.starts_with('$') && filter.starts_with(['+', '#']);
    !is_hidden && levels(&filter.split('/').collect::<Vec<_>>(), &topic.split('/').collect::<Vec<_>>())
}

/// Returns whether `filter` matches each of [`TOPICS`].
fn matched(filter: &str) -> Vec<bool> {
    TOPICS.iter().map(|topic| matches(filter, topic)).collect()
}

#[test]
fn matching_containment_and_overlap_agree_with_the_reference() {
    let matched: Vec<Vec<bool>> = FILTERS.iter().map(|filter| matched(filter)).collect();
    for (filter, own) in FILTERS.iter().zip(&matched) {
        let allow = rules_of(&[format!("allow publish,subscribe {filter}")], &Subject::default());
        let deny = rules_of(&[format!("deny subscribe {filter}")], &Subject::default());
        for (topic, is_match) in TOPICS.iter().zip(own) {
            assert_eq!(allow.publish(topic, QoS::AtMostOnce, false).allowed, *is_match, "{filter} {topic}");
        }
        for (wanted, others) in FILTERS.iter().zip(&matched) {
            let mut both = own.iter().zip(others);
            let overlaps = both.clone().any(|(own, other)| *own && *other);
            let contains = both.all(|(own, other)| *own || !*other);
            for wanted in [wanted.clone(), format!("$share/g/{wanted}")] {
                let allow = allow.subscribe(&wanted, QoS::AtMostOnce);
                let deny = deny.subscribe(&wanted, QoS::AtMostOnce);
                assert_eq!(allow.allowed, contains, "{filter} contains {wanted}");
                assert_eq!(deny.by.is_some(), overlaps, "{filter} overlaps {wanted}");
            }
        }
    }
}

/// The reference's representation of a policy statement.
#[derive(Debug, Clone)]
struct ReferenceStatement {
    allow: bool,
    actions: Vec<&'static str>,
    filter: String,
    qos: Option<u8>,
    retain: Option<bool>,
}

#[derive(Debug, Clone, Copy)]
struct AuthorizationRequest<'a> {
    action: &'static str,
    /// A topic or a filter.
    topics: &'a str,
    qos: u8,
    /// Set only for PUBLISH.
    retain: Option<bool>,
}

impl ReferenceStatement {
    fn text(&self) -> String {
        let effect = if self.allow { "allow" } else { "deny" };
        let mut text = format!("{effect} {}", self.actions.join(","));
        if self.actions != ["connect"] {
            text += &format!(" {}", self.filter);
            text += &self.qos.map_or_default(|qos| format!(" qos {qos}"));
        }
        if let Some(retain) = self.retain.filter(|_| self.actions.contains(&"publish")) {
            text += if retain { " retain yes" } else { " retain no" };
        }
        text + "\n"
    }

    fn matches(&self, request: AuthorizationRequest<'_>, device: Option<&str>) -> bool {
        if !self.actions.contains(&request.action) {
            return false;
        }
        let has_filter = self.actions != ["connect"];
        // A name that begins with `$` cannot begin a filter.
        let is_hidden = self.filter.starts_with('$') && device.is_some_and(|device| device.starts_with('$'));
        if has_filter && self.filter.contains("${device}") && (device.is_none() || is_hidden) {
            return !self.allow;
        }
        if request.action == "connect" {
            return true;
        }
        let filter = self.filter.replace("${device}", device.unwrap_or_default());
        let qos = self.qos.is_none_or(|qos| if self.allow { request.qos <= qos } else { request.qos >= qos });
        let retain = self.retain.is_none() || request.retain.is_none() || self.retain == request.retain;
        let mut both = TOPICS.iter().map(|topic| (matches(&filter, topic), matches(request.topics, topic)));
        let topics = match (request.action, self.allow) {
            ("publish", _) => matches(&filter, request.topics),
            (_, true) => both.all(|(own, wanted)| own || !wanted),
            (_, false) => both.any(|(own, wanted)| own && wanted),
        };
        qos && retain && topics
    }
}

const ACTIONS: &[&[&str]] = &[
    &["connect"],
    &["publish"],
    &["publish"],
    &["subscribe"],
    &["publish", "subscribe"],
    &["connect", "publish", "subscribe"],
];

/// Prefixes that many filters of a policy share.
const STARTS: &[&str] = &["", "a/", "+/", "${device}/", "${device}/"];

fn written() -> impl Strategy<Value = ReferenceStatement> {
    let filter = (prop::sample::select(STARTS), prop::sample::select(&FILTERS[..]));
    let conditions = (prop::option::weighted(0.3, 0..3_u8), prop::option::weighted(0.3, any::<bool>()));
    (any::<bool>(), prop::sample::select(ACTIONS), filter, conditions).prop_map(
        |(allow, actions, (start, filter), (qos, retain))| ReferenceStatement {
            allow,
            actions: actions.to_vec(),
            filter: start.to_owned() + &filter,
            qos,
            retain,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn policies_agree_with_a_naive_evaluation(
        statements in prop::collection::vec(written(), 1..12),
        device in prop::sample::select(&[Some("a"), Some("ab"), Some("$x"), Some(""), Some("a/b"), None][..]),
        filters in prop::collection::vec(prop::sample::select(&FILTERS[..]), 4),
        qos in 0..3_u8,
        retain in any::<bool>(),
    ) {
        let text: String = statements.iter().map(ReferenceStatement::text).collect();
        let subject = Subject { device: device.map_or(Value::Unset, Value::Known), ..Subject::default() };
        let rules = rules_of(&[&text], &subject);
        let usable = device.filter(|device| !device.is_empty() && !device.contains('/'));
        let expected = |request: AuthorizationRequest<'_>| {
            let by = statements.iter().position(|statement| statement.matches(request, usable));
            AuthorizationDecision { allowed: by.is_some_and(|by| statements[by].allow), by }
        };
        let level = QoS::from_code(qos).expect("one of three");
        let connect = AuthorizationRequest { action: "connect", topics: "", qos: 0, retain: None };
        prop_assert_eq!(rules.connect(), expected(connect), "{}", text);
        for topics in TOPICS.iter() {
            let request = AuthorizationRequest { action: "publish", topics, qos, retain: Some(retain) };
            prop_assert_eq!(rules.publish(topics, level, retain), expected(request), "{:?} {}", request, text);
        }
        for topics in &filters {
            let request = AuthorizationRequest { action: "subscribe", topics, qos, retain: None };
            prop_assert_eq!(rules.subscribe(topics, level), expected(request), "{:?} {}", request, text);
        }
    }
}
