//! The cost of a session's packets at a size n and at 10 n, and the limits on its filters that bound it.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use revoq_message::SessionSnapshot;
use revoq_mqtt::{
    Forwarded, ForwardedProperty, Packet, PacketId, Publish, PublishProperties, QoS, ReasonCode, Subscribe,
    SubscribeOptions, Subscription, SubscriptionId, TopicFilter, Unsubscribe, Version, encode,
};
use revoq_session::{
    AcceptOptions, AdmissionDecision, CloseCause, Config, Delivery, Error, Message, MonotonicMillis, Session,
    SessionOutput, SessionState, StreamId, SubscriptionParameters,
};

use crate::driver::ScriptedDriver;

const NOW: MonotonicMillis = MonotonicMillis(1);

fn connected(version: &str) -> Session {
    ScriptedDriver::connected(Config::default(), &format!("connect v={version} id=a")).session
}

fn numbered(numbers: Range<usize>, text: impl Fn(usize) -> String) -> Vec<TopicFilter> {
    numbers.map(|n| text(n).parse().expect("a filter")).collect()
}

fn groups(numbers: Range<usize>) -> Vec<TopicFilter> {
    numbered(numbers, |n| format!("$share/{n}/t"))
}

/// Filters that all have different shapes. They differ only after their 40th level.
fn shapes(numbers: Range<usize>, name: &str) -> Vec<TopicFilter> {
    numbered(numbers, |n| {
        let levels: String = (0..14).map(|bit| if n >> bit & 1 == 1 { "+/" } else { "a/" }).collect();
        format!("{}{levels}#", format!("{name}/").repeat(40))
    })
}

fn subscribe(filters: Vec<TopicFilter>) -> Packet {
    let subscription = |filter| Subscription { filter, options: SubscribeOptions::default() };
    Packet::Subscribe(Subscribe {
        packet_id: PacketId::FIRST,
        subscription_id: None,
        user_properties: Default::default(),
        subscriptions: filters.into_iter().map(subscription).collect(),
    })
}

fn unsubscribe(filters: Vec<TopicFilter>) -> Packet {
    Packet::Unsubscribe(Unsubscribe {
        packet_id: PacketId::FIRST,
        user_properties: Default::default(),
        filters,
    })
}

fn encoded(session: &Session, packet: &Packet) -> BytesMut {
    let mut bytes = BytesMut::new();
    encode(packet, session.version().expect("the client is connected"), &mut bytes).expect("a valid packet");
    bytes
}

/// Grants a request, and returns the number of its filters that the session has passed on.
fn respond(session: &mut Session, mut bytes: BytesMut) -> Result<usize, CloseCause> {
    session.write_buffer().clear();
    session.handle_bytes(NOW, &mut bytes);
    match session.poll_output() {
        None => Ok(0),
        Some(SessionOutput::Subscribe { stream, packet_id, filters }) => {
            session.handle_subscribed(NOW, stream, packet_id, vec![ReasonCode::Success; filters.len()]);
            Ok(filters.len())
        }
        Some(SessionOutput::Unsubscribe { stream, packet_id, filters }) => {
            session.handle_unsubscribed(NOW, stream, packet_id, vec![ReasonCode::Success; filters.len()]);
            Ok(filters.len())
        }
        Some(SessionOutput::Closed(reason)) => Err(reason.cause),
        Some(other) => panic!("{other:?}"),
    }
}

fn request(session: &mut Session, packet: &Packet) -> usize {
    let bytes = encoded(session, packet);
    respond(session, bytes).expect("the session stays open")
}

#[test]
fn a_session_has_at_most_100_shared_subscriptions() {
    let mut session = connected("5");
    assert_eq!(request(&mut session, &subscribe(groups(0..101))), 100);
    assert!(session.write_buffer().ends_with(&[0, 0x97]));
    assert_eq!(session.take_counters().filters_refused, 1);
    assert_eq!(request(&mut session, &subscribe(numbered(0..1, |_| "$queue/t".into()))), 0);
    assert_eq!(request(&mut session, &subscribe(numbered(0..1, |_| "t".into()))), 1);
    assert_eq!(request(&mut session, &subscribe(groups(0..100))), 100, "repeated ones need no room");
    request(&mut session, &unsubscribe(groups(98..105)));
    assert_eq!(request(&mut session, &subscribe(groups(200..205))), 2);
}

