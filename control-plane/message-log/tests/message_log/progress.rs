//! Session progress, and the resulting removal of queued messages.

use revoq_message_log::{LogCommand, Position, SessionRef, query};
use revoq_mqtt::QoS;

use crate::harness::*;

fn positions(waiting: &[query::QueuedMessage]) -> Vec<Position> {
    waiting.iter().map(|waiting| waiting.position).collect()
}

#[test]
fn messages_are_deleted_when_the_sole_subscriber_finishes_them() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a", QoS::AtLeastOnce);
    log.subscribe(session, "+", QoS::AtLeastOnce);
    for payload in ["1", "2", "3"] {
        log.publish("a", payload);
    }
    let all = positions(&log.queued(&session));
    log.finish(session, Position::START, &[all[1]]);
    assert_eq!((log.read(&session).as_str(), log.usage().queued), ("1 3", 2));
    log.finish(session, all[1], &[all[0]]);
    assert_eq!((log.read(&session).as_str(), log.usage().queued), ("3", 1));
    log.finish(session, all[2], &[all[0], all[2]]);
    assert_eq!(log.tables("t"), "AFPSUVX", "no message is left");
    assert_eq!(query::sweepable_queues(&log.store, "t"), Ok(Vec::new()));
}

#[test]
fn a_queue_is_swept_up_to_the_floor_of_its_slowest_subscriber() {
    let mut log = TestLog::new();
    let one = log.claim(A, claim("one"));
    let two = log.claim(A, claim("two"));
    for session in [one, two] {
        log.subscribe(session, "a", QoS::AtLeastOnce);
    }
    for payload in ["1", "2", "3"] {
        log.publish("a", payload);
    }
    let all = positions(&log.queued(&one));
    log.finish(one, all[2], &all);
    log.sweep("t");
    assert_eq!((log.read(&one).as_str(), log.read(&two).as_str()), ("", "1 2 3"));
    log.finish(two, all[0], &[all[0], all[2]]);
    log.sweep("t");
    assert_eq!((log.usage().queued, log.read(&two).as_str()), (2, "2"));
    log.finish(two, all[2], &[all[1]]);
    log.sweep("t");
    assert_eq!(log.usage().queued, 0);
}

#[test]
fn a_queue_without_subscribers_is_emptied() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("c"));
    let filter = log.subscribe(session, "a", QoS::AtLeastOnce).expect("a queue exists");
    log.subscribe(session, "+", QoS::AtLeastOnce);
    for number in 0..3 {
        log.publish("a", &number.to_string());
    }
    let first = log.queued(&session)[0].position;
    log.request(A, LogCommand::Unsubscribe { session, filter: "a" });
    // This sweep was proposed while the filter still had a subscriber.
    log.apply_as_leader(LogCommand::Sweep(revoq_message_log::SweepQueueCommand {
        tenant: "t",
        filter,
        until: first,
    }));
    log.sweep("t");
    assert_eq!(log.read(&session), "0 1 2", "the other queue still holds the messages");
    log.request(A, LogCommand::Unsubscribe { session, filter: "+" });
    log.sweep("t");
    assert_eq!(log.tables("t"), "APSX");
}

#[test]
fn pages_respect_their_limits() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a", QoS::AtLeastOnce);
    log.subscribe(session, "#", QoS::AtLeastOnce);
    for payload in ["1", "2", "3", "4"] {
        log.publish("a", payload);
    }
    let size = message("a", QoS::AtLeastOnce, false, "1").len();
    let index = log.index;
    let large = query::MessageLimits { messages_max: 9, bytes_max: 9999 };
    let page = |after, limits| {
        let page = query::page(&log.store, session.to_ref(), after, index, limits);
        page.expect("the read succeeds")
    };
    for (messages_max, bytes_max, expected) in
        [(9, 9999, 4), (3, 9999, 3), (9, 2 * size, 2), (9, 0, 1), (0, 9999, 1)]
    {
        let limits = query::MessageLimits { messages_max, bytes_max };
        let first = page(Position::START, limits);
        assert_eq!(first.messages.len(), expected, "{limits:?}");
        let rest = page(first.until, large);
        assert_eq!((rest.messages.len(), rest.until), (4 - expected, Position::end_of(index)), "{limits:?}");
    }
    assert_eq!(page(Position(u64::MAX), large).messages, []);
    let nobody = query::page(
        &log.store,
        SessionRef { tenant: "t", number: Position(1) },
        Position::START,
        index,
        large,
    );
    assert_eq!(nobody.expect("the read succeeds").messages, []);
}
