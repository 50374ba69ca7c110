//! The subscriptions of persistent sessions.

use revoq_message_log::{Command, Effect, Outcome, Subscribe, query};
use revoq_mqtt::QoS;

use crate::rig::*;

fn interest(filter: &str, is_wanted: bool) -> Effect {
    Effect::Interest { tenant: "t".to_owned(), filter: filter.to_owned(), is_wanted }
}

#[test]
fn interest_changes_with_the_first_and_last_subscriber() {
    let mut rig = Rig::new();
    let (one, two) = (rig.claim(A, claim("one")), rig.claim(A, claim("two")));
    let number = rig.subscribe(one, "a/+", QoS::AtLeastOnce);
    assert_eq!(rig.news, [interest("a/+", true)]);
    assert_eq!(rig.subscribe(two, "a/+", QoS::ExactlyOnce), number);
    assert_eq!(rig.news, []);
    let leave = |session| Command::Unsubscribe { session, filter: "a/+" };
    assert_eq!(rig.ask(A, leave(one)), Outcome::Unsubscribed(true));
    assert_eq!(rig.news, []);
    assert_eq!(rig.ask(A, leave(one)), Outcome::Unsubscribed(false));
    assert_eq!(rig.ask(A, leave(two)), Outcome::Unsubscribed(true));
    assert_eq!(rig.news, [interest("a/+", false)]);
    assert_ne!(rig.subscribe(one, "a/+", QoS::AtLeastOnce), number, "the filter gets a new queue");
}

#[test]
fn a_subscription_receives_only_later_messages() {
    let mut rig = Rig::new();
    let (one, two) = (rig.claim(A, claim("one")), rig.claim(A, claim("two")));
    rig.subscribe(one, "a", QoS::AtLeastOnce);
    rig.publish("a", "1");
    rig.subscribe(two, "a", QoS::AtLeastOnce);
    rig.publish("a", "2");
    rig.ask(A, Command::Unsubscribe { session: one, filter: "a" });
    rig.publish("a", "3");
    rig.subscribe(one, "a", QoS::AtLeastOnce);
    rig.publish("a", "4");
    assert_eq!((rig.read(&one), rig.read(&two)), ("4".to_owned(), "2 3 4".to_owned()));
}

/// [MQTT-3.8.4-4]: replacing a subscription loses no messages.
#[test]
fn a_subscription_that_is_replaced_keeps_its_messages() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    let before = rig.subscribe(session, "a", QoS::AtLeastOnce);
    rig.publish("a", "1");
    let terms = terms(QoS::ExactlyOnce);
    let outcome =
        rig.ask(A, Command::Subscribe(Subscribe { session, filter: "a", terms: &terms, group: None }));
    let Outcome::Subscribed { filter, is_new: false, .. } = outcome else { panic!("{outcome:?}") };
    assert_eq!((filter, rig.read(&session).as_str()), (before, "1"));
    let resumed = query::resumed(&rig.store, "t", session.number).expect("the read succeeds");
    assert_eq!(resumed.subscriptions.len(), 1);
    assert_eq!((&resumed.subscriptions[0].terms, resumed.subscriptions[0].number), (&terms, before));
}

#[test]
fn messages_are_queued_only_for_subscriptions_above_qos_0() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    assert_eq!(rig.subscribe(session, "a", QoS::AtMostOnce), None);
    assert_eq!(rig.publish("a", "1"), Outcome::Published(false));
    assert!(rig.subscribe(session, "a", QoS::AtLeastOnce).is_some());
    assert_eq!(rig.publish("a", "2"), Outcome::Published(true));
    assert_eq!(rig.read(&session), "2");
    assert_eq!(rig.subscribe(session, "a", QoS::AtMostOnce), None);
    assert_eq!(rig.publish("a", "3"), Outcome::Published(false));
    rig.sweep("t");
    assert_eq!(rig.sums().queued, 0);
    assert_eq!(rig.subscribe(session, "$share/g/a", QoS::AtLeastOnce), None, "no queue without a group");
}

#[test]
fn filter_shapes_are_limited_per_tenant() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    let filter = |bits: u32| {
        let levels = (0..8).map(|level| if bits >> level & 1 == 1 { "+" } else { "n" });
        levels.collect::<Vec<_>>().join("/")
    };
    for bits in 0..256 {
        rig.subscribe(session, &filter(bits), QoS::AtLeastOnce);
    }
    assert_eq!(rig.subscribe(session, "a", QoS::AtMostOnce), None);
    let terms = terms(QoS::AtLeastOnce);
    let one_more = || Command::Subscribe(Subscribe { session, filter: "a", terms: &terms, group: None });
    assert_eq!(rig.ask(A, one_more()), Outcome::Full);
    let resumed = query::resumed(&rig.store, "t", session.number).expect("the read succeeds");
    assert_eq!(resumed.subscriptions.len(), 256, "the rejected subscription is removed");
    rig.subscribe(session, "n/n/n/n/n/n/n/m", QoS::AtLeastOnce);
    rig.ask(A, Command::Unsubscribe { session, filter: &filter(7) });
    assert!(matches!(rig.ask(A, one_more()), Outcome::Subscribed { .. }));
}

#[test]
fn filters_are_listed_until_the_callback_returns_false() {
    let mut rig = Rig::new();
    let session = rig.claim(A, claim("c"));
    for filter in ["a/+", "b", "#"] {
        rig.subscribe(session, filter, QoS::AtLeastOnce);
    }
    let mut shown = Vec::new();
    let each = |filter: &revoq_mqtt::TopicFilter| {
        shown.push(filter.to_string());
        shown.len() < 2
    };
    query::filters(&rig.store, "t", each).expect("the read succeeds");
    assert_eq!(shown, ["#", "a/+"], "the callback stops the listing");
}