#[test]
fn a_session_has_at_most_256_shapes_with_any_number_of_filters() {
    let mut session = connected("5");
    assert_eq!(request(&mut session, &subscribe(shapes(0..257, "a"))), 256);
    assert!(session.write_buffer().ends_with(&[0, 0x97]));
    assert_eq!(session.take_counters().filters_refused, 1);
    assert_eq!(request(&mut session, &subscribe(shapes(0..257, "b"))), 256);
    assert_eq!(request(&mut session, &subscribe(numbered(1..100, |n| "/".repeat(n)))), 99, "no wildcards");
    request(&mut session, &unsubscribe(shapes(0..2, "a")));
    request(&mut session, &unsubscribe(shapes(0..1, "b")));
    assert_eq!(request(&mut session, &subscribe(shapes(300..305, "a"))), 1);
}

#[test]
fn a_stored_session_beyond_the_limits_resumes_whole() {
    let stored = [groups(0..150), shapes(0..300, "a")].concat();
    let mut snapshot = SessionSnapshot::from(SessionState::default());
    snapshot.subscriptions = stored.iter().map(|filter| (filter.clone(), None)).collect();
    let mut driver = ScriptedDriver::new(Config::default());
    driver.run("connect v=5 id=a");
    let mut session = driver.session;
    let accept = AcceptOptions { session: Some(Box::new(snapshot.into())), ..AcceptOptions::default() };
    session.handle_admission(NOW, AdmissionDecision::Accept(accept));
    assert_eq!(session.subscriptions().count(), 450);
    assert_eq!(request(&mut session, &subscribe([groups(150..151), shapes(300..301, "a")].concat())), 0);
    assert_eq!(request(&mut session, &subscribe(stored)), 450);
}

#[test]
fn a_packet_with_too_many_filters_ends_the_session_without_being_decoded() {
    for (name, version) in [("5", Version::V5), ("3.1.1", Version::V311)] {
        for packet in [subscribe, unsubscribe] {
            let repeated = |count| packet(numbered(0..count, |_| "a".into()));
            assert_eq!(request(&mut connected(name), &repeated(20_000)), 20_000);
            for count in [20_001, 250_000] {
                let mut session = connected(name);
                let bytes = encoded(&session, &repeated(count));
                let allocated = allocation_counter::measure(|| {
                    let cause = respond(&mut session, bytes);
                    assert!(
                        matches!(cause, Err(CloseCause::Failed(Error::TooManyFilters(20_000)))),
                        "{cause:?}"
                    );
                });
                assert!(allocated.bytes_total < 10_000, "{allocated:?}");
                assert_eq!(session.take_counters().filters_refused, 1);
                assert_eq!(session.write_buffer().get(2), version.is_v5().then_some(&0x97));
            }
        }
    }
}

#[test]
fn subscribing_and_unsubscribing_allocate_linearly() {
    let allocated = |count| {
        let mut session = connected("5");
        let filters = numbered(0..count, |n| format!("devices/+/{n:05}"));
        let packets = [subscribe(filters.clone()), subscribe(filters.clone()), unsubscribe(filters)];
        allocation_counter::measure(|| {
            packets.iter().for_each(|packet| assert_eq!(request(&mut session, packet), count));
        })
    };
    assert!(allocated(10_000).count_total <= 11 * allocated(1_000).count_total);
}

fn publish(qos: QoS) -> Publish {
    Publish {
        dup: false,
        qos,
        retain: false,
        topic: "t".parse().expect("a topic"),
        packet_id: None,
        properties: PublishProperties::default(),
        payload: Bytes::new(),
    }
}

fn message(qos: QoS, expiry_s: Option<u32>) -> Arc<Message> {
    let properties = PublishProperties { expiry_s, ..PublishProperties::default() };
    Arc::new(Message::new(Publish { properties, ..publish(qos) }, MonotonicMillis(0)))
}

