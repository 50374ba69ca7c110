//! Offline sessions, delayed wills and expiry.

use std::time::Duration;

use revoq_message_log::leader::LogLeader;
use revoq_message_log::{
    ClaimCommand, DetachCommand, FrameDecoder, InFlightMessage, LeaderToNode, LogCommand, Outcome, Position,
    Session, query,
};
use revoq_mqtt::QoS;

use crate::harness::*;

fn session_exists(log: &TestLog) -> bool {
    log.session("c").is_some()
}

/// Connects a client with a will, then disconnects it.
fn connect_and_disconnect(
    log: &mut TestLog,
    delay_s: u32,
    how: impl FnOnce(&mut DetachCommand<'_>),
) -> Session<'static> {
    let will_bytes = will_message();
    let session = log.claim(A, ClaimCommand { will: will(&will_bytes, delay_s), ..claim("c") });
    let mut detach = detach(client("c"), &session);
    how(&mut detach);
    assert_eq!(log.request(A, LogCommand::Detach(detach)), Outcome::Done);
    Session { tenant: "t", ..session }
}

#[test]
fn an_offline_session_expires_on_time() {
    let mut log = TestLog::new();
    let session = connect_and_disconnect(&mut log, 0, |detach| detach.streams_opened = 3);
    let stored = log.session("c").expect("the session exists");
    assert_eq!((stored.number, stored.holder, stored.streams_opened), (session.number, None, 3));
    assert_eq!(stored.expires_at, Some(log.time + 100_000));
    log.tick(99);
    assert!(session_exists(&log));
    log.tick(1);
    assert!(!session_exists(&log));
    assert_eq!(log.tables("t"), "A");
}

#[test]
fn a_session_with_the_maximum_expiry_interval_never_expires() {
    let mut log = TestLog::new();
    connect_and_disconnect(&mut log, 0, |detach| detach.expiry_s = u32::MAX);
    log.tick(1 << 40);
    assert!(session_exists(&log));
}

#[test]
fn a_will_fires_after_its_delay_or_when_the_session_ends() {
    for (delay_s, comes_after_s) in [(0, 0), (10, 10), (100, 100), (5000, 100)] {
        let mut log = TestLog::new();
        connect_and_disconnect(&mut log, delay_s, |_| {});
        if comes_after_s > 0 {
            assert_eq!(log.wills(), [""; 0], "delay {delay_s}");
            log.tick(comes_after_s - 1);
            assert_eq!(log.wills(), [""; 0], "delay {delay_s}");
            log.tick(1);
        }
        assert_eq!(log.wills(), ["gone"], "delay {delay_s}");
        log.tick(1000);
        assert_eq!(log.wills(), [""; 0], "delay {delay_s}: the will fires only once");
    }
}

#[test]
fn a_clean_disconnect_discards_the_will() {
    for expiry_s in [0, 100] {
        let mut log = TestLog::new();
        connect_and_disconnect(&mut log, 0, |detach| {
            detach.is_will_void = true;
            detach.expiry_s = expiry_s;
        });
        assert_eq!(log.wills(), [""; 0]);
        assert_eq!(session_exists(&log), expiry_s > 0);
    }
}

#[test]
fn the_expiry_of_a_will_begins_when_it_is_published() {
    let mut log = TestLog::new();
    let reader = log.subscriber("reader", "w", QoS::AtLeastOnce);
    let will_bytes = expiring("w", QoS::AtLeastOnce, false, "gone", Some(5));
    let session = log.claim(A, ClaimCommand { will: will(&will_bytes, 50), ..claim("c") });
    log.request(A, LogCommand::Detach(detach(client("c"), &session)));
    log.tick(50);
    assert_eq!(log.read(&reader), "gone");
}

#[test]
fn messages_expire() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a", QoS::AtLeastOnce);
    log.subscribe(session, "+", QoS::AtLeastOnce);
    let mut publish = |payload, retain, expiry_s| {
        let message = expiring("a", QoS::AtLeastOnce, retain, payload, expiry_s);
        assert_eq!(log.publish_as(&message), Outcome::Published(true));
    };
    publish("short", true, Some(10));
    publish("long", false, Some(20));
    publish("for-ever", false, None);
    log.tick(9);
    assert_eq!((log.read(&session).as_str(), log.usage().retained), ("short long for-ever", 1));
    log.tick(1);
    assert_eq!((log.read(&session).as_str(), log.usage().retained), ("long for-ever", 0));
    let long = log.queued(&session)[0].position;
    log.finish(session, long, &[long]);
    log.tick(1000);
    assert_eq!(log.read(&session), "for-ever");
    assert_eq!(log.usage().expired, 1, "a delivered message does not count as expired");
}

