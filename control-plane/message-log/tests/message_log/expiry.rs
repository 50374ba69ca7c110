//! Offline sessions, delayed wills and expiry.

use std::time::Duration;

use revoq_message_log::leader::Desk;
use revoq_message_log::{Claim, Command, Detach, Down, Exchange, Items, Outcome, Position, Session, query};
use revoq_mqtt::QoS;

use crate::rig::*;

fn is_there(rig: &Rig) -> bool {
    query::session(&rig.store, &client("c")).expect("the read succeeds").is_some()
}

/// Connects a client with a will, then disconnects it.
fn away(rig: &mut Rig, delay_s: u32, how: impl FnOnce(&mut Detach<'_>)) -> Session<'static> {
    let words = message("w", QoS::AtLeastOnce, false, "gone");
    let session = rig.claim(A, Claim { will: will(&words, delay_s), ..claim("c") });
    let mut detach = detach(client("c"), &session);
    how(&mut detach);
    assert_eq!(rig.ask(A, Command::Detach(detach)), Outcome::Done);
    Session { tenant: "t", ..session }
}

#[test]
fn an_offline_session_expires_on_time() {
    let mut rig = Rig::new();
    let session = away(&mut rig, 0, |detach| detach.streams_opened = 3);
    let stored = query::session(&rig.store, &client("c")).expect("the read succeeds").expect("the session exists");
    assert_eq!((stored.number, stored.holder, stored.streams_opened), (session.number, None, 3));
    assert_eq!(stored.ends, Some(rig.time + 100_000));
    rig.tick(99);
    assert!(is_there(&rig));
    rig.tick(1);
    assert!(!is_there(&rig));
    assert_eq!(rig.tables("t"), "A");
}

#[test]
fn a_session_with_the_maximum_expiry_interval_never_expires() {
    let mut rig = Rig::new();
    away(&mut rig, 0, |detach| detach.expiry_s = u32::MAX);
    rig.tick(1 << 40);
    assert!(is_there(&rig));
}

#[test]
fn a_will_fires_after_its_delay_or_when_the_session_ends() {
    for (delay_s, comes_after_s) in [(0, 0), (10, 10), (100, 100), (5000, 100)] {
        let mut rig = Rig::new();
        away(&mut rig, delay_s, |_| {});
        if comes_after_s > 0 {
            assert_eq!(rig.wills(), [""; 0], "delay {delay_s}");
            rig.tick(comes_after_s - 1);
            assert_eq!(rig.wills(), [""; 0], "delay {delay_s}");
            rig.tick(1);
        }
        assert_eq!(rig.wills(), ["gone"], "delay {delay_s}");
        rig.tick(1000);
        assert_eq!(rig.wills(), [""; 0], "delay {delay_s}: the will fires only once");
    }
}

#[test]
fn a_clean_disconnect_discards_the_will() {
    for expiry_s in [0, 100] {
        let mut rig = Rig::new();
        away(&mut rig, 0, |detach| (detach.is_will_void, detach.expiry_s) = (true, expiry_s));
        assert_eq!(rig.wills(), [""; 0]);
        assert_eq!(is_there(&rig), expiry_s > 0);
    }
}

#[test]
fn the_expiry_of_a_will_begins_when_it_is_published() {
    let mut rig = Rig::new();
    let reader = rig.claim(A, claim("reader"));
    rig.subscribe(reader, "w", QoS::AtLeastOnce);
    let words = expiring("w", QoS::AtLeastOnce, false, "gone", Some(5));
    let session = rig.claim(A, Claim { will: will(&words, 50), ..claim("c") });
    rig.ask(A, Command::Detach(detach(client("c"), &session)));
    rig.tick(50);
    assert_eq!(rig.read(&reader), "gone");
}

#[test]
fn messages_expire() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::AtLeastOnce);
    rig.subscribe(session, "+", QoS::AtLeastOnce);
    let mut publish = |payload, retain, expiry_s| {
        let message = expiring("a", QoS::AtLeastOnce, retain, payload, expiry_s);
        assert_eq!(rig.publish_as(&message), Outcome::Published(true));
    };
    publish("short", true, Some(10));
    publish("long", false, Some(20));
    publish("for-ever", false, None);
    rig.tick(9);
    assert_eq!((rig.read(&session).as_str(), rig.sums().retained), ("short long for-ever", 1));
    rig.tick(1);
    assert_eq!((rig.read(&session).as_str(), rig.sums().retained), ("long for-ever", 0));
    let long = rig.waiting(&session)[0].position;
    rig.finish(session, long, &[long]);
    rig.tick(1000);
    assert_eq!(rig.read(&session), "for-ever");
    assert_eq!(rig.sums().expired, 1, "a delivered message does not count as expired");
}

