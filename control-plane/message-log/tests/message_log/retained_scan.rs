//! Reads of the retained messages of several filters.

use proptest::prelude::*;
use revoq_credentials::settings::quota::QueueOverflowPolicy;
use revoq_message_log::query::RetainedScan;
use revoq_message_log::{LogCommand, query};
use revoq_mqtt::{QoS, TopicFilter, matches};

use crate::harness::*;
use crate::quotas::quotas;
use crate::recording::RecordingLog;

/// Creates a log with a retained message for each topic.
pub(crate) fn log_with(topics: impl Iterator<Item = String>, payload: &str) -> RecordingLog {
    let mut log = RecordingLog::new(QueueOverflowPolicy::Reject, 1 << 30);
    let mut limits = quotas(QueueOverflowPolicy::Reject, 1 << 30);
    limits.defaults.retained_messages = u64::MAX;
    limits.defaults.retained_bytes = 1 << 30;
    log.complete(&LogCommand::SetQuotas(limits));
    let messages: Vec<_> = topics.map(|topic| message(&topic, QoS::AtLeastOnce, true, payload)).collect();
    log.send(&messages.iter().map(|message| LogCommand::Publish(plain_publish(message))).collect::<Vec<_>>());
    assert_eq!(log.log.usage().dropped, 0);
    log.accesses.take();
    log
}

/// The limits of one request.
#[derive(Clone, Copy, Debug)]
struct RequestLimits {
    messages: usize,
    steps: usize,
    turns: usize,
}

const UNHURRIED: RequestLimits = RequestLimits { messages: 1_000, steps: 2_048, turns: usize::MAX };

/// Reads all pages as a broker node does, and returns the topics of each filter.
fn read_all(log: &RecordingLog, filters: &[TopicFilter], limits: RequestLimits) -> Vec<Vec<String>> {
    let mut topics = vec![Vec::new(); filters.len()];
    let mut first = 0;
    let mut after = None;
    while first < filters.len() {
        let mut scan = RetainedScan::new("t", &filters[first..], after.as_ref(), limits.messages);
        for _ in 0..limits.turns {
            let mut steps = limits.steps;
            if scan.run(log, &mut steps).expect("the read succeeds") {
                break;
            }
            scan.pause();
        }
        let pages = scan.take_pages(log).expect("the read succeeds");
        assert!(pages.iter().map(|page| page.messages.len()).sum::<usize>() <= limits.messages);
        assert!(pages.iter().rev().skip(1).all(|page| page.next.is_none()));
        for page in pages {
            topics[first]
                .extend(page.messages.iter().map(|(_, message)| decoded(message).topic().to_string()));
            first += usize::from(page.next.is_none());
            after = page.next;
        }
    }
    topics
}

fn levels(choices: &'static [&'static str]) -> impl Strategy<Value = String> {
    let joined =
        prop::collection::vec(prop::sample::select(choices), 1..4).prop_map(|levels| levels.join("/"));
    joined.prop_filter("empty", |levels| !levels.is_empty())
}

proptest! {
    #[test]
    fn each_filter_gets_exactly_its_topics_in_order_however_the_read_is_divided(
        topics in prop::collection::vec(levels(&["", "a", "a!", "b", "$x"]), 0..60),
        filters in prop::collection::vec((levels(&["", "a", "b", "$x", "+", "+"]), 0..8), 1..20),
        (messages, steps, turns) in (1_usize..30, 1_usize..20, 1_usize..20),
    ) {
        let log = log_with(topics.into_iter(), "x");
        let filters = filters.into_iter().map(|(levels, kind)| match kind {
            0 => "#".to_owned(),
            1 | 2 => format!("{levels}/#"),
            _ => levels,
        });
        let filters: Vec<TopicFilter> = filters.map(|filter| filter.parse().expect("a filter")).collect();
        let (all, _) = query::retained_matching(&log, "t", None, None, 1_000).expect("the read succeeds");
        let expected = filters.iter().map(|filter| {
            all.iter().filter(|one| matches(filter, &one.topic)).map(|one| one.topic.to_string()).collect()
        });
        let expected: Vec<Vec<String>> = expected.collect();
        prop_assert_eq!(read_all(&log, &filters, RequestLimits { messages, steps, turns }), expected);
    }
}

fn alarms(count: usize) -> Vec<TopicFilter> {
    (0..count).map(|number| format!("devices/+/alarm-{number}").parse().expect("a filter")).collect()
}

#[test]
fn filters_of_one_shape_visit_the_rows_once() {
    for devices in [500, 5_000] {
        let topics = (0..devices).map(|device| format!("devices/{device}/alarm-{}", device * 100 + 7));
        let log = log_with(topics, "x");
        for filters in [100, 1_000] {
            let found = read_all(&log, &alarms(filters), UNHURRIED);
            assert_eq!(found.concat().len(), filters / 100);
            let accesses = log.accesses.take();
            assert!(accesses.scanned_rows <= devices && accesses.scans <= devices / 10, "{accesses:?}");
        }
    }
}

#[test]
fn a_turn_is_bounded_whatever_the_numbers_of_filters_and_rows() {
    for (devices, payload) in [(1_000, 1), (10_000, 1), (100, 100_000)] {
        let log =
            log_with((0..devices).map(|device| format!("devices/{device}/state")), &"x".repeat(payload));
        for filters in [10, 100] {
            let shaped = |levels| format!("devices/+{}", "/a".repeat(levels)).parse().expect("a filter");
            let filters: Vec<TopicFilter> = (1..=filters).map(shaped).collect();
            let is_complete = RetainedScan::new("t", &filters, None, 1_000).run(&log, &mut 500);
            assert_eq!(is_complete, Ok(false));
            let accesses = log.accesses.take();
            assert!(accesses.scanned_rows <= 516 && accesses.copied_bytes <= 516 * 4096, "{accesses:?}");
        }
    }
}

#[test]
fn topics_that_no_filter_can_match_are_skipped() {
    for per_device in [100, 1_000] {
        let topics =
            (0..10).flat_map(|device| (0..per_device).map(move |n| format!("devices/{device}/log/{n}")));
        let log = log_with(topics, "x");
        assert_eq!(read_all(&log, &alarms(100), UNHURRIED).concat(), [""; 0]);
        assert!(log.accesses.take().scanned_rows <= 20);
    }
}

#[test]
fn a_page_is_limited_in_bytes_and_can_be_taken_again() {
    let log = log_with(
        (0..20).map(|device| format!("devices/{device}/alarm-{}", device % 2)),
        &"x".repeat(100_000),
    );
    let mut scan = RetainedScan::new("t", &alarms(2), None, 1_000);
    assert_eq!(scan.run(&log, &mut 10_000), Ok(true));
    let pages = scan.take_pages(&log).expect("the read succeeds");
    assert!(matches!(&pages[..], [page] if page.messages.len() == 6 && page.next.is_some()));
    assert_eq!(scan.take_pages(&log), Ok(pages));
}
