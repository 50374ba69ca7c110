//! Retained messages.

use revoq_message_log::{FetchRetainedCommand, LogCommand, Outcome, Position, RetainedRef, Session, query};
use revoq_mqtt::{QoS, Topic, TopicFilter, matches};

use crate::harness::*;

fn retain(log: &mut TestLog, topic: &str, payload: &str) -> Outcome {
    log.publish_as(&message(topic, QoS::AtMostOnce, true, payload))
}

/// Returns the retained topics that match a filter, read in pages of `limit`.
pub(crate) fn retained_messages(
    log: &TestLog,
    tenant: &str,
    filter: &TopicFilter,
    limit: usize,
) -> Vec<(Topic, String)> {
    let mut found = Vec::new();
    let mut after = None;
    for _ in 0..1000 {
        let page = query::retained(&log.store, tenant, filter, after.as_ref(), limit);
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
    let mut log = TestLog::new();
    let filter = "a".parse().expect("a filter");
    for payload in ["1", "2"] {
        assert_eq!(retain(&mut log, "a", payload), Outcome::Published(false));
        assert_eq!(
            retained_messages(&log, "t", &filter, 9),
            [("a".parse().expect("a topic"), payload.to_owned())]
        );
    }
    let (page, _) = query::retained(&log.store, "t", &filter, None, 9).expect("the read succeeds");
    assert_eq!(page[0].position.index(), log.index);
    assert_eq!(retained_messages(&log, "u", &filter, 9), [], "another tenant");
    retain(&mut log, "a", "");
    assert_eq!((retained_messages(&log, "t", &filter, 9), log.usage().retained), (Vec::new(), 0));
}

/// Otherwise a subscriber could mistake the older message for the latest.
#[test]
fn a_retained_message_over_the_limit_deletes_the_previous_one() {
    let mut log = TestLog::new();
    retain(&mut log, "a", "1");
    retain(&mut log, "b", "1");
    log.limits.retained_bytes = log.usage().retained_bytes;
    retain(&mut log, "a", "22");
    assert_eq!((log.usage().retained, log.usage().dropped), (1, 1));
    log.limits = revoq_message_log::TenantLimits { retained_messages: 1, ..HIGH_LIMITS };
    retain(&mut log, "b", "333");
    retain(&mut log, "c", "1");
    assert_eq!((log.usage().retained, log.usage().dropped), (1, 2));
}

#[test]
fn every_kind_of_filter_finds_its_topics_page_by_page() {
    let levels = ["", "a", "a!", "b", "$x"];
    let mut topics: Vec<String> = levels.map(str::to_owned).to_vec();
    topics.extend(levels.iter().flat_map(|one| levels.map(|two| format!("{one}/{two}"))));
    topics.extend(levels.iter().flat_map(|one| levels.map(|two| format!("a/{one}/{two}"))));
    topics.retain(|topic| !topic.is_empty());
    let mut log = TestLog::new();
    for topic in &topics {
        retain(&mut log, topic, topic);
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
            let found = retained_messages(&log, "t", &filter, limit);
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
struct CountingReader<'a>(&'a TestLog, std::cell::Cell<usize>);

impl revoq_rows::Reader for CountingReader<'_> {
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
    let mut log = TestLog::new();
    for device in ["d1", "d2", "d3"] {
        for number in 0..300 {
            retain(&mut log, &format!("{device}/log/{number}"), "x");
        }
        retain(&mut log, &format!("{device}/state"), "x");
    }
    for (filter, topics, reads_max) in
        [("d1/log/7", 1, 2), ("d2", 0, 1), ("d2/+", 1, 50), ("+/state", 3, 150)]
    {
        let counting = CountingReader(&log, std::cell::Cell::default());
        let filter: TopicFilter = filter.parse().expect("a filter");
        let (page, next) = query::retained(&counting, "t", &filter, None, 10).expect("the read succeeds");
        assert_eq!((page.len(), next), (topics, None), "{filter}");
        assert!(counting.1.get() <= reads_max, "{filter} reads {} rows", counting.1.get());
    }
}

fn fetch(log: &mut TestLog, session: Session<'_>, next: Option<&str>) -> Outcome {
    let filter = "a/+".parse().expect("a filter");
    let (found, _) = query::retained(&log.store, "t", &filter, None, 10).expect("the read succeeds");
    let references =
        found.iter().map(|one| RetainedRef { position: one.position, topic: one.topic.as_str() });
    let fetch = FetchRetainedCommand { session, filter: "a/+", messages: references.collect(), next };
    log.request(A, LogCommand::FetchRetained(fetch))
}

fn reads_after(log: &TestLog, session: Session<'_>) -> Option<String> {
    let resumed = log.resume_state(&session);
    resumed.subscriptions.into_iter().find_map(|subscription| subscription.reads_after)
}

#[test]
fn fetched_retained_messages_are_queued_for_the_session() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a/+", QoS::ExactlyOnce);
    assert_eq!(reads_after(&log, session), None, "nothing is retained");
    log.finish(session, Position::end_of(log.index), &[]);
    let other = log.claim(A, claim("other"));
    for topic in ["a/1", "a/2", "a/3"] {
        log.publish_as(&message(topic, QoS::ExactlyOnce, true, topic));
    }
    log.subscribe(other, "a/+", QoS::ExactlyOnce);
    assert_eq!(reads_after(&log, other), Some(String::new()));
    assert_eq!(fetch(&mut log, other, Some("a/2")), Outcome::Done);
    assert_eq!(reads_after(&log, other).as_deref(), Some("a/2"), "the resume point is stored");
    let waiting = log.queued(&other);
    assert!(waiting.iter().all(|one| one.is_retained && one.filters.len() == 1));
    assert_eq!(log.read(&other), "a/1 a/2 a/3");
    assert_eq!(log.read(&session), "a/1 a/2 a/3", "these were queued when published");
    let known = query::message(&log.store, "t", waiting[0].position).expect("the read succeeds");
    assert_eq!(known.as_ref(), waiting.first(), "the message can be read for resending");
    assert_eq!(fetch(&mut log, other, None), Outcome::Done);
    assert_eq!(reads_after(&log, other), None);
    assert_eq!(fetch(&mut log, other, None), Outcome::Done);
    assert_eq!(log.queued(&other).len(), 6, "a fetch after the last page queues nothing");
    let all: Vec<_> = log.queued(&other).iter().map(|one| one.position).collect();
    log.finish(other, all[5], &all);
    assert_eq!(log.usage().queued, 3, "the other session's messages remain");
}

#[test]
fn a_replaced_retained_message_is_not_fetched() {
    let mut log = TestLog::new();
    log.publish_as(&message("a/1", QoS::AtLeastOnce, true, "old"));
    let session = log.subscriber("c", "a/+", QoS::AtLeastOnce);
    let filter = "a/+".parse().expect("a filter");
    let (found, _) = query::retained(&log.store, "t", &filter, None, 10).expect("the read succeeds");
    log.publish_as(&message("a/1", QoS::AtLeastOnce, true, "new"));
    let messages = vec![RetainedRef { position: found[0].position, topic: "a/1" }];
    log.request(
        A,
        LogCommand::FetchRetained(FetchRetainedCommand { session, filter: "a/+", messages, next: None }),
    );
    assert_eq!(log.read(&session), "new");
}