#[test]
fn a_message_that_was_sent_does_not_expire() {
    let mut log = TestLog::new();
    let session = log.subscriber("c", "a", QoS::ExactlyOnce);
    for payload in ["sent", "waiting"] {
        log.publish_as(&expiring("a", QoS::ExactlyOnce, false, payload, Some(10)));
    }
    let sent = log.queued(&session)[0].position;
    let exchange = InFlightMessage { packet_id: 1, message: Some(sent), is_at_least_once: false };
    log.request(A, LogCommand::Sent { session, exchanges: vec![exchange] });
    log.tick(20);
    assert_eq!(log.read(&session), "sent");
    log.finish(session, sent, &[sent]);
    assert_eq!((log.usage().queued, log.usage().expired), (0, 1));
}

/// The will and the expiry are due in the same tick.
#[test]
fn a_will_that_replaces_an_expired_retained_message_is_retained() {
    let mut log = TestLog::new();
    log.publish_as(&expiring("w", QoS::AtMostOnce, true, "before", Some(10)));
    let will_bytes = expiring("w", QoS::AtMostOnce, true, "gone", Some(60));
    let session = log.claim(A, ClaimCommand { will: will(&will_bytes, 5), ..claim("c") });
    log.request(A, LogCommand::Detach(detach(client("c"), &session)));
    log.tick(20);
    assert_eq!((log.wills(), log.usage().retained), (vec!["gone".to_owned()], 1));
}

#[test]
fn a_retained_message_expires_with_its_own_interval() {
    let mut log = TestLog::new();
    log.publish_as(&expiring("a", QoS::AtMostOnce, true, "short", Some(10)));
    log.publish_as(&expiring("a", QoS::AtMostOnce, true, "long", Some(20)));
    log.tick(15);
    assert_eq!(log.usage().retained, 1);
    log.tick(5);
    assert_eq!(log.usage().retained, 0);
    assert_eq!(log.tables(""), "N", "no timer remains");
}

#[test]
fn a_will_is_stored_until_a_node_confirms_publishing_it() {
    let mut log = TestLog::new();
    let will_bytes = will_message();
    let session = log.claim(A, ClaimCommand { will: will(&will_bytes, 0), ..claim("c") });
    log.request(A, LogCommand::Detach(detach(client("c"), &session)));
    let unconfirmed = |log: &TestLog| query::unconfirmed_wills(&log.store, 10).expect("the read succeeds");
    let wills = unconfirmed(&log);
    assert_eq!((wills.len(), payload(&wills[0].message).as_str()), (1, "gone"));
    let now = Duration::ZERO;
    let mut leader = LogLeader::new(now, 1, log.index, Duration::from_secs(10), []);
    let wills_sent = |leader: &mut LogLeader, node| {
        let mut count = 0;
        while let Some(frame) = leader.take_frame(node) {
            let mut items = FrameDecoder::new(&frame);
            while let Some(item) = items.take::<LeaderToNode<'_>>().expect("items") {
                count += usize::from(matches!(item, LeaderToNode::Will { .. }));
            }
        }
        count
    };
    let until = Position::end_of(log.index);
    leader.open(now, A);
    leader.announce(A.node, log.index, [], true);
    leader.handle_unconfirmed_wills(now, &wills, until, wills[0].since);
    assert_eq!(wills_sent(&mut leader, A.node), 0, "a confirmation may still be in flight");
    for _ in 0..2 {
        leader.handle_unconfirmed_wills(now, &wills, until, wills[0].since + 1);
    }
    assert_eq!(wills_sent(&mut leader, A.node), 1, "the will is sent only once");
    leader.close(now, A.node);
    leader.open(now, B);
    leader.handle_unconfirmed_wills(now, &wills, until, wills[0].since + 1);
    assert_eq!(wills_sent(&mut leader, B.node), 0, "the node does not know the shared subscriptions yet");
    leader.announce(B.node, log.index, [], true);
    assert_eq!(wills_sent(&mut leader, B.node), 1, "the will is reassigned to another node");
    log.request(A, LogCommand::ConfirmWill(wills[0].position));
    assert_eq!(unconfirmed(&log), []);
}
