//! Session progress, and the resulting removal of queued messages.

use revoq_message_log::{Command, Position, query};
use revoq_mqtt::QoS;

use crate::rig::*;

fn positions(waiting: &[query::Waiting]) -> Vec<Position> {
    waiting.iter().map(|waiting| waiting.position).collect()
}

#[test]
fn messages_are_deleted_when_the_sole_subscriber_finishes_them() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::AtLeastOnce);
    rig.subscribe(session, "+", QoS::AtLeastOnce);
    for payload in ["1", "2", "3"] {
        rig.publish("a", payload);
    }
    let all = positions(&rig.waiting(&session));
    rig.finish(session, Position::START, &[all[1]]);
    assert_eq!((rig.read(&session).as_str(), rig.sums().queued), ("1 3", 2));
    rig.finish(session, all[1], &[all[0]]);
    assert_eq!((rig.read(&session).as_str(), rig.sums().queued), ("3", 1));
    rig.finish(session, all[2], &[all[0], all[2]]);
    assert_eq!(rig.tables("t"), "AFPSUVX", "no message is left");
    assert_eq!(query::lingering(&rig.store, "t"), Ok(Vec::new()));
}

#[test]
fn a_queue_is_swept_up_to_the_floor_of_its_slowest_subscriber() {
    let mut rig = Rig::new();
    let (one, two) = (rig.claim(A, claim("one")), rig.claim(A, claim("two")));
    for session in [one, two] {
        rig.subscribe(session, "a", QoS::AtLeastOnce);
    }
    for payload in ["1", "2", "3"] {
        rig.publish("a", payload);
    }
    let all = positions(&rig.waiting(&one));
    rig.finish(one, all[2], &all);
    rig.sweep("t");
    assert_eq!((rig.read(&one).as_str(), rig.read(&two).as_str()), ("", "1 2 3"));
    rig.finish(two, all[0], &[all[0], all[2]]);
    rig.sweep("t");
    assert_eq!((rig.sums().queued, rig.read(&two).as_str()), (2, "2"));
    rig.finish(two, all[2], &[all[1]]);
    rig.sweep("t");
    assert_eq!(rig.sums().queued, 0);
}

#[test]
fn a_queue_without_subscribers_is_emptied() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    let filter = rig.subscribe(session, "a", QoS::AtLeastOnce).expect("a queue exists");
    rig.subscribe(session, "+", QoS::AtLeastOnce);
    for number in 0..3 {
        rig.publish("a", &number.to_string());
    }
    let first = rig.waiting(&session)[0].position;
    rig.ask(A, Command::Unsubscribe { session, filter: "a" });
    // This sweep was proposed while the filter still had a subscriber.
    rig.lead(Command::Sweep(revoq_message_log::Sweep { tenant: "t", filter, until: first }));
    rig.sweep("t");
    assert_eq!(rig.read(&session), "0 1 2", "the other queue still holds the messages");
    rig.ask(A, Command::Unsubscribe { session, filter: "+" });
    rig.sweep("t");
    assert_eq!(rig.tables("t"), "APSX");
}

#[test]
fn pages_respect_their_limits() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::AtLeastOnce);
    rig.subscribe(session, "#", QoS::AtLeastOnce);
    for payload in ["1", "2", "3", "4"] {
        rig.publish("a", payload);
    }
    let size = message("a", QoS::AtLeastOnce, false, "1").len();
    let index = rig.index;
    let page = |after, limits| {
        let page = query::page(&rig.store, ("t", session.number), after, index, limits);
        page.expect("the read succeeds")
    };
    for (limits, expected) in
        [((9, 9999), 4), ((3, 9999), 3), ((9, 2 * size), 2), ((9, 0), 1), ((0, 9999), 1)]
    {
        let first = page(Position::START, limits);
        assert_eq!(first.messages.len(), expected, "{limits:?}");
        let rest = page(first.until, (9, 9999));
        assert_eq!((rest.messages.len(), rest.until), (4 - expected, Position::end_of(index)), "{limits:?}");
    }
    assert_eq!(page(Position(u64::MAX), (9, 9999)).messages, []);
    let nobody = query::page(&rig.store, ("t", Position(1)), Position::START, index, (9, 9999));
    assert_eq!(nobody.expect("the read succeeds").messages, []);
}
