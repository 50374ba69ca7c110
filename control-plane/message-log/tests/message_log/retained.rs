//! Retained messages.

use revoq_message_log::{Command, Fetch, Outcome, Position, Session, Stands, query};
use revoq_mqtt::{QoS, Topic, TopicFilter, matches};

use crate::rig::*;

fn retain(rig: &mut Rig, topic: &str, payload: &str) -> Outcome {
    rig.publish_as(&message(topic, QoS::AtMostOnce, true, payload))
}

/// Returns the retained topics that match a filter, read in pages of `limit`.
pub(crate) fn found(rig: &Rig, tenant: &str, filter: &TopicFilter, limit: usize) -> Vec<(Topic, String)> {
    let (mut found, mut after) = (Vec::new(), None);
    for _ in 0..1000 {
        let page = query::retained(&rig.store, tenant, filter, after.as_ref(), limit);
        let (page, next) = page.expect("the read succeeds");
        assert!(page.len() <= limit);
        found.extend(page.into_iter().map(|one| (one.topic, payload(&one.message))));
        match next {
            Some(next) => after = Some(next),
            None => return found,
        }
    }
    panic!("paging through {filter} does not terminate");
}

#[test]
fn a_retained_message_replaces_the_previous_one() {
    let mut rig = Rig::new();
    let filter = "a".parse().expect("a filter");
    for payload in ["1", "2"] {
        assert_eq!(retain(&mut rig, "a", payload), Outcome::Published(false));
        assert_eq!(found(&rig, "t", &filter, 9), [("a".parse().expect("a topic"), payload.to_owned())]);
    }
    let (page, _) = query::retained(&rig.store, "t", &filter, None, 9).expect("the read succeeds");
    assert_eq!(page[0].position.index(), rig.index);
    assert_eq!(found(&rig, "u", &filter, 9), [], "another tenant");
    retain(&mut rig, "a", "");
    assert_eq!((found(&rig, "t", &filter, 9), rig.sums().retained), (Vec::new(), 0));
}

/// Otherwise a subscriber could mistake the older message for the latest.
#[test]
fn a_retained_message_over_the_limit_deletes_the_previous_one() {
    let mut rig = Rig::new();
    retain(&mut rig, "a", "1");
    retain(&mut rig, "b", "1");
    rig.limits.retained_bytes = rig.sums().retained_bytes;
    retain(&mut rig, "a", "22");
    assert_eq!((rig.sums().retained, rig.sums().dropped), (1, 1));
    rig.limits = revoq_message_log::Limits { retained_messages: 1, ..PLENTY };
    retain(&mut rig, "b", "333");
    retain(&mut rig, "c", "1");
    assert_eq!((rig.sums().retained, rig.sums().dropped), (1, 2));
}

#[test]
fn every_kind_of_filter_finds_its_topics_page_by_page() {
    let levels = ["", "a", "a!", "b", "$x"];
    let mut topics: Vec<String> = levels.map(str::to_owned).to_vec();
    topics.extend(levels.iter().flat_map(|one| levels.map(|two| format!("{one}/{two}"))));
    topics.extend(levels.iter().flat_map(|one| levels.map(|two| format!("a/{one}/{two}"))));
    topics.retain(|topic| !topic.is_empty());
    let mut rig = Rig::new();
    for topic in &topics {
        retain(&mut rig, topic, topic);
    }
    let topics: Vec<Topic> = topics.iter().map(|topic| topic.parse().expect("a topic")).collect();
    for filter in [
        "a", "b", "a/b", "a/a/b", "none", "a/", "/", "#", "+", "/#", "/+", "+/+", "+/#", "a/#", "a/+",
        "a/b/#", "a/+/b", "a/+/+", "a/+/#", "+/b", "+/a/+", "+/+/b", "$x/#", "$x/+", "$x", "a/$x/#",
        "a/a!/+",
    ] {
        let filter: TopicFilter = filter.parse().expect("a filter");
        let expected: Vec<&Topic> = topics.iter().filter(|topic| matches(&filter, topic)).collect();
        for limit in [1, 2, 7, 1000] {
            let found = found(&rig, "t", &filter, limit);
            let mut topics: Vec<&Topic> = found.iter().map(|(topic, _)| topic).collect();
            topics.sort();
            let mut expected = expected.clone();
            expected.sort();
            assert_eq!(topics, expected, "{filter}, {limit} per page");
            assert!(found.iter().all(|(topic, payload)| payload == topic.as_str()));
        }
    }
}

/// A reader that counts the rows read.
struct Counting<'a>(&'a Rig, std::cell::Cell<usize>);

