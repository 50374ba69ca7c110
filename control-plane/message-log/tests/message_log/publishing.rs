//! Publishing messages to the queues of filters.

use revoq_message_log::{Command, Effect, Outcome, Position, Publish};
use revoq_mqtt::QoS;

use crate::rig::*;

#[test]
fn a_message_is_stored_once_and_read_once() {
    let mut rig = Rig::new();
    let (one, two) = (rig.claim(A, claim("one")), rig.claim(A, claim("two")));
    let filters = ["a/b", "a/+", "#"].map(|filter| rig.subscribe(one, filter, QoS::AtLeastOnce));
    rig.subscribe(two, "a/#", QoS::AtLeastOnce);
    rig.subscribe(two, "b", QoS::AtLeastOnce);
    assert_eq!(rig.publish("a/b", "1"), Outcome::Published(true));
    assert_eq!((rig.sums().queued, rig.read(&two).as_str()), (1, "1"));
    let waiting = rig.waiting(&one);
    assert_eq!(waiting.len(), 1);
    let mut matching = waiting[0].filters.clone();
    matching.sort();
    assert_eq!(matching, filters.map(|filter| filter.expect("a queue exists")));
    let [Effect::Stored { position, publisher: Position::START, filters, .. }] = &rig.news[..] else {
        panic!("{:?}", rig.news)
    };
    assert_eq!((*position, filters.len()), (waiting[0].position, 4));
}

#[test]
fn a_queued_message_records_its_publisher() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::AtLeastOnce);
    let message = message("a", QoS::AtLeastOnce, false, "1");
    rig.ask(
        A,
        Command::Publish(Publish {
            tenant: "t",
            session: Some(session),
            packet_id: 0,
            message: &message,
            groups: Vec::new(),
        }),
    );
    assert_eq!(rig.waiting(&session)[0].publisher, session.number);
}

#[test]
fn a_message_that_matches_no_queue_is_not_stored() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "#", QoS::AtLeastOnce);
    rig.subscribe(session, "+/x", QoS::AtLeastOnce);
    assert_eq!(rig.publish("$SYS/x", "hidden"), Outcome::Published(false));
    assert_eq!(rig.publish_as(&message("a", QoS::AtMostOnce, false, "0")), Outcome::Published(false));
    let other = message("a", QoS::AtLeastOnce, false, "elsewhere");
    let other = Publish { tenant: "u", session: None, packet_id: 0, message: &other, groups: Vec::new() };
    assert_eq!(rig.ask(A, Command::Publish(other)), Outcome::Published(false));
    assert_eq!(rig.sums().queued, 0);
    rig.subscribe(session, "$SYS/+", QoS::AtLeastOnce);
    assert_eq!(rig.publish("$SYS/x", "seen"), Outcome::Published(true));
    assert_eq!(rig.read(&session), "seen");
}

#[test]
fn a_full_queue_drops_its_oldest_messages() {
    let mut rig = Rig::new();
    rig.limits.queue_messages = 16;
    let (one, two) = (rig.claim(A, claim("one")), rig.claim(A, claim("two")));
    rig.subscribe(one, "a", QoS::AtLeastOnce);
    rig.subscribe(two, "#", QoS::AtLeastOnce);
    rig.subscribe(two, "b", QoS::AtLeastOnce);
    for number in 0..16 {
        rig.publish("a", &number.to_string());
    }
    assert_eq!((rig.sums().queued, rig.sums().dropped), (16, 0));
    rig.publish("a", "16");
    assert_eq!(
        rig.read(&one),
        "3 4 5 6 7 8 9 10 11 12 13 14 15 16",
        "an eighth of the queue is dropped at once"
    );
    assert_eq!(rig.read(&two), rig.read(&one), "both queues were full");
    assert_eq!((rig.sums().queued, rig.sums().dropped), (14, 6));
}

#[test]
fn a_client_that_is_slow_with_one_message_loses_no_others() {
    let mut rig = Rig::new();
    rig.limits.queue_messages = 16;
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::AtLeastOnce);
    rig.publish("a", "stuck");
    for number in 0..40 {
        rig.publish("a", &number.to_string());
        if let [_, done, _, ..] = &rig.waiting(&session)[..] {
            let done = done.position;
            rig.finish(session, Position::START, &[done]);
        }
    }
    assert!(rig.read(&session).ends_with(" 39"), "{}", rig.read(&session));
    assert!(rig.sums().dropped <= 2, "a full queue drops the stuck message, not the later ones");
}

#[test]
fn a_queue_with_a_limit_of_zero_holds_one_message() {
    let mut rig = Rig::new();
    rig.limits.queue_messages = 0;
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::AtLeastOnce);
    for number in 0..5 {
        rig.publish("a", &number.to_string());
    }
    assert_eq!((rig.read(&session).as_str(), rig.sums().dropped), ("4", 4));
}

#[test]
fn queued_bytes_are_limited_per_tenant() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::AtLeastOnce);
    rig.limits.queue_bytes = 2 * message("a", QoS::AtLeastOnce, false, "1").len() as u64;
    let outcomes = ["1", "2", "3"].map(|payload| rig.publish("a", payload));
    assert_eq!(outcomes, [Outcome::Published(true), Outcome::Published(true), Outcome::Full]);
    assert_eq!((rig.read(&session).as_str(), rig.sums().dropped), ("1 2", 1));
    let first = rig.waiting(&session)[0].position;
    rig.finish(session, first, &[first]);
    assert_eq!(rig.publish("a", "4"), Outcome::Published(true));
}
