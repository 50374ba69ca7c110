//! Publishing messages to the queues of filters.

use revoq_message_log::{Effect, LogCommand, Outcome, Position, PublishCommand};
use revoq_mqtt::QoS;

use crate::harness::*;

#[test]
fn a_message_is_stored_once_and_read_once() {
    let mut log = TestLog::new();
    let one = log.claim(A, claim("one"));
    let two = log.claim(A, claim("two"));
    let filters = ["a/b", "a/+", "#"].map(|filter| log.subscribe(one, filter, QoS::AtLeastOnce));
    log.subscribe(two, "a/#", QoS::AtLeastOnce);
    log.subscribe(two, "b", QoS::AtLeastOnce);
    assert_eq!(log.publish("a/b", "1"), Outcome::Published(true));
    assert_eq!((log.usage().queued, log.read(&two).as_str()), (1, "1"));
    let waiting = log.queued(&one);
    assert_eq!(waiting.len(), 1);
    let mut matching = waiting[0].filters.clone();
    matching.sort();
    assert_eq!(matching, filters.map(|filter| filter.expect("a queue exists")));
    let [Effect::Stored { position, publisher: Position::START, filters, .. }] = &log.effects[..] else {
        panic!("{:?}", log.effects)
    };
    assert_eq!((*position, filters.len()), (waiting[0].position, 4));
}

#[test]
fn a_queued_message_records_its_publisher() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a", QoS::AtLeastOnce);
    let message = message("a", QoS::AtLeastOnce, false, "1");
    log.request(A, LogCommand::Publish(PublishCommand { session: Some(session), ..plain_publish(&message) }));
    assert_eq!(log.queued(&session)[0].publisher, session.number);
}

#[test]
fn a_message_that_matches_no_queue_is_not_stored() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "#", QoS::AtLeastOnce);
    log.subscribe(session, "+/x", QoS::AtLeastOnce);
    assert_eq!(log.publish("$SYS/x", "hidden"), Outcome::Published(false));
    assert_eq!(log.publish_as(&message("a", QoS::AtMostOnce, false, "0")), Outcome::Published(false));
    let other = message("a", QoS::AtLeastOnce, false, "elsewhere");
    let other = PublishCommand { tenant: "u", ..plain_publish(&other) };
    assert_eq!(log.request(A, LogCommand::Publish(other)), Outcome::Published(false));
    assert_eq!(log.usage().queued, 0);
    log.subscribe(session, "$SYS/+", QoS::AtLeastOnce);
    assert_eq!(log.publish("$SYS/x", "seen"), Outcome::Published(true));
    assert_eq!(log.read(&session), "seen");
}

#[test]
fn a_full_queue_drops_its_oldest_messages() {
    let mut log = TestLog::new();
    log.limits.queue_messages = 16;
    let one = log.claim(A, claim("one"));
    let two = log.claim(A, claim("two"));
    log.subscribe(one, "a", QoS::AtLeastOnce);
    log.subscribe(two, "#", QoS::AtLeastOnce);
    log.subscribe(two, "b", QoS::AtLeastOnce);
    for number in 0..16 {
        log.publish("a", &number.to_string());
    }
    assert_eq!((log.usage().queued, log.usage().dropped), (16, 0));
    log.publish("a", "16");
    assert_eq!(
        log.read(&one),
        "3 4 5 6 7 8 9 10 11 12 13 14 15 16",
        "an eighth of the queue is dropped at once"
    );
    assert_eq!(log.read(&two), log.read(&one), "both queues were full");
    assert_eq!((log.usage().queued, log.usage().dropped), (14, 6));
}

#[test]
fn a_client_that_is_slow_with_one_message_loses_no_others() {
    let mut log = TestLog::new();
    log.limits.queue_messages = 16;
    let session = log.subscriber("c", "a", QoS::AtLeastOnce);
    log.publish("a", "stuck");
    for number in 0..40 {
        log.publish("a", &number.to_string());
        if let [_, done, _, ..] = &log.queued(&session)[..] {
            let done = done.position;
            log.finish(session, Position::START, &[done]);
        }
    }
    assert!(log.read(&session).ends_with(" 39"), "{}", log.read(&session));
    assert!(log.usage().dropped <= 2, "a full queue drops the stuck message, not the later ones");
}

#[test]
fn a_queue_with_a_limit_of_zero_holds_one_message() {
    let mut log = TestLog::new();
    log.limits.queue_messages = 0;
    let session = log.subscriber("c", "a", QoS::AtLeastOnce);
    for number in 0..5 {
        log.publish("a", &number.to_string());
    }
    assert_eq!((log.read(&session).as_str(), log.usage().dropped), ("4", 4));
}

#[test]
fn queued_bytes_are_limited_per_tenant() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a", QoS::AtLeastOnce);
    log.limits.queue_bytes = 2 * message("a", QoS::AtLeastOnce, false, "1").len() as u64;
    let outcomes = ["1", "2", "3"].map(|payload| log.publish("a", payload));
    assert_eq!(outcomes, [Outcome::Published(true), Outcome::Published(true), Outcome::Full]);
    assert_eq!((log.read(&session).as_str(), log.usage().dropped), ("1 2", 1));
    let first = log.queued(&session)[0].position;
    log.finish(session, first, &[first]);
    assert_eq!(log.publish("a", "4"), Outcome::Published(true));
}
