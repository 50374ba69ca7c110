//! The retained message store, checked against the naive matcher.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use revoq_mqtt::{Topic, TopicFilter, matches};
use revoq_routing::{RETAINED_LEVELS_MAX, RetainedTrie};

fn topic(text: &str) -> Topic {
    text.parse().expect("a topic")
}

/// Collects all matches, reading `page` entries at a time.
fn all_matches(retained: &RetainedTrie<u32>, filter: &str, page: usize) -> Vec<(String, u32)> {
    let filter: TopicFilter = filter.parse().expect("a filter");
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let mut last = None;
        let mut count = 0;
        let mut steps = page + 1;
        let stopped_at = retained.matches(&filter, after.as_ref(), &mut steps, |topic, value| {
            count += 1;
            found.push((topic.to_string(), *value));
            last = Some(topic.clone());
            count < page
        });
        after = stopped_at.or(last.filter(|_| count == page));
        if after.is_none() {
            return found;
        }
    }
}

#[test]
fn a_traversal_takes_a_step_for_each_level_that_could_match_and_stops_without_steps() {
    for devices in [100, 1_000] {
        let mut retained = RetainedTrie::default();
        for (device, name) in (0..devices).flat_map(|device| ["$x", "d"].map(|name| (device, name))) {
            retained.insert(&topic(&format!("{name}/{device}/state")), 0).expect("the topic is short");
        }
        let run = |filter: &str, mut steps| {
            let stopped_at =
                retained.matches(&filter.parse().expect("a filter"), None, &mut steps, |_, _| true);
            (stopped_at.is_some(), steps)
        };
        assert_eq!(run("d/7/state", 50), (false, 47));
        assert_eq!(run("+/+/alarm", 50), (true, 0));
        assert_eq!(run("+/+/alarm", devices + 2), (false, 1));
    }
}

fn names(retained: &RetainedTrie<u32>, filter: &str) -> Vec<String> {
    all_matches(retained, filter, 2).into_iter().map(|(topic, _)| topic).collect()
}

#[test]
fn insert_replaces_and_remove_deletes() {
    let mut retained = RetainedTrie::default();
    assert_eq!(retained.insert(&topic("a/b"), 1), Ok(None));
    assert_eq!(retained.insert(&topic("a/b"), 2), Ok(Some(1)));
    assert_eq!(retained.insert(&topic("a"), 3), Ok(None));
    assert_eq!((retained.len(), retained.get(&topic("a/b")), retained.get(&topic("b"))), (2, Some(&2), None));
    assert_eq!((retained.remove(&topic("a/b")), retained.remove(&topic("a/b"))), (Some(2), None));
    assert_eq!((retained.remove(&topic("x/y")), retained.len()), (None, 1));
    assert_eq!(all_matches(&retained, "#", 10), [("a".to_owned(), 3)]);
    assert_eq!(retained.remove(&topic("a")), Some(3));
    assert!(retained.is_empty());
}

#[test]
fn wildcards_match_in_order_and_skip_reserved_topics() {
    let mut retained = RetainedTrie::default();
    for (value, name) in (0..).zip(["a", "a/b", "a/b/c", "a/c", "/", "b", "$SYS/a", "$SYS"]) {
        assert_eq!(retained.insert(&topic(name), value), Ok(None));
    }
    assert_eq!(names(&retained, "#"), ["/", "a", "a/b", "a/b/c", "a/c", "b"]);
    assert_eq!(names(&retained, "a/#"), ["a", "a/b", "a/b/c", "a/c"]);
    assert_eq!(names(&retained, "+"), ["a", "b"]);
    assert_eq!(names(&retained, "+/+"), ["/", "a/b", "a/c"]);
    assert_eq!(names(&retained, "$SYS/#"), ["$SYS", "$SYS/a"]);
    assert_eq!(names(&retained, "a/b/c"), ["a/b/c"]);
}

#[test]
fn a_topic_with_too_many_levels_is_rejected() {
    let mut retained = RetainedTrie::default();
    let deepest = topic(&vec!["a"; RETAINED_LEVELS_MAX].join("/"));
    let deeper = topic(&vec!["a"; RETAINED_LEVELS_MAX + 1].join("/"));
    assert_eq!((retained.insert(&deepest, 1), retained.insert(&deeper, 2)), (Ok(None), Err(2)));
    assert_eq!((retained.remove(&deeper), retained.remove(&deepest)), (None, Some(1)));
}

fn level() -> impl Strategy<Value = String> {
    prop_oneof![Just(""), Just("a"), Just("b"), Just("ab"), Just("$s")].prop_map(str::to_owned)
}

fn name() -> impl Strategy<Value = String> {
    vec(level(), 1..5).prop_map(|levels| levels.join("/")).prop_filter("a topic", |name| !name.is_empty())
}

fn filter() -> impl Strategy<Value = String> {
    let level = prop_oneof![3 => level(), 2 => Just("+".to_owned())];
    (vec(level, 0..5), any::<bool>())
        .prop_map(|(mut levels, multi)| {
            levels.extend(multi.then(|| "#".to_owned()));
            levels.join("/")
        })
        .prop_filter("a filter", |filter| !filter.is_empty())
}

proptest! {
    #[test]
    fn agrees_with_the_naive_matcher(
        steps in vec((name(), any::<Option<u32>>()), 0..30),
        filter in filter(),
        page in 1usize..5,
    ) {
        let mut retained = RetainedTrie::default();
        let mut naive = BTreeMap::new();
        for (name, value) in steps {
            let topic = topic(&name);
            match value {
                Some(value) => prop_assert_eq!(retained.insert(&topic, value), Ok(naive.insert(name, value))),
                None => prop_assert_eq!(retained.remove(&topic), naive.remove(&name)),
            }
        }
        let parsed: TopicFilter = filter.parse().expect("a filter");
        let mut expected: Vec<_> =
            naive.iter().filter(|(name, _)| matches(&parsed, &topic(name))).map(|(name, value)| (name.clone(), *value)).collect();
        expected.sort_by(|(a, _), (b, _)| a.split('/').cmp(b.split('/')));
        prop_assert_eq!(all_matches(&retained, &filter, page), expected);
        prop_assert_eq!(retained.len(), naive.len());
    }
}