impl revoq_rows::Reader for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, revoq_rows::ReadError> {
        self.1.set(self.1.get() + 1);
        self.0.store.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<revoq_rows::Rows, revoq_rows::ReadError> {
        let rows = self.0.store.scan(from, to, limit)?;
        self.1.set(self.1.get() + 1 + rows.len());
        Ok(rows)
    }
}

#[test]
fn topics_that_a_filter_cannot_match_are_skipped() {
    let mut rig = Rig::new();
    for device in ["d1", "d2", "d3"] {
        for number in 0..300 {
            retain(&mut rig, &format!("{device}/log/{number}"), "x");
        }
        retain(&mut rig, &format!("{device}/state"), "x");
    }
    for (filter, topics, looks_max) in
        [("d1/log/7", 1, 2), ("d2", 0, 1), ("d2/+", 1, 50), ("+/state", 3, 150)]
    {
        let counting = Counting(&rig, std::cell::Cell::default());
        let filter: TopicFilter = filter.parse().expect("a filter");
        let (page, next) = query::retained(&counting, "t", &filter, None, 10).expect("the read succeeds");
        assert_eq!((page.len(), next), (topics, None), "{filter}");
        assert!(counting.1.get() <= looks_max, "{filter} reads {} rows", counting.1.get());
    }
}

fn fetch(rig: &mut Rig, session: Session<'_>, next: Option<&str>) -> Outcome {
    let filter = "a/+".parse().expect("a filter");
    let (found, _) = query::retained(&rig.store, "t", &filter, None, 10).expect("the read succeeds");
    let stands = found.iter().map(|one| Stands { position: one.position, topic: one.topic.as_str() });
    let fetch = Fetch { session, filter: "a/+", messages: stands.collect(), next };
    rig.ask(A, Command::Fetch(fetch))
}

fn reads_after(rig: &Rig, session: Session<'_>) -> Option<String> {
    let resumed = query::resumed(&rig.store, "t", session.number).expect("the read succeeds");
    resumed.subscriptions.into_iter().find_map(|subscription| subscription.reads_after)
}

#[test]
fn fetched_retained_messages_are_queued_for_the_session() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a/+", QoS::ExactlyOnce);
    assert_eq!(reads_after(&rig, session), None, "nothing is retained");
    rig.finish(session, Position::end_of(rig.index), &[]);
    let other = rig.claim(A, claim("other"));
    for topic in ["a/1", "a/2", "a/3"] {
        rig.publish_as(&message(topic, QoS::ExactlyOnce, true, topic));
    }
    rig.subscribe(other, "a/+", QoS::ExactlyOnce);
    assert_eq!(reads_after(&rig, other), Some(String::new()));
    assert_eq!(fetch(&mut rig, other, Some("a/2")), Outcome::Done);
    assert_eq!(reads_after(&rig, other).as_deref(), Some("a/2"), "the resume point is stored");
    let waiting = rig.waiting(&other);
    assert!(waiting.iter().all(|one| one.is_retained && one.filters.len() == 1));
    assert_eq!(rig.read(&other), "a/1 a/2 a/3");
    assert_eq!(rig.read(&session), "a/1 a/2 a/3", "these were queued when published");
    let known = query::message(&rig.store, "t", waiting[0].position).expect("the read succeeds");
    assert_eq!(known.as_ref(), waiting.first(), "the message can be read for resending");
    assert_eq!(fetch(&mut rig, other, None), Outcome::Done);
    assert_eq!(reads_after(&rig, other), None);
    assert_eq!(fetch(&mut rig, other, None), Outcome::Done);
    assert_eq!(rig.waiting(&other).len(), 6, "a fetch after the last page queues nothing");
    let all: Vec<_> = rig.waiting(&other).iter().map(|one| one.position).collect();
    rig.finish(other, all[5], &all);
    assert_eq!(rig.sums().queued, 3, "the other session's messages remain");
}

#[test]
fn a_replaced_retained_message_is_not_fetched() {
    let mut rig = Rig::new();
    rig.publish_as(&message("a/1", QoS::AtLeastOnce, true, "old"));
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a/+", QoS::AtLeastOnce);
    let filter = "a/+".parse().expect("a filter");
    let (found, _) = query::retained(&rig.store, "t", &filter, None, 10).expect("the read succeeds");
    rig.publish_as(&message("a/1", QoS::AtLeastOnce, true, "new"));
    let messages = vec![Stands { position: found[0].position, topic: "a/1" }];
    rig.ask(A, Command::Fetch(Fetch { session, filter: "a/+", messages, next: None }));
    assert_eq!(rig.read(&session), "new");
}
