//! The subscriptions of persistent sessions.

use revoq_message_log::{LogCommand, Outcome, SubscribeCommand, query};
use revoq_mqtt::QoS;

use crate::harness::*;

#[test]
fn interest_changes_with_the_first_and_last_subscriber() {
    let mut log = TestLog::new();
    let one = log.claim(A, claim("one"));
    let two = log.claim(A, claim("two"));
    let number = log.subscribe(one, "a/+", QoS::AtLeastOnce);
    assert_eq!(log.effects, [interest("a/+", true)]);
    assert_eq!(log.subscribe(two, "a/+", QoS::ExactlyOnce), number);
    assert_eq!(log.effects, []);
    let leave = |session| LogCommand::Unsubscribe { session, filter: "a/+" };
    assert_eq!(log.request(A, leave(one)), Outcome::Unsubscribed(true));
    assert_eq!(log.effects, []);
    assert_eq!(log.request(A, leave(one)), Outcome::Unsubscribed(false));
    assert_eq!(log.request(A, leave(two)), Outcome::Unsubscribed(true));
    assert_eq!(log.effects, [interest("a/+", false)]);
    assert_ne!(log.subscribe(one, "a/+", QoS::AtLeastOnce), number, "the filter gets a new queue");
}

#[test]
fn a_subscription_receives_only_later_messages() {
    let mut log = TestLog::new();
    let one = log.claim(A, claim("one"));
    let two = log.claim(A, claim("two"));
    log.subscribe(one, "a", QoS::AtLeastOnce);
    log.publish("a", "1");
    log.subscribe(two, "a", QoS::AtLeastOnce);
    log.publish("a", "2");
    log.request(A, LogCommand::Unsubscribe { session: one, filter: "a" });
    log.publish("a", "3");
    log.subscribe(one, "a", QoS::AtLeastOnce);
    log.publish("a", "4");
    assert_eq!((log.read(&one), log.read(&two)), ("4".to_owned(), "2 3 4".to_owned()));
}

/// [MQTT-3.8.4-4]: replacing a subscription loses no messages.
#[test]
fn a_subscription_that_is_replaced_keeps_its_messages() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("c"));
    let before = log.subscribe(session, "a", QoS::AtLeastOnce);
    log.publish("a", "1");
    let terms = terms(QoS::ExactlyOnce);
    let outcome = log.request(
        A,
        LogCommand::Subscribe(SubscribeCommand { session, filter: "a", terms: &terms, group: None }),
    );
    let Outcome::Subscribed { filter, is_new: false, .. } = outcome else { panic!("{outcome:?}") };
    assert_eq!((filter, log.read(&session).as_str()), (before, "1"));
    let resumed = log.resume_state(&session);
    assert_eq!(resumed.subscriptions.len(), 1);
    assert_eq!((&resumed.subscriptions[0].terms, resumed.subscriptions[0].number), (&terms, before));
}

#[test]
fn messages_are_queued_only_for_subscriptions_above_qos_0() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("c"));
    assert_eq!(log.subscribe(session, "a", QoS::AtMostOnce), None);
    assert_eq!(log.publish("a", "1"), Outcome::Published(false));
    assert!(log.subscribe(session, "a", QoS::AtLeastOnce).is_some());
    assert_eq!(log.publish("a", "2"), Outcome::Published(true));
    assert_eq!(log.read(&session), "2");
    assert_eq!(log.subscribe(session, "a", QoS::AtMostOnce), None);
    assert_eq!(log.publish("a", "3"), Outcome::Published(false));
    log.sweep("t");
    assert_eq!(log.usage().queued, 0);
    assert_eq!(log.subscribe(session, "$share/g/a", QoS::AtLeastOnce), None, "no queue without a group");
}

#[test]
fn filter_shapes_are_limited_per_tenant() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("c"));
    let filter = |bits: u32| {
        let levels = (0..8).map(|level| if bits >> level & 1 == 1 { "+" } else { "n" });
        levels.collect::<Vec<_>>().join("/")
    };
    for bits in 0..256 {
        log.subscribe(session, &filter(bits), QoS::AtLeastOnce);
    }
    assert_eq!(log.subscribe(session, "a", QoS::AtMostOnce), None);
    let terms = terms(QoS::AtLeastOnce);
    let one_more =
        || LogCommand::Subscribe(SubscribeCommand { session, filter: "a", terms: &terms, group: None });
    assert_eq!(log.request(A, one_more()), Outcome::Full);
    let resumed = log.resume_state(&session);
    assert_eq!(resumed.subscriptions.len(), 256, "the rejected subscription is removed");
    log.subscribe(session, "n/n/n/n/n/n/n/m", QoS::AtLeastOnce);
    log.request(A, LogCommand::Unsubscribe { session, filter: &filter(7) });
    assert!(matches!(log.request(A, one_more()), Outcome::Subscribed { .. }));
}

#[test]
fn filters_are_listed_until_the_callback_returns_false() {
    let mut log = TestLog::new();
    let session = log.claim(A, claim("c"));
    for filter in ["a/+", "b", "#"] {
        log.subscribe(session, filter, QoS::AtLeastOnce);
    }
    let mut shown = Vec::new();
    let each = |filter: &revoq_mqtt::TopicFilter| {
        shown.push(filter.to_string());
        shown.len() < 2
    };
    query::filters(&log.store, "t", each).expect("the read succeeds");
    assert_eq!(shown, ["#", "a/+"], "the callback stops the listing");
}