fn terms(id: Option<SubscriptionId>) -> SubscriptionParameters {
    let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
    SubscriptionParameters { options, id, stream: StreamId::CONTROL, is_mapped: false }
}

#[test]
fn subscription_identifiers_need_no_allocation_each() {
    let allocations = |count: u32| {
        let mut session = connected("5");
        let mut delivery =
            Delivery::new(&message(QoS::AtMostOnce, None), &terms(None), false).expect("a match");
        let allocated = allocation_counter::measure(|| {
            (1..=count).for_each(|id| delivery.merge(&terms(SubscriptionId::new(id)), false));
            session.handle_delivery(NOW, &delivery);
        });
        assert_eq!(delivery.subscription_ids().len(), count as usize);
        allocated.count_total
    };
    assert!(allocations(250) <= allocations(25) + 10, "only buffers double");
}

#[test]
fn filling_the_window_and_the_queue_allocates_linearly() {
    let allocations = |count: u16| {
        let config = Config { inflight_max: count, ..Config::default() };
        let mut session = ScriptedDriver::connected(config, "connect v=5 id=a").session;
        let delivery = Delivery::new(&message(QoS::AtLeastOnce, None), &terms(None), false).expect("a match");
        let allocated = allocation_counter::measure(|| {
            (0..2 * count).for_each(|_| session.handle_delivery(NOW, &delivery));
        });
        assert_eq!(session.queue_len(), usize::from(count));
        allocated.count_total
    };
    assert!(allocations(1_000) <= 11 * allocations(100));
}

#[test]
fn a_full_offline_queue_is_searched_for_expired_messages_less_often_the_longer_it_is() {
    for (queue_max, pause_ms) in [(1_000, 10), (10_000, 100)] {
        let config = Config { queue_max, ..Config::default() };
        let delivery =
            Delivery::new(&message(QoS::AtLeastOnce, Some(1)), &terms(None), false).expect("a match");
        let mut state = SessionState::default();
        let mut offer = |ms| state.handle_delivery(MonotonicMillis(ms), &delivery, &config);
        assert!((0..queue_max).all(|_| offer(0)));
        assert!(!offer(999), "nothing has expired");
        assert!(!offer(999 + pause_ms - 1), "the queue is not searched again yet");
        assert!(offer(999 + pause_ms));
    }
}

#[test]
fn user_properties_need_no_allocation_each() {
    let allocations = |count: usize| {
        let property = ForwardedProperty::User("a".parse().expect("a name"), "b".parse().expect("a value"));
        let forwarded = Forwarded::new(vec![property; count]).expect("valid properties");
        let properties = PublishProperties { forwarded, ..PublishProperties::default() };
        let mut session = connected("5");
        let mut bytes =
            encoded(&session, &Packet::Publish(Publish { properties, ..publish(QoS::AtMostOnce) }));
        let allocated = allocation_counter::measure(|| {
            session.handle_bytes(NOW, &mut bytes);
            let Some(SessionOutput::Publish { message, .. }) = session.poll_output() else {
                panic!("no message")
            };
            session.handle_delivery(NOW, &Delivery::new(&message, &terms(None), false).expect("a match"));
        });
        assert!(session.write_buffer().len() > 7 * count);
        allocated.count_total
    };
    assert!(allocations(100_000) <= allocations(10_000) + 4);
}

#[test]
fn a_delivery_allocates_no_more_with_more_streams() {
    let allocations = |streams: usize| {
        let mut session = connected("5");
        let stream = (0..streams).filter_map(|_| session.open_stream()).last().expect("a stream");
        let terms = SubscriptionParameters { stream, ..terms(None) };
        let delivery = Delivery::new(&message(QoS::AtLeastOnce, None), &terms, false).expect("a match");
        allocation_counter::measure(|| (0..100).for_each(|_| session.handle_delivery(NOW, &delivery)))
            .count_total
    };
    assert!(allocations(30) <= allocations(3));
}