#[test]
fn a_message_that_was_sent_does_not_expire() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    rig.subscribe(session, "a", QoS::ExactlyOnce);
    for payload in ["sent", "waiting"] {
        rig.publish_as(&expiring("a", QoS::ExactlyOnce, false, payload, Some(10)));
    }
    let sent = rig.waiting(&session)[0].position;
    let exchange = Exchange { packet_id: 1, message: Some(sent), is_at_least_once: false };
    rig.ask(A, Command::Sent { session, exchanges: vec![exchange] });
    rig.tick(20);
    assert_eq!(rig.read(&session), "sent");
    rig.finish(session, sent, &[sent]);
    assert_eq!((rig.sums().queued, rig.sums().expired), (0, 1));
}

/// The will and the expiry are due in the same tick.
#[test]
fn a_will_that_replaces_an_expired_retained_message_is_retained() {
    let mut rig = Rig::new();
    rig.publish_as(&expiring("w", QoS::AtMostOnce, true, "before", Some(10)));
    let words = expiring("w", QoS::AtMostOnce, true, "gone", Some(60));
    let session = rig.claim(A, Claim { will: will(&words, 5), ..claim("c") });
    rig.ask(A, Command::Detach(detach(client("c"), &session)));
    rig.tick(20);
    assert_eq!((rig.wills(), rig.sums().retained), (vec!["gone".to_owned()], 1));
}

#[test]
fn a_retained_message_expires_with_its_own_interval() {
    let mut rig = Rig::new();
    rig.publish_as(&expiring("a", QoS::AtMostOnce, true, "short", Some(10)));
    rig.publish_as(&expiring("a", QoS::AtMostOnce, true, "long", Some(20)));
    rig.tick(15);
    assert_eq!(rig.sums().retained, 1);
    rig.tick(5);
    assert_eq!(rig.sums().retained, 0);
    assert_eq!(rig.tables(""), "N", "no timer remains");
}

#[test]
fn a_will_is_stored_until_a_node_confirms_publishing_it() {
    let mut rig = Rig::new();
    let last_words = message("w", QoS::AtLeastOnce, false, "gone");
    let session = rig.claim(A, Claim { will: will(&last_words, 0), ..claim("c") });
    rig.ask(A, Command::Detach(detach(client("c"), &session)));
    let unspoken = |rig: &Rig| query::unspoken(&rig.store, 10).expect("the read succeeds");
    let wills = unspoken(&rig);
    assert_eq!((wills.len(), payload(&wills[0].message).as_str()), (1, "gone"));
    let now = Duration::ZERO;
    let mut desk = Desk::new(now, 1, rig.index, Duration::from_secs(10));
    let said = |desk: &mut Desk, node| {
        let mut count = 0;
        while let Some(frame) = desk.take_frame(node) {
            let mut items = Items::new(&frame);
            while let Some(item) = items.take::<Down<'_>>().expect("items") {
                count += usize::from(matches!(item, Down::Will { .. }));
            }
        }
        count
    };
    let until = Position::end_of(rig.index);
    desk.open(now, A);
    desk.handle_unspoken(now, &wills, until, wills[0].since);
    assert_eq!(said(&mut desk, A.node), 0, "a confirmation may still be in flight");
    for _ in 0..2 {
        desk.handle_unspoken(now, &wills, until, wills[0].since + 1);
    }
    assert_eq!(said(&mut desk, A.node), 1, "the will is sent only once");
    desk.close(now, A.node);
    desk.open(now, B);
    desk.handle_unspoken(now, &wills, until, wills[0].since + 1);
    assert_eq!(said(&mut desk, B.node), 1, "the will is reassigned to another node");
    rig.ask(A, Command::Spoken(wills[0].position));
    assert_eq!(unspoken(&rig), []);
}
